"""`Program`: a program that runs in a process of its own."""

import asyncio
import os
import signal
import time
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import ClassVar, Self
from weakref import WeakSet

TIMEOUT = 60
"""The default timeout of `killed_at_the_end`, in seconds."""


class Program:
    """A program that can be killed and started again.

    command: the program and its arguments.
    folder: its working directory; by default that of the tests.
    environment: additional environment variables.
    log: the lines that its processes have printed.
    printed_at: the time of the last of them.
    """

    instances: ClassVar[WeakSet['Program']] = WeakSet()
    """All programs, for the report on a failed test; see `tests.support.failures`."""

    def __init__(
        self,
        command: Sequence[object],
        *,
        folder: Path | None = None,
        environment: Mapping[str, str] | None = None,
    ) -> None:
        self.command = command
        self.environment = environment or {}
        self.log: list[str] = []
        self.printed_at = 0.0
        self._working_directory = folder
        self._process: asyncio.subprocess.Process | None = None
        self._reading: asyncio.Task[None] | None = None
        self._first_line = 0  # of the current process, in `log`
        self._is_open = False  # whether its output can continue
        self._changed = asyncio.Condition()  # a line was printed, or the output has ended
        self.instances.add(self)

    def __repr__(self) -> str:
        return f'Program({" ".join(map(str, self.command))})'

    async def start(self, *arguments: object) -> Self:
        """Start the program with further arguments."""
        self._first_line, self._is_open = len(self.log), True
        self._process = await asyncio.create_subprocess_exec(
            *map(str, [*self.command, *arguments]),
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
            cwd=self._working_directory,
            env={**os.environ, **self.environment},
            start_new_session=True,  # so `kill_if_running` finds its child processes
        )
        self._reading = asyncio.create_task(self._read(self._process))
        return self

    async def _read(self, process: asyncio.subprocess.Process) -> None:
        assert process.stdout is not None
        async for line in process.stdout:
            self.log.append(line.decode())
            self.printed_at = time.time()
            await self._notify()
        self._is_open = False
        await self._notify()

    async def _notify(self) -> None:
        async with self._changed:
            self._changed.notify_all()

    async def has_printed(self, text: str) -> bool:
        """Wait until the current process prints this text. Return False if it ends first."""

        def is_found() -> bool:
            return any(text in line for line in self.log[self._first_line :])

        async with self._changed:
            await self._changed.wait_for(lambda: is_found() or not self._is_open)
            return is_found()

    def signal(self, number: signal.Signals) -> None:
        """Send a signal to the process."""
        assert self._process is not None
        self._process.send_signal(number)

    @property
    def pid(self) -> int:
        """The id of the process, which must have been started."""
        assert self._process is not None
        return self._process.pid

    @property
    def is_running(self) -> bool:
        """Whether the process exists and has not ended."""
        return self._process is not None and self._process.returncode is None

    async def ended(self) -> int:
        """Wait until the process has ended; return its exit status."""
        assert self._process is not None
        assert self._reading is not None
        status = await self._process.wait()
        await self._reading
        self._process = None
        return status

    async def kill(self) -> None:
        """Kill the process by SIGKILL, or by TerminateProcess on Windows."""
        assert self._process is not None
        self._process.kill()
        await self.ended()

    async def terminate(self) -> int:
        """Stop the process by SIGTERM; return its exit status."""
        self.signal(signal.SIGTERM)
        return await self.ended()

    async def kill_if_running(self) -> None:
        """Kill the process and its child processes, unless it has ended."""
        if self._process is not None:
            with suppress(ProcessLookupError):
                if hasattr(os, 'killpg'):
                    os.killpg(self._process.pid, signal.SIGKILL)
                else:
                    self._process.kill()
            await self.ended()


@asynccontextmanager
async def killed_at_the_end(
    *programs: Program, timeout: float | None = TIMEOUT
) -> AsyncIterator[None]:
    """Kill these programs at the end of the block, or after a timeout in seconds.

    timeout: None if the test has its own.
    """
    try:
        async with asyncio.timeout(timeout):
            yield
    except BaseException:
        for program in programs:
            print(program, *program.log[-30:], sep='\n  ')  # noqa: T201 - shown when it fails
        raise
    finally:
        await asyncio.gather(*(program.kill_if_running() for program in programs))
