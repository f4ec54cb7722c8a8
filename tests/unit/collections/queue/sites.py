"""An object with three queues and a small quota, on one node."""

import asyncio
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field

import pytest

from consensual import Cluster
from consensual.collections import Queue
from consensual.raft import Gauge
from tests.support.waiting import until

URL = 'memory://a'
QUOTA = 24_000
SHARE = QUOTA // 8 // 3


@dataclass
class Site:
    uploads: Queue[str] = field(default_factory=Queue)
    encodings: Queue[str] = field(default_factory=Queue)
    mails: Queue[str] = field(default_factory=Queue)


@asynccontextmanager
async def serving(state):
    """Yield a node, for virtual time, when it has its quota."""
    options = {'data': None, 'quota': QUOTA, 'timeout': 2, 'heartbeat': 10}
    async with Cluster(URL, peers=[URL], state=state, **options) as cluster:
        await until(lambda: Gauge('quota_bytes', QUOTA) in cluster.node.inspect())
        yield cluster


@asynccontextmanager
async def worker_of(queue, handler, **options):
    """Run a worker, and interrupt its jobs at the end."""
    task = asyncio.create_task(queue.work(handler, grace=0, ttl=1000, **options))
    try:
        yield
    finally:
        task.cancel()
        with suppress(asyncio.CancelledError):
            await task


def more(*values):
    """Return cases of a test that run only with --more."""
    return [pytest.param(value, marks=pytest.mark.more) for value in values]
