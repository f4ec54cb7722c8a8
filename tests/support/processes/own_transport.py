"""A node with a queue, on a transport of the examples. Arguments: its URL, and all URLs.

Each line of the input calls a method of `Controls`, and each line of the output is its result.
With the variables BIND and BIND_TOKEN, the node has a port for clients and operators.
"""

import asyncio
import json
import logging
import os
import signal
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, aclosing, asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from importlib import import_module
from importlib.util import find_spec
from typing import Any

from consensual import Cluster, command, query
from consensual.collections import Queue


@dataclass
class Office:
    jobs: Queue[int] = field(default_factory=Queue)
    done: list[int] = field(default_factory=list)

    @query
    def read(self) -> list[int]:
        return self.done

    @command
    def write(self, done: list[int]) -> None:
        self.done = done


class Controls:
    def __init__(self, cluster: Cluster[Office]) -> None:
        self._cluster = cluster
        self._held = AsyncExitStack()
        self._is_ending = asyncio.Event()
        self._last_worker: asyncio.Task[None] | None = None
        self._paths: set[str] = set()

    @asynccontextmanager
    async def lifespan(self, _app: object) -> AsyncIterator[None]:
        yield
        self._is_ending.set()
        if self._last_worker is not None:
            await self._last_worker

    def record_requests(self, app: Any) -> Any:
        """An ASGI middleware, for `requested_paths`."""

        async def record(scope: Any, receive: Any, send: Any) -> None:
            if scope['type'] != 'lifespan':
                self._paths.add(scope['path'])
            await app(scope, receive, send)

        return record

    async def requested_paths(self) -> list[str]:
        return sorted(self._paths)

    async def begin_last_job(self) -> None:
        """Begin a job that finishes when the lifespan ends."""
        has_begun = asyncio.Event()

        async def run(_job: int) -> None:
            has_begun.set()
            await self._is_ending.wait()

        working = self._cluster.state.jobs.work(run, ttl=600, stop=self._is_ending)
        self._last_worker = asyncio.create_task(working)
        await has_begun.wait()

    async def count_jobs(self) -> int:
        """Return the number of jobs that wait or are taken."""
        sizes = await self._cluster.state.jobs.sizes()
        return sizes.ready + sizes.delayed + sizes.taken

    async def has_aiohttp(self) -> bool:
        return find_spec('aiohttp') is not None

    async def status(self, name: str) -> Any:
        return getattr(self._cluster.node.status, name)

    async def put(self, jobs: list[int]) -> None:
        for job in jobs:
            await self._cluster.state.jobs.put(job)

    async def hold(self) -> None:
        """Take a job and the lock, and keep both until the process is killed."""
        await self._held.enter_async_context(self._cluster.state.jobs.take(ttl=3))
        await self._held.enter_async_context(self._cluster.lock('done', ttl=3))

    async def work(self) -> None:
        self._worker = asyncio.create_task(self._cluster.state.jobs.work(self._run_job))

    async def _run_job(self, job: int) -> None:
        async with self._cluster.lock('done'):  # without it, workers overwrite each other's jobs
            await self._cluster.state.write(sorted({job, *await self._cluster.state.read()}))

    async def local_done(self) -> list[int]:
        return self._cluster.state.done


async def obey(cluster: Cluster[Office], controls: Controls) -> None:
    lines = asyncio.StreamReader()
    protocol = asyncio.StreamReaderProtocol(lines)
    await asyncio.get_running_loop().connect_read_pipe(lambda: protocol, sys.stdin)
    await cluster.ready()
    async for line in lines:
        name, *arguments = json.loads(line)
        sys.stdout.write(json.dumps(await getattr(controls, name)(*arguments)) + '\n')
        sys.stdout.flush()


async def main(url: str, *peers: str) -> None:
    make = partial(Cluster, url, peers=peers, state=Office(), data='.', heartbeat=0.3, timeout=30)
    make = partial(make, bind=os.getenv('BIND'), client_token=os.getenv('BIND_TOKEN'))
    if url.startswith('unix:'):
        example = import_module('unix_transport')
        cluster = make(sender=example.UnixSender(), receiver=example.UnixReceiver)
        async with cluster, asyncio.TaskGroup() as tasks:
            obeying = tasks.create_task(obey(cluster, Controls(cluster)))
            asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, obeying.cancel)
    else:
        example = import_module('fastapi_cluster')
        receiver = partial(example.RouteReceiver, example.app, 'melon')
        async with aclosing(example.RouteSender('melon')) as sender, asyncio.TaskGroup() as tasks:
            cluster = make(sender=sender, receiver=receiver)
            controls = Controls(cluster)
            example.app.router.lifespan_context = controls.lifespan
            example.app.add_middleware(controls.record_requests)
            tasks.create_task(obey(cluster, controls))
            await example.serve(example.app, cluster)


if __name__ == '__main__':
    logging.basicConfig(level=logging.INFO)
    asyncio.run(main(*sys.argv[1:]))
