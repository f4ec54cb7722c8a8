"""The library leaves the process that hosts it as it found it."""

import json
import sys
from pathlib import Path

import pytest

from tests.support.processes.program import Program, killed_at_the_end


@pytest.mark.more
@pytest.mark.asyncio
async def test_node_cluster_and_client_change_nothing_in_their_process(tmp_path: Path) -> None:
    program = Program([sys.executable, '-m', 'tests.integration.processes.observed_host', tmp_path])
    async with killed_at_the_end(program, timeout=120):
        await program.start()
        assert await program.ended() == 0
        assert json.loads(program.log[-1]) == {
            'while running': [],
            'afterwards': [],
            'tasks': [],
            'threads': [],
        }
