"""Clusters for the tests of replicated objects, and threads and programs that use them.

Those programs import this module, so it does not import pytest, which would take most of the time.
"""

import asyncio
import subprocess
import sys
from collections.abc import AsyncIterator, Callable
from concurrent.futures import Future
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from threading import Thread
from typing import Any, Optional

from msgspec.structs import replace

from consensual import BlockingCluster, Cluster
from consensual._handles.locks.polled import PolledLocks
from consensual._handles.locks.strategy import PREFIX
from consensual.raft.commands.handlers import describe
from tests.support.objects.stock import Stock

PEERS = ['memory://a', 'memory://b', 'memory://c']

LIMIT = 60.0
"""Seconds to wait for a thread or a process. This only guards against a hang."""


def use_protocol(monkeypatch: Any, number: int) -> None:
    """Let the nodes that are created from now on have no later protocol version than this one."""
    monkeypatch.setattr(
        'consensual.raft.node.describe', lambda *args: replace(describe(*args), release=number)
    )


@asynccontextmanager
async def lock_without_lease(backend: Any, ttl: float) -> AsyncIterator[int]:
    """Hold the lock 'x' as a caller of protocol version 2 does."""
    async with PolledLocks(backend, PREFIX).hold('x', ttl, lambda: None) as (token, _):
        yield token


def one_node(state: Any = None, data: Optional[Path] = None) -> Cluster[Any]:
    """Return a cluster of the node `a` alone. state: by default a `Stock`."""
    return Cluster(PEERS[0], peers=PEERS[:1], state=Stock() if state is None else state, data=data)


def blocking_node() -> BlockingCluster[Stock]:
    """Return a cluster of one node that runs in a thread."""
    return BlockingCluster('memory://x', peers=['memory://x'], state=Stock(), data=None)


@asynccontextmanager
async def three_nodes(
    make_state: Callable[[], Any] = Stock, **options: Any
) -> AsyncIterator[list[Cluster[Any]]]:
    """Run three nodes, and yield them when the cluster is ready. options: those of `Cluster`."""
    nodes = [Cluster(url, peers=PEERS, state=make_state(), data=None, **options) for url in PEERS]
    async with AsyncExitStack() as stack:
        await asyncio.gather(*map(stack.enter_async_context, nodes))
        yield nodes


def start_thread(call: Callable[[], object]) -> 'Future[object]':
    """Run a call in a thread that does not keep this process alive if the call never returns."""
    result: Future[object] = Future()

    def run() -> None:
        try:
            result.set_result(call())
        except Exception as error:  # noqa: BLE001 - the test checks it
            result.set_exception(error)

    Thread(target=run, daemon=True).start()
    return result


def output_of(program: str, *arguments: object) -> str:
    """Run a Python program, which must succeed without error output; return what it prints."""
    command = [sys.executable, '-c', program, *map(str, arguments)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=2 * LIMIT, check=False)
    assert (done.returncode, done.stderr) == (0, ''), done
    return done.stdout
