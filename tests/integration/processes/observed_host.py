"""Makes, uses and stops a `Node`, a `Cluster` and a `Client`; prints what that has changed.

The process is compared with its state before the package was imported: while they run, and
afterwards. Argument: a directory for the data.
"""

import asyncio
import decimal
import gc
import json
import logging
import os
import signal
import socket
import sys
import threading
import warnings
from contextlib import suppress
from typing import Any

# Dependencies are imported first: what their imports do is not done by this package.
import aiohttp.web  # noqa: F401
import msgspec  # noqa: F401

FOREIGN_LOGGERS = '', 'asyncio', 'aiohttp.server', 'aiohttp.web', 'hpack.hpack'
TOKEN = 'token-of-the-observed-host'  # noqa: S105

forks: list[None] = []


def observe() -> dict[str, Any]:
    """Return what a guest must leave alone."""
    streams = sys.stdin, sys.stdout, sys.stderr
    names = {*FOREIGN_LOGGERS, *logging.root.manager.loggerDict}
    loggers = [logging.getLogger(name) for name in sorted(names)]
    return {
        'streams': [(stream, {**vars(stream)}) for stream in streams],
        'logging': [{**vars(each)} for each in (logging.Logger, logging.Handler, logging)],
        'logging.disable': logging.root.manager.disable,
        'foreign loggers': {
            each.name: settings
            for each in loggers
            if any(settings := ([*each.filters], [*each.handlers], each.level, not each.propagate))
            and each.name.partition('.')[0] != 'consensual'
        },
        'signal handlers': [signal.getsignal(number) for number in signal.valid_signals()],
        'warnings': ([*warnings.filters], warnings.showwarning),
        'environment': {**os.environ},
        'working directory': os.getcwd(),  # noqa: PTH109
        'hooks': (sys.excepthook, sys.unraisablehook, threading.excepthook, sys.getprofile()),
        'garbage collector': (gc.isenabled(), gc.get_threshold(), gc.get_freeze_count()),
        'decimal': repr(decimal.getcontext()),
        'sockets': socket.getdefaulttimeout(),
        'exception handler': asyncio.get_running_loop().get_exception_handler(),
        'forks': len(forks),
    }


def changes_since(before: dict[str, Any]) -> list[str]:
    return [name for name, value in observe().items() if value != before[name]]


async def main(directory: str) -> None:
    os.register_at_fork(before=lambda: forks.append(None))
    before, tasks, threads = observe(), asyncio.all_tasks(), threading.enumerate()

    from consensual import Cluster  # noqa: PLC0415 - the import is observed, too
    from consensual.http import Client  # noqa: PLC0415
    from consensual.machines import KeyValueStore  # noqa: PLC0415
    from consensual.raft import Node, communication  # noqa: PLC0415
    from consensual.raft.driver.apply import capture  # noqa: PLC0415
    from consensual.testing.free_ports import free_url  # noqa: PLC0415
    from tests.integration.processes.large_shop import Shop  # noqa: PLC0415
    from tests.support.waiting import until  # noqa: PLC0415

    capture.SLICE_TIME = 0.0  # type: ignore[attr-defined]  # the state is large on any machine
    url, sender = free_url(), communication.Sender(['memory://a'], {})
    async with (
        Node.from_url('memory://a', sender=sender, state_machine=KeyValueStore()) as node,
        Cluster(url, peers=[url], state=Shop(), data=directory, token=TOKEN, timeout=60) as cluster,
        Client([url], token=TOKEN, timeout=60) as client,
    ):
        await node.solo()
        await asyncio.gather(
            *(node.execute('put', {'key': f'{n}', 'value': n}, timeout=60) for n in range(2000))
        )
        await client.object(Shop).fill(0, 30_000)
        for each in node, cluster.node:
            await each.take_snapshot()
            await each.operations.back_up()
            assert each.status.snapshot_index
            assert (await each.verify()).agreeing
        async with cluster.lock('till'):
            assert await cluster.state.count() == 30_000
        running = changes_since(before)
    with suppress(TimeoutError):
        await until(lambda: threading.enumerate() == threads, 20)
    result = {
        'while running': running,
        'afterwards': changes_since(before),
        'tasks': [repr(task) for task in asyncio.all_tasks() - tasks],
        'threads': [thread.name for thread in threading.enumerate() if thread not in threads],
    }
    print(json.dumps(result))  # noqa: T201


if __name__ == '__main__':
    asyncio.run(main(sys.argv[1]))
