"""Real processes that copy a large state in a forked process or in slices."""

import sys
from asyncio import StreamReader, create_subprocess_exec, timeout
from asyncio.subprocess import PIPE
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path

import pytest

from tests.integration.processes.large_shop import NUMBER
from tests.support.processes.cluster import wait_until

pytestmark = [
    pytest.mark.asyncio,
    pytest.mark.more,
    pytest.mark.skipif(sys.platform != 'linux', reason='other systems copy in slices'),
]


@asynccontextmanager
async def running_shop(folder: Path, way: str, end: str) -> AsyncIterator[StreamReader]:
    """Start the program, check that its nodes have the same state, and yield its output."""
    program = await create_subprocess_exec(
        sys.executable,
        '-m',
        'tests.integration.processes.large_shop',
        str(folder),
        way,
        end,
        stdout=PIPE,
    )
    assert program.stdout is not None
    try:
        async with timeout(120):
            assert await program.stdout.readline() == b'%d 3\n' % NUMBER
            yield program.stdout
    finally:
        with suppress(ProcessLookupError):
            program.kill()
        await program.communicate()


@pytest.mark.parametrize('way', ['fork', 'slices'])
async def test_program_that_is_killed_during_a_copy_leaves_no_process_and_loses_nothing(
    tmp_path: Path, way: str
) -> None:
    for _ in range(2):
        async with running_shop(tmp_path, way, 'kill') as output:
            line = await output.readline()
        assert line.endswith(b'\n')
        async with timeout(60):
            for child in line.split():
                await wait_until(partial(_has_ended, int(child)))


@pytest.mark.parametrize('way', ['fork', 'slices'])
async def test_program_whose_disk_is_too_full_for_a_snapshot_loses_nothing(
    tmp_path: Path, way: str
) -> None:
    for _ in range(2):
        async with running_shop(tmp_path, way, 'full disk') as output:
            assert await output.readline() == b'StorageFull\n'


async def _has_ended(process: int) -> bool:
    return _state_of(process) in ('', 'Z')  # a zombie waits for its new parent


def _state_of(process: int) -> str:
    try:
        return Path(f'/proc/{process}/stat').read_text().rpartition(')')[2].split()[0]
    except OSError:
        return ''
