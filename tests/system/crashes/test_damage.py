"""A node with damaged files loses no acknowledged command (docs/design.md §4, Storage).

It recovers all data, or is re-admitted, or refuses to start and logs what to do.
"""

import sys
from pathlib import Path
from random import Random

import pytest

from tests.system.crashes.damaging import damage_repeatedly

pytestmark = [
    pytest.mark.asyncio,
    pytest.mark.skipif(sys.platform == 'win32', reason='there is no SIGKILL'),
]


@pytest.mark.more
async def test_node_with_a_deleted_file_says_how_to_repair_it(tmp_path: Path) -> None:
    """It refuses to start, and names a command. After that command, it starts and has all data."""
    kinds = 'delete_log', 'delete_file'
    damages = await damage_repeatedly(tmp_path, Random(4), rounds=1, kinds=kinds)
    assert [each.outcome for each in damages.rounds] == ['refused']
    assert damages.judge.acknowledged <= damages.judge.seen


@pytest.mark.long
async def test_random_damage_loses_no_acknowledged_command(tmp_path: Path) -> None:
    """Either the node or its leader notices each kind of damage."""
    damages = await damage_repeatedly(tmp_path, Random(1), rounds=40)
    assert damages.judge.acknowledged <= damages.judge.seen
    assert {each.outcome for each in damages.rounds} == {'refused', 'complete', 'readmitted'}
