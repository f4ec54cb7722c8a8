"""`Cluster.run_exclusively` in real processes: if one fails, another one continues its job."""

import asyncio
import logging
import sys
from asyncio import StreamReader, StreamWriter
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from random import Random
from signal import SIGCONT
from time import monotonic
from typing import NamedTuple

import pytest

from tests.support.processes.cluster import free_urls
from tests.support.processes.program import Program, killed_at_the_end

pytestmark = [pytest.mark.asyncio, pytest.mark.more]

TIMEOUT = 30
"""Seconds that each failure, and the start, may take. The lock expires after 2 s."""

MOST_WRITES = 100
"""A process is killed after a random number of requests, which is lower than this."""

logger = logging.getLogger(__name__)


class Write(NamedTuple):
    """A request to the resource: the holder of the lock, its token, and a number."""

    holder: str
    token: int
    number: int


class Resource:
    """A server that the lock protects. It refuses a token lower than one that it has seen.

    accepted, refused: the requests.
    """

    def __init__(self) -> None:
        self.accepted: list[Write] = []
        self.refused: list[Write] = []
        self._suspends_holder = False
        self._changed = asyncio.Condition()

    async def serve(self, reader: StreamReader, writer: StreamWriter) -> None:
        """Answer the requests of one process."""
        with suppress(ConnectionResetError):  # the process was killed
            async for line in reader:
                holder, token, number = line.decode().split()
                writer.write(self._write(Write(holder, int(token), int(number))) + b'\n')
                async with self._changed:
                    self._changed.notify_all()
        writer.close()

    def _write(self, write: Write) -> bytes:
        if self.accepted and write.token < self.accepted[-1].token:
            self.refused.append(write)
            return b'refused'
        self.accepted.append(write)
        suspends, self._suspends_holder = self._suspends_holder, False
        return b'suspend' if suspends else b'accepted'

    async def next_holder(self, token: int) -> Write:
        """Wait for a request with a higher token; return it."""
        return await self._wait_until(lambda: self.accepted[-1].token > token)

    async def wait_for(self, writes: int) -> Write:
        """Wait until this number of further requests were accepted; return the last one."""
        wanted = len(self.accepted) + writes
        return await self._wait_until(lambda: len(self.accepted) >= wanted)

    async def suspend_holder(self) -> Write:
        """Let the process that sends the next request suspend itself; return that request."""
        self._suspends_holder = True
        return await self._wait_until(lambda: not self._suspends_holder)

    async def _wait_until(self, condition: Callable[[], bool]) -> Write:
        async with self._changed:
            await self._changed.wait_for(lambda: bool(self.accepted) and condition())
            return self.accepted[-1]

    def check(self) -> None:
        """Check that each token had one holder, and that each step had a higher number."""
        numbers = [write.number for write in self.accepted]
        assert numbers == sorted({*numbers})
        holders = {write.token: write.holder for write in self.accepted}
        assert all(holders[write.token] == write.holder for write in self.accepted)


@asynccontextmanager
async def running_job(
    folder: Path, *, failures: int
) -> AsyncIterator[tuple[Resource, dict[str, Program]]]:
    """Run three processes that compete for the job; yield the resource, and them by URL."""
    resource, urls = Resource(), free_urls(3)
    async with await asyncio.start_server(resource.serve, '127.0.0.1', 0) as server:
        port = server.sockets[0].getsockname()[1]
        command = [sys.executable, '-m', 'tests.integration.processes.locks.job', port, folder]
        programs = {f'{url}': Program([*command, url, *urls]) for url in urls}
        async with killed_at_the_end(*programs.values(), timeout=TIMEOUT * (1 + failures)):
            for program in programs.values():
                await program.start()
            yield resource, programs
    resource.check()


@pytest.mark.parametrize(
    'kills', [1, *(pytest.param(it, marks=pytest.mark.long) for it in (20, 25, 30, 35))]
)
async def test_job_continues_elsewhere_when_its_process_is_killed(
    kills: int, tmp_path: Path
) -> None:
    """The times are logged: run pytest with `--log-level=INFO --log-file=FILE`."""
    random = Random(kills)
    async with running_job(tmp_path, failures=kills) as (resource, programs):
        for _ in range(kills):
            killed = await resource.wait_for(random.randrange(1, MOST_WRITES))
            await programs[killed.holder].kill()
            killed_at = monotonic()
            successor = await resource.next_holder(killed.token)
            logger.info('the job continued after %.2f s', monotonic() - killed_at)
            assert successor.holder != killed.holder
            await programs[killed.holder].start()
        assert resource.refused == []


@pytest.mark.parametrize('times', [1, pytest.param(20, marks=pytest.mark.long)])
async def test_suspended_process_loses_the_lock_and_is_refused(times: int, tmp_path: Path) -> None:
    """It continues in the middle of a step, but another process has the lock now."""
    suspended: list[Write] = []
    async with running_job(tmp_path, failures=times) as (resource, programs):
        for _ in range(times):
            suspended.append(await resource.suspend_holder())
            holder, token, _ = suspended[-1]
            await resource.next_holder(token)
            programs[holder].signal(SIGCONT)
            assert await programs[holder].has_printed(f'lost {token}\n')
            assert resource.refused == suspended  # it has sent the same request again
