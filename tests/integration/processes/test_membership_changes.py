"""Processes with files change the membership without pauses, also beside the previous release."""

import asyncio
import signal
import sys
from contextlib import asynccontextmanager

import pytest

from tests.support.history import previous_release
from tests.support.processes.cluster import free_urls
from tests.support.processes.program import Program, killed_at_the_end
from tests.support.processes.releases import PRESENT, code_of

pytestmark = [
    pytest.mark.asyncio,
    pytest.mark.skipif(sys.platform == 'win32', reason='needs POSIX signals'),
]

RUNS = [
    pytest.param(None, id='0'),
    *(pytest.param(None, id=str(run), marks=pytest.mark.long) for run in range(1, 10)),
    pytest.param(previous_release(), id='previous'),
]
"""The version that the other nodes run, or None for the present one."""


def member(url, directory, peers, code):
    module = 'tests.integration.processes.member'
    return Program([sys.executable, '-m', module, url, directory, *peers], environment=code)


async def check_write(program, count, voters):
    program.signal(signal.SIGUSR1)
    assert await program.has_printed(f'counted {count} ')
    assert f'counted {count} with {voters} voters\n' in program.log


@asynccontextmanager
async def running(programs, *later):
    async with killed_at_the_end(*programs, *later, timeout=240):
        for program in programs:
            await program.start()
        for program in programs:
            assert await program.has_printed('is ready')
        await check_write(programs[0], 1, len(programs))
        yield


@pytest.mark.parametrize('version', RUNS)
async def test_each_disk_can_be_replaced_as_soon_as_the_last_node_is_ready(version, tmp_path):
    urls = free_urls(3)
    code = code_of(version) if version else PRESENT
    old = [member(url, tmp_path / 'old', urls, code) for url in urls]
    new = [member(url, tmp_path / 'new', urls, PRESENT) for url in urls]
    async with running(old, *new):
        for former, replacement in zip(old, new, strict=True):
            former.signal(signal.SIGINT)
            assert await former.ended() == 0
            await replacement.start()
            assert await replacement.has_printed('is ready')
        await check_write(new[0], 2, 3)


@pytest.mark.parametrize('version', RUNS)
@pytest.mark.parametrize('size', [3, 5])
async def test_two_nodes_can_leave_on_the_same_signal(size, version, tmp_path):
    urls = free_urls(size)
    code = code_of(version) if version else PRESENT
    leaving = [member(url, tmp_path, urls, PRESENT) for url in urls[:2]]
    staying = [member(url, tmp_path, urls, code) for url in urls[2:]]
    async with running([*leaving, *staying]):
        for program in leaving:
            program.signal(signal.SIGTERM)
        assert await asyncio.gather(*(program.ended() for program in leaving)) == [0, 0]
        await check_write(staying[0], 2, size - 2)
