"""Kills a process at each step of a write, and checks that all or nothing of the write is stored.

A step is a call of a function that can change a file, such as `write`, `fsync` or `execute`. Python
reports these calls to a profiling function, also those of other threads.

`suite` is the `StorageConformance` under test, and `name` the argument for its method `open`.
"""

import asyncio
import os
import signal
import sys
import threading
from collections.abc import Callable
from functools import partial
from typing import Any

from msgspec.structs import replace

from consensual.raft.interfaces import Write, result_of
from consensual.testing.conformance.storage.harness import (
    HARD_STATE,
    StorageModel,
    check_same,
    entries_of,
    snapshot_of,
)

STEPS = (
    *('open', 'write', 'writelines', 'flush', 'close', '__exit__', 'pwrite', 'writev', 'put'),
    *('fsync', 'fdatasync', 'truncate', 'ftruncate', 'replace', 'rename', 'remove', 'unlink'),
    *('fcntl', 'execute', 'executemany', 'executescript', 'commit'),
)
"""The names of the functions that are steps of a write."""

MOST_STEPS = 60
"""A write is killed only at the steps with a lower number than this."""

OLD = Write(1, HARD_STATE, 1, entries_of(9, 'old'))
NEW = Write(
    2,
    replace(HARD_STATE, current_term=HARD_STATE.current_term + 1),
    8,
    entries_of(5, 'new'),
    snapshot_of(6, b'state' * 10_000),
    log_start=5,
)


def kill_at_each_step(suite: Any, name: str) -> str:
    """Kill a write at its first step, then another write at its second step, and so on.

    Return 'correct', 'empty' if processes do not share the data, or what is wrong.
    Call this in a process without other threads, because it forks.
    """
    for step in range(MOST_STEPS):  # with step 0, the write is not killed
        data = f'{name}-{step}'
        outcome = run_in_fork(partial(_write_until, suite, data, step))
        if outcome not in ('killed', 'complete'):
            return f'a write failed: {outcome}'
        result = run_in_fork(partial(_check, suite, data, is_complete=outcome == 'complete'))
        if result == 'empty' and step == 0:
            return result
        if result != 'correct':
            return f'kill -9 at step {step} of a write: {result}'
        if outcome == 'complete' and step > 0:
            break
    return 'correct'


def _write_until(suite: Any, name: str, step: int) -> str:
    """Write `OLD`, then `NEW`, and kill this process before a step of the second write.

    step: the number of the step, from 1 on; 0 for no kill. Returns 'complete' if not killed.
    """
    steps_left = 0

    def count(_: object, event: str, function: Any) -> None:
        nonlocal steps_left
        if steps_left and event == 'c_call' and function.__name__ in STEPS:
            steps_left -= 1
            if not steps_left:
                os.kill(os.getpid(), signal.SIGKILL)

    async def write() -> str:
        nonlocal steps_left
        storage = await result_of(suite.open(name))
        await result_of(storage.load())
        await result_of(storage.write(OLD))
        steps_left = step
        await result_of(storage.write(NEW))
        steps_left = 0
        return 'complete'

    threading.setprofile(count)  # for threads that start later
    sys.setprofile(count)
    return asyncio.run(write())


def _check(suite: Any, name: str, *, is_complete: bool) -> str:
    """Return 'correct' if all of `NEW` is stored, or none of it and the write was not complete."""

    async def load() -> Any:
        return await result_of((await result_of(suite.open(name))).load())

    stored = asyncio.run(load())
    model = StorageModel()
    if stored is None:
        return 'empty'
    model.apply(OLD)
    if is_complete or stored.hard_state != OLD.hard_state:
        model.apply(NEW)
    try:
        check_same(stored, model, 'all or nothing of it must be stored')
    except AssertionError as error:
        return str(error)
    return 'correct'


def run_in_fork(call: Callable[[], str]) -> str:
    """Run the call in a fork; return its result, its error as text, or 'killed' if it died."""
    reading, writing = os.pipe()
    child = os.fork()
    if not child:
        try:
            result = call()
        except BaseException as error:  # noqa: BLE001 - reported to the other process
            result = f'{error!r:.300}'
        os.write(writing, result.encode(errors='replace'))
        os._exit(0)
    os.close(writing)
    with os.fdopen(reading, 'rb') as pipe:
        result = pipe.read().decode()
    os.waitpid(child, 0)
    return result or 'killed'
