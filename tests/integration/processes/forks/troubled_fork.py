"""A node with `may_fork=True` whose child process has some trouble. The argument names it.

The program takes two snapshots, with a comparison between them unless the first one failed. It
prints their outcomes, and what is left behind, as JSON.
"""

import asyncio
import json
import logging
import os
import signal
import socket
import sys
import threading
import warnings
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from consensual import Cluster
from consensual._host import forked_job
from consensual.raft.driver.apply import capture
from consensual.raft.errors import SnapshotFailed
from tests.integration.processes.large_shop import Shop
from tests.support.waiting import until

PARENT = os.getpid()

bystanders: list[int] = []
"""Children of the program itself, which live until its end."""


def after_first_fork(call: Callable[[], object]) -> None:
    """Call a function in the parent, before the first `os.fork` returns."""
    calls = [call]
    os.register_at_fork(after_in_parent=lambda: calls and calls.pop()())


def no_ctypes() -> None:
    sys.modules.pop('ctypes', None)
    sys.modules['_ctypes'] = None  # type: ignore[assignment]


def refused_fork() -> None:
    def refuse(event: str, _: Any) -> None:
        if event == 'os.fork':
            raise LookupError('forks are not allowed')

    sys.addaudithook(refuse)


def refused_thread() -> None:
    after_first_fork(lambda: threading.stack_size(1 << 60))  # no system has room for that


def hook_hangs() -> None:
    forked_job.START_TIMEOUT = 1
    os.register_at_fork(after_in_child=signal.pause)


def hook_exits() -> None:
    os.register_at_fork(after_in_child=lambda: os._exit(1))


def job_hangs() -> None:
    forked_job.SILENCE = 1
    sys.addaudithook(
        lambda event, _: event == 'open' and os.getpid() != PARENT and signal.pause()  # type: ignore[func-returns-value]
    )


def inherited_socket() -> None:
    def start_bystander() -> None:
        child = os.fork()
        while not child:
            signal.alarm(120)
            signal.pause()
        bystanders.append(child)

    after_first_fork(start_bystander)


def inherited_socket_and_killed_child() -> None:
    inherited_socket()
    forks: list[None] = []
    os.register_at_fork(
        before=lambda: forks.append(None),
        after_in_child=lambda: len(forks) == 1 and os.kill(os.getpid(), signal.SIGKILL),  # type: ignore[func-returns-value]
    )


def fork_raises_after_forking() -> None:
    """As it does from Python 3.15 on if its warning is an error."""
    fork = os.fork

    def fork_and_raise() -> int:
        if fork():
            raise DeprecationWarning('this process is multi-threaded')
        return 0

    os.fork = fork_and_raise


def warnings_are_errors() -> None:
    threading.Thread(target=threading.Event().wait, daemon=True).start()
    warnings.simplefilter('error')


def default_socket_timeout() -> None:
    socket.setdefaulttimeout(0)


def leftovers() -> set[str]:
    """Return the descriptors of this process, and its children, including zombies."""
    found = {f'descriptor {path.name}' for path in Path('/proc/self/fd').iterdir() if path.exists()}
    for path in Path('/proc/self/task').glob('*/children'):
        with suppress(OSError):  # the thread has ended
            found |= {f'child {pid}' for pid in path.read_text().split()}
    return found - {f'child {pid}' for pid in bystanders}


async def main(trouble: str) -> None:
    url, outcomes = 'memory://a', list[str]()
    async with Cluster(url, peers=[url], state=Shop(), data=None, may_fork=True) as cluster:
        await cluster.state.fill(0, 3000)
        before = leftovers()
        globals()[trouble]()
        for _ in range(2):
            if outcomes == ['taken']:
                assert (await cluster.node.verify()).agreeing
            await cluster.state.sell()
            try:
                await cluster.node.take_snapshot()
            except SnapshotFailed:
                outcomes.append('failed')
                threading.stack_size(0)
            else:
                outcomes.append('taken')
        with suppress(TimeoutError):
            await until(lambda: leftovers() == before, 20)
        left, failure = sorted(leftovers() - before), cluster.node.status.failure
    print(json.dumps({'snapshots': outcomes, 'left': left, 'failure': failure}))  # noqa: T201


if __name__ == '__main__':
    logging.disable()
    warnings.simplefilter('ignore', DeprecationWarning)
    capture.SLICE_TIME = 0.0  # type: ignore[attr-defined]  # the state is large on any machine
    asyncio.run(main(sys.argv[1]))
    for pid in bystanders:
        os.kill(pid, signal.SIGKILL)
        os.waitpid(pid, 0)
