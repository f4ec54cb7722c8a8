"""Three processes share a queue and a lock over each transport of the examples."""

import asyncio
import json
import os
import shutil
import sys
from asyncio.subprocess import PIPE
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, closing
from importlib import import_module
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest
import pytest_asyncio

from consensual.storage.sqlite.reader import Reader, open_read_only
from consensual.testing.free_ports import free_url
from tests.support.pages import ROOT
from tests.support.waiting import until

pytestmark = [
    pytest.mark.asyncio,
    pytest.mark.more,
    pytest.mark.skipif(sys.platform == 'win32', reason='signals and Unix sockets are needed'),
]

PROGRAM = Path(__file__).with_name('own_transport.py')

WITHOUT_EXTRAS = 'consensual', 'msgspec', 'yarl', 'idna', 'multidict', 'propcache'
"""The packages that an installation without extras has."""

LIMIT = 120.0
"""Seconds. This only guards against a hang."""


class Member:
    """A process of `own_transport.py`, with its directory."""

    def __init__(self, url: str, urls: list[str], folder: Path, packages: Path) -> None:
        self.is_unix = url.startswith('unix:')
        self.folder = folder
        self.log = folder / 'log'
        # With -S, Python has only the standard library and PYTHONPATH.
        self._arguments = ['-PS' if self.is_unix else '-P', str(PROGRAM), url, *urls]
        self._environment = os.environ | {'PYTHONPATH': f'{packages}:{ROOT / "examples"}'}

    async def start(self) -> None:
        self.folder.mkdir(exist_ok=True)
        with self.log.open('a') as log:
            self.process = await asyncio.create_subprocess_exec(
                sys.executable,
                *self._arguments,
                stdin=PIPE,
                stdout=PIPE,
                stderr=log,
                cwd=self.folder,
                env=self._environment,
            )

    async def kill(self) -> None:
        if self.process.returncode is None:
            self.process.kill()
        await self.process.communicate()

    async def call(self, *request: object) -> Any:
        assert self.process.stdin is not None
        assert self.process.stdout is not None
        self.process.stdin.write(json.dumps(request).encode() + b'\n')
        line = await asyncio.wait_for(self.process.stdout.readline(), LIMIT)
        assert line, self.log.read_text()
        return json.loads(line)

    def stored_snapshot(self) -> bytes:
        (file,) = self.folder.glob('*.db')
        with closing(open_read_only(file)) as connection:
            stored = Reader(connection, file).stored()
        assert stored is not None
        assert stored.snapshot is not None, self.log.read_text()
        return stored.snapshot.data


@pytest_asyncio.fixture(params=['unix', 'fastapi'])
async def members(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[list[Member]]:
    packages = tmp_path / 'packages'
    packages.mkdir()
    for name in WITHOUT_EXTRAS:
        (packages / name).symlink_to(import_module(name).__path__[0])
    async with AsyncExitStack() as stack:
        if request.param == 'unix':
            sockets = stack.enter_context(TemporaryDirectory())  # `tmp_path` can be too long
            urls = [f'unix://{name}{sockets}/{name}.sock' for name in 'abc']
        else:
            urls = [str(free_url()) for _ in range(3)]
        started = [Member(url, urls, tmp_path / str(n), packages) for n, url in enumerate(urls)]
        for member in started:
            await member.start()
            stack.push_async_callback(member.kill)
        yield started


async def leader_first(members: list[Member]) -> list[Member]:
    async with asyncio.timeout(LIMIT):
        while True:
            roles = {member: await member.call('status', 'role') for member in members}
            if sorted(roles.values()) == ['follower', 'follower', 'leader']:
                return sorted(members, key=roles.__getitem__, reverse=True)
            await asyncio.sleep(0.1)


async def test_no_job_is_lost_by_a_stop_a_kill_and_a_lost_disk(members: list[Member]) -> None:
    jobs = [*range(7_000_000, 7_000_018)]
    leader, *others = await leader_first(members)
    assert await leader.call('has_aiohttp') is not leader.is_unix

    # SIGTERM leaves a snapshot with the last job, and the others have agreed on it.
    await others[0].call('put', jobs[:6])
    leader.process.terminate()
    await asyncio.wait_for(leader.process.communicate(), LIMIT)
    assert str(jobs[5]).encode() in leader.stored_snapshot()
    assert [await other.call('status', 'commands_to_replay') for other in others] == [0, 0]
    await leader.start()

    # The leader is killed while it has a job and the lock.
    leader, *others = await leader_first(members)
    await leader.call('put', jobs[6:12])
    await leader.call('hold')
    for other in others:
        await other.call('work')
    await leader.kill()
    await others[0].call('put', jobs[12:15])

    # It returns without its files.
    shutil.rmtree(leader.folder)
    await leader.start()
    await leader.call('work')
    await leader.call('put', jobs[15:])
    assert 'installs a snapshot' in leader.log.read_text()

    async def are_all_done() -> bool:
        return [await member.call('local_done') for member in members] == [jobs] * 3

    await until(are_all_done, LIMIT, pause=0.1)
