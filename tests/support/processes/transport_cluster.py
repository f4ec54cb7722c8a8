"""Three processes of `own_transport.py`, on a transport of the examples."""

import asyncio
import json
import os
import sys
from asyncio.subprocess import PIPE
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, closing
from importlib import import_module
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from consensual.storage.sqlite.reader import Reader, open_read_only
from consensual.testing.free_ports import free_url
from tests.support.pages import ROOT

PROGRAM = Path(__file__).with_name('own_transport.py')

WITHOUT_EXTRAS = 'consensual', 'msgspec', 'yarl', 'idna', 'multidict', 'propcache'
"""The packages that an installation without extras has."""

TRANSPORTS = 'unix', 'fastapi'

TOKEN = 'the-token-of-the-ports'  # noqa: S105 - of this test

LIMIT = 120.0
"""Seconds. This only guards against a hang."""


class Member:
    """A process of `own_transport.py`, with its directory."""

    def __init__(
        self, url: str, urls: list[str], folder: Path, packages: Path, *, has_port: bool
    ) -> None:
        self.url = url
        self.port = free_url()
        self.is_unix = url.startswith('unix:')
        self.folder = folder
        self.log = folder / 'log'
        # With -S, Python has only the standard library and PYTHONPATH.
        self._arguments = [
            '-PS' if self.is_unix and not has_port else '-P',
            str(PROGRAM),
            url,
            *urls,
        ]
        paths = packages, ROOT / 'examples', ROOT / 'examples' / 'unix_sockets'
        self._environment = os.environ | {'PYTHONPATH': os.pathsep.join(map(str, paths))}
        if has_port:
            self._environment |= {'BIND': self.port.authority, 'BIND_TOKEN': TOKEN}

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


@asynccontextmanager
async def running_members(
    transport: str, tmp_path: Path, *, has_ports: bool = False
) -> AsyncIterator[list[Member]]:
    """Yield three processes on one of `TRANSPORTS`."""
    packages = tmp_path / 'packages'
    packages.mkdir()
    for name in WITHOUT_EXTRAS:
        (packages / name).symlink_to(import_module(name).__path__[0])
    async with AsyncExitStack() as stack:
        if transport == 'unix':
            sockets = stack.enter_context(TemporaryDirectory())  # `tmp_path` can be too long
            urls = [f'unix://{name}{sockets}/{name}.sock' for name in 'abc']
        else:
            urls = [str(free_url()) for _ in range(3)]
        started = [
            Member(url, urls, tmp_path / str(n), packages, has_port=has_ports)
            for n, url in enumerate(urls)
        ]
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
