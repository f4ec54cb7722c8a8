"""Copies the state of a node at one entry of its log, without a long pause of the event loop.

A state is read as lines of JSON (`snapshot_codec`). Reading begins on the event loop, between two
commands. After `SLICE_TIME`, a forked process continues, with the memory of that moment. Without a
fork, the event loop continues in slices: heartbeats are sent in between, but commands wait.
Slices are not needed for a copy that the state machine's `snapshot` has made. Without a fork, a
thread reads that copy. Then commands go on, although the thread slows the event loop down.
"""

from asyncio import FIRST_COMPLETED, AbstractEventLoop, Future, get_running_loop, wait
from collections.abc import Callable, Generator, Iterable, Iterator
from io import BytesIO
from itertools import chain
from typing import NamedTuple, Optional
from zlib import crc32

from consensual.raft.core.sessions import Sessions
from consensual.raft.driver.forked_job import IS_SUPPORTED, ForkedJob, Job, ProcessEnded
from consensual.raft.driver.guarded_machine import GuardedMachine
from consensual.raft.driver.processors import Outcome
from consensual.raft.driver.slices import SLICE_TIME, run_in_slices
from consensual.raft.driver.snapshot_codec import session_lines
from consensual.raft.driver.threads import own_threads
from consensual.raft.errors import SnapshotFailed

MAX_FORKED = 2
"""Maximum number of forked processes at a time: each needs a CPU core and memory."""


class Copy(NamedTuple):
    """The output of a `Job`, such as the data of a snapshot or a digest, and its CRC-32."""

    data: bytes
    checksum: int


class StateCopies:
    """The copies that are being made of one state machine.

    on_resume: called when commands can be applied again.
    may_fork: whether the system and the program allow forked processes.
    is_state_large: the latest copy took longer than `SLICE_TIME`.
    is_pausing: no command can be applied, because the state is being read in slices.
    """

    def __init__(self, machine: GuardedMachine, on_resume: Callable[[], None]) -> None:
        self._machine = machine
        self._on_resume = on_resume
        self.may_fork = IS_SUPPORTED
        self.is_state_large = False
        self._has_fork_failed = False  # so the next copy is made in slices
        self._forked: dict[Future[Copy], ForkedJob] = {}
        self._in_slices: set[Future[list[bytes]]] = set()
        self.is_pausing = False

    @property
    def has_forked(self) -> bool:
        """Whether a forked process is copying the state."""
        return bool(self._forked)

    @property
    def _can_fork(self) -> bool:
        return self.may_fork and not self._has_fork_failed

    async def until_free(self) -> None:
        """Wait until the node may have another forked process."""
        while len(self._forked) >= MAX_FORKED:
            await wait(self._forked, return_when=FIRST_COMPLETED)

    def begin(
        self,
        job: Job,
        sessions: Optional[Sessions[Outcome]] = None,
        *,
        only_small: bool = False,
    ) -> 'Future[Copy]':
        """Begin to copy the state, and return a future of `job`'s output. Call it between commands.

        sessions: the client sessions, if their lines should precede the lines of the state.
        only_small: raise `SnapshotFailed` if reading the state takes longer than `SLICE_TIME`.

        Raises `SnapshotUnsupported` and `SnapshotFailed`. The future can raise the latter, too.
        """
        loop = get_running_loop()
        current, copied, has_long_lines = self._machine.read_state(can_fork=self._can_fork)
        if sessions is not None:
            current = chain(session_lines(sessions), current)
        end = loop.time() + SLICE_TIME
        lines: list[bytes] = []
        for line in () if has_long_lines else chain(current, copied):
            lines.append(line)
            if has_long_lines := loop.time() > end:
                break
        if has_long_lines:
            if only_small:
                raise SnapshotFailed('its state is large, so it is compared less often')
            return self._continue(loop, job, lines, current, copied)
        self.is_state_large = False
        return loop.run_in_executor(own_threads, _run, job, iter(lines))

    def _continue(
        self,
        loop: AbstractEventLoop,
        job: Job,
        lines: list[bytes],
        current: Iterator[bytes],
        copied: Iterator[bytes],
    ) -> 'Future[Copy]':
        """Read the rest of a large state. See `GuardedMachine.read_state` for the two iterators."""
        self.is_state_large = True
        if self._can_fork:
            try:
                forked = ForkedJob(job, chain(lines, current, copied))
            except OSError:  # no memory, or too many processes
                pass
            else:
                reading = loop.run_in_executor(own_threads, _collect, forked.pieces())
                self._forked[reading] = forked
                reading.add_done_callback(self._end_fork)
                return reading
        self._has_fork_failed = False
        rest = run_in_slices(loop, _read_all(current))
        self._in_slices.add(rest)
        self.is_pausing = self.is_pausing or not rest.done()
        rest.add_done_callback(self._end_slices)

        async def finish() -> Copy:
            lines.extend(await rest)
            return await loop.run_in_executor(own_threads, _run, job, chain(lines, copied))

        return loop.create_task(finish())

    def _end_fork(self, reading: 'Future[Copy]') -> None:
        forked = self._forked.pop(reading, None)  # None if the node has stopped
        if reading.cancelled():
            if forked is not None:
                forked.end()
        elif isinstance(reading.exception(), ProcessEnded) and forked is not None:
            self._has_fork_failed = True

    def _end_slices(self, reading: 'Future[list[bytes]]') -> None:
        self._in_slices.discard(reading)
        if not self._in_slices and self.is_pausing:
            self.is_pausing = False
            self._on_resume()

    def state_changes(self) -> None:
        """Fail the copies that are read in slices, because the state is erased or replaced.

        A forked process goes on, because it still has the old state.
        """
        for reading in self._in_slices:
            if not reading.done():
                reading.set_exception(SnapshotFailed('the state was replaced meanwhile: try again'))
        self.is_pausing = False

    def stop(self) -> None:
        """End all copies, because the node stops."""
        self.state_changes()
        for forked in self._forked.values():
            forked.end()
        self._forked.clear()


def _collect(pieces: Iterable[bytes]) -> Copy:
    result = BytesIO()
    for piece in pieces:
        result.write(piece)  # not `b''.join`, which would hold the GIL for long
    data = result.getvalue()
    return Copy(data, crc32(data))


def _run(job: Job, lines: Iterator[bytes]) -> Copy:
    return _collect(job(lines))


def _read_all(lines: Iterable[bytes]) -> Generator[None, None, list[bytes]]:
    result = []
    for line in lines:
        result.append(line)
        yield
    return result
