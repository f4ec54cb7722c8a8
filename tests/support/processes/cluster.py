"""`Process` and `ProcessCluster`: nodes that `consensual serve` runs, each in its own process.

When a test ends, all its processes are killed.
"""

import asyncio
import shutil
import sys
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from typing import Any, Self

from yarl import URL

from consensual.cli.rest_client import RequestError, RestClient
from consensual.testing.free_ports import free_url
from tests.support.processes.program import Program, killed_at_the_end
from tests.support.waiting import until

HEARTBEAT = 0.1
PAUSE = 0.02
"""Seconds between two checks of a condition, see `wait_until`."""


class Process(Program):
    """A node that can be started, killed and started again.

    url: the URL of the node.
    folder: its data directory.
    wrapper: a command that runs the process, for example `ip netns exec NAME`.
    environment: additional environment variables.
    flags: flags of `consensual serve` for each start.
    """

    def __init__(
        self,
        url: URL,
        folder: Path,
        *,
        wrapper: Sequence[str] = (),
        environment: Mapping[str, str] | None = None,
        flags: Sequence[object] = (),
    ) -> None:
        serve = [*wrapper, sys.executable, '-m', 'consensual', 'serve']
        settings = ['--url', url, '--data-dir', folder, '--heartbeat', HEARTBEAT, *flags]
        super().__init__([*serve, *settings], environment=environment)
        self.url = url
        self.folder = folder

    def __repr__(self) -> str:
        return f'Process({self.url})'

    async def start(self, *flags: object) -> Self:
        """Start the process; return when it listens, or when it has ended."""
        await super().start(*flags)
        await self.has_printed('serving')
        return self

    def delete_data(self) -> None:
        """Delete the data directory."""
        shutil.rmtree(self.folder)


class ProcessCluster:
    """Nodes that are members of one cluster.

    processes: the nodes.
    client: a client that knows their URLs.
    """

    def __init__(self, processes: Sequence[Process], client: RestClient) -> None:
        self.processes = list(processes)
        self.client = client

    def __repr__(self) -> str:
        return f'ProcessCluster({self.processes})'

    async def status(self, process: Process) -> dict[str, Any]:
        """Return the status of a node. Raises `RequestError`."""
        status: dict[str, Any] = await self.client.ask_one(process.url, 'GET', '/status')
        return status

    async def leader(self, among: Sequence[Process] | None = None) -> Process:
        """Wait until a majority of these nodes names one of them as the leader; return it.

        among: the nodes to ask; by default all.
        """
        asked = self.processes if among is None else among
        found: list[Process] = []

        async def is_found() -> bool:
            leaders = await asyncio.gather(*map(self._leader_of, asked))
            names = [name for name in leaders if name is not None]
            found[:] = [p for p in asked if 2 * names.count(p.url) > len(asked)]
            return bool(found)

        await wait_until(is_found)
        return found[0]

    async def _leader_of(self, process: Process) -> URL | None:
        try:
            leader = (await self.status(process))['leader']
        except RequestError:
            return None
        return None if leader is None else URL(leader)

    async def is_ready(self, process: Process) -> bool:
        """Return whether a node reports that it is ready for requests."""
        try:
            await self.client.ask_one(process.url, 'GET', '/ready')
        except RequestError:
            return False
        return True

    async def restart_all(self, code: Mapping[str, str]) -> None:
        """Stop all nodes, and start them with other code, to skip releases."""
        for process in self.processes:
            assert await process.terminate() == 0
            process.environment = code
        await asyncio.gather(*(process.start() for process in self.processes))
        await wait_until(self.has_converged)

    async def has_converged(self) -> bool:
        """Return whether all nodes are voters, know the leader, and have applied the whole log."""
        try:
            statuses = [await self.status(process) for process in self.processes]
        except RequestError:
            return False
        urls = {process.url for process in self.processes}
        return all(
            status['stable']
            and {*map(URL, status['voters'])} == urls
            and not status['learners']
            and status['leader'] is not None
            and status['applied_index'] == statuses[0]['last_index']
            for status in statuses
        )


async def wait_until(condition: Callable[[], object], seconds: float = 600.0) -> None:
    """Wait as `until` does, but longer and with longer pauses: a condition may ask all nodes."""
    await until(condition, seconds, pause=PAUSE)


def free_urls(size: int) -> list[URL]:
    """Return URLs with unused ports on the loopback interface."""
    return [free_url() for _ in range(size)]


def local_cluster(size: int, folder: Path) -> AbstractAsyncContextManager[ProcessCluster]:
    """Start a cluster on the loopback interface; yield it."""
    return started_cluster(
        [Process(url, folder / f'{number}') for number, url in enumerate(free_urls(size), start=1)]
    )


@asynccontextmanager
async def started_cluster(
    processes: Sequence[Process], token: str | None = None
) -> AsyncIterator[ProcessCluster]:
    """Start these nodes; yield their cluster. The first node creates it, and the others join.

    token: the token of the cluster's client, if the nodes require one.
    """
    first, *others = processes
    async with RestClient([process.url for process in processes], token=token) as client:
        cluster = ProcessCluster(processes, client)
        async with killed_at_the_end(*processes, timeout=None):
            await asyncio.gather(
                first.start('--solo'), *(other.start('--join', first.url) for other in others)
            )
            await wait_until(cluster.has_converged)
            yield cluster
