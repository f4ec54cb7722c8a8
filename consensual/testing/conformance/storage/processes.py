"""`OtherProcess`: uses a storage in a child process, to test locks, `kill -9` and damaged files."""

import asyncio
import os
import pickle
import signal
import subprocess
import sys
from collections.abc import Callable, Coroutine
from typing import Any, NoReturn

import pytest

from consensual.raft import Entry
from consensual.raft.errors import StorageLocked
from consensual.raft.interfaces import Write, result_of
from consensual.testing.conformance.storage.damage import load_damaged
from consensual.testing.conformance.storage.killed_writes import kill_at_each_step

TIMEOUT = 60.0
"""Seconds for the start of the process, and for what it does."""

_SCRIPT = """
import pickle, sys
sys.path[:] = pickle.load(sys.stdin.buffer)
function, suite, arguments = (pickle.load(sys.stdin.buffer) for _ in range(3))
sys.stdout.write(chr(10) + function(pickle.loads(suite), *arguments))
"""
"""The code of the child. It writes the result on a line of its own, after any other output."""


class OtherProcess:
    """Runs each call in a new process, which opens storages with a pickled copy of the suite.

    suite: the `StorageConformance` under test. Methods pass `name` to its method `open`.

    Create this object before the first storage is opened, so that the copy has no data of a storage
    in memory. For such a storage, the other process then finds no data, and the test is skipped.
    """

    def __init__(self, suite: Any) -> None:
        if os.name != 'posix':
            pytest.skip('this test requires POSIX signals and processes')
        try:
            self._suite = pickle.dumps(suite)
        except Exception as error:  # noqa: BLE001 - depends on the attributes of the suite
            _skip(error)

    async def load(self, name: str) -> str:
        """Load the data. Return 'locked', 'loaded', or what went wrong."""
        return await asyncio.to_thread(self._run, _load, name)

    async def write_and_die(self, name: str, first_index: int, entry: Entry) -> str:
        """Write an entry, and kill the process as soon as the write is complete.

        Return 'killed', or what went wrong.
        """
        return await asyncio.to_thread(self._run, _write, name, first_index, entry)

    async def kill_writes(self, name: str) -> str:
        """Return 'correct' or what is wrong; see `killed_writes.kill_at_each_step`."""
        return await asyncio.to_thread(self._run, kill_at_each_step, name)

    async def load_damaged(self, name: str) -> str:
        """Return 'correct' or what is wrong; see `damage.load_damaged`."""
        return await asyncio.to_thread(self._run, load_damaged, name)

    def _run(self, function: Callable[..., str], *arguments: Any) -> str:
        try:
            process = subprocess.run(  # noqa: S603 - the script above
                [sys.executable, '-c', _SCRIPT],
                input=b''.join(map(pickle.dumps, (sys.path, function, self._suite, arguments))),
                capture_output=True,
                timeout=TIMEOUT,
                check=False,
            )
        except subprocess.TimeoutExpired:
            return f'no result after {TIMEOUT:g} s'
        if process.returncode == -signal.SIGKILL:
            return 'killed'
        result = process.stdout.decode().rpartition('\n')[2]
        if process.returncode:
            _skip(process.stderr.decode(errors='replace').strip().rpartition('\n')[2])
        if result == 'empty':
            pytest.skip('this storage has no files, or its data is not visible to other processes')
        return result


def _skip(reason: object) -> NoReturn:
    pytest.skip(
        'the suite cannot be used in another process. Define its class in a module, and give it '
        f'only attributes that can be pickled ({reason!s:.200})'
    )


def _load(suite: Any, name: str) -> str:
    async def load() -> str:
        storage = await result_of(suite.open(name))
        return 'empty' if await result_of(storage.load()) is None else 'loaded'

    return _describe(load())


def _write(suite: Any, name: str, first_index: int, entry: Entry) -> str:
    async def write() -> str:
        storage = await result_of(suite.open(name))
        if await result_of(storage.load()) is None:
            return 'empty'
        await result_of(storage.write(Write(1, None, first_index, [entry])))
        os.kill(os.getpid(), signal.SIGKILL)
        return 'kill had no effect'

    return _describe(write())


def _describe(call: Coroutine[Any, Any, str]) -> str:
    """Run the call; return its result, 'locked' for `StorageLocked`, or another error as text."""
    try:
        return asyncio.run(call)
    except StorageLocked:
        return 'locked'
    except Exception as error:  # noqa: BLE001 - becomes a part of the message of the test
        return f'{error!r:.200}'
