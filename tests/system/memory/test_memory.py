"""A short run of `python -m tests.system.memory`."""

import sys
from pathlib import Path

import pytest

from tests.system.memory.experiment import run

pytestmark = [
    pytest.mark.asyncio,
    pytest.mark.long,
    pytest.mark.skipif(sys.platform != 'linux', reason='only Linux has prlimit'),
]


async def test_full_node_survives_large_writes_on_all_routes(tmp_path: Path) -> None:
    await run(tmp_path, print, rushes=['mixed'], writers=400, seconds=0, value='ascii', nodes=1)
