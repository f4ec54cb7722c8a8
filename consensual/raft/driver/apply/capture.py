"""Captures the state of a node at one entry of its log, without a long pause of the event loop.

A state is read as lines of JSON (`snapshot_codec`). Reading starts on the event loop, between two
commands. After `SLICE_TIME`, the event loop continues in slices: heartbeats and replication go on
in between, but no command is applied. This *pause* is only for reading the live state. Joining the
lines, checksums and digests are left to a thread, and so is encoding a frozen copy of what
`snapshot` returned. With `may_fork`, a forked process continues instead, and there is no pause.
"""

import logging
from asyncio import FIRST_COMPLETED, AbstractEventLoop, Future, get_running_loop, wait, wrap_future
from collections.abc import Callable, Generator, Iterable, Iterator
from itertools import chain

from consensual._host.forked_job import (
    IS_SUPPORTED,
    Capture,
    ForkedJob,
    Job,
    ProcessEnded,
    collect,
)
from consensual._host.logs import describe_error
from consensual._host.scheduling import SLICE_TIME, run_in_slices
from consensual._host.threads import own_threads
from consensual.raft.driver.apply.machine import GuardedMachine
from consensual.raft.driver.apply.snapshot_codec import without_steps
from consensual.raft.errors import SnapshotFailed

__all__ = ['Capture', 'StateCaptures']

MAX_FORKED = 2
"""Maximum number of forked processes at a time: each needs a CPU core and memory."""

LONG_PAUSE = 1.0
"""Seconds of a pause from which the node warns, once."""


class StateCaptures:
    """The captures in progress of one state machine.

    on_resume: called when commands can be applied again.
    may_fork: whether the system and the application allow forked processes.
    is_state_large: the latest capture took longer than `SLICE_TIME`.
    is_pausing: no command can be applied, because the state is being read in slices.
    snapshot_failure: see `NodeStatus`. Set by the `Snapshotter`.
    """

    def __init__(self, machine: GuardedMachine, on_resume: Callable[[], None]) -> None:
        self._machine = machine
        self._on_resume = on_resume
        self._logger = logging.getLogger('consensual')
        self.may_fork = False
        self.is_state_large = False
        self.snapshot_failure: str | None = None
        self._has_fork_failed = False  # so the next capture is made in slices
        self._forked: dict[Future[Capture], ForkedJob] = {}
        self._in_slices: set[Future[list[bytes]]] = set()
        self.is_pausing = False
        self._paused_at = 0.0  # when the current pause started, in the time of the event loop
        self._paused_before = 0.0  # seconds, without the current pause
        self._has_warned = False

    def configure(self, logger: logging.Logger, *, may_fork: bool) -> None:
        """Set the options of the node; see `Node.from_url`."""
        self._logger = logger
        self.may_fork = may_fork and IS_SUPPORTED

    def paused_time(self) -> float:
        """Return the total seconds for which captures have kept commands from being applied."""
        if not self.is_pausing:
            return self._paused_before
        return self._paused_before + get_running_loop().time() - self._paused_at

    @property
    def has_forked(self) -> bool:
        """Whether a forked process is capturing the state."""
        return bool(self._forked)

    @property
    def _can_fork(self) -> bool:
        return self.may_fork and not self._has_fork_failed

    async def until_free(self) -> None:
        """Wait until the node may have another forked process."""
        while len(self._forked) >= MAX_FORKED:
            await wait(self._forked, return_when=FIRST_COMPLETED)

    def start(
        self,
        job: Job,
        before: Iterable[bytes] = (),
        after: Iterable[bytes] = (),
        *,
        only_small: bool = False,
    ) -> 'Future[Capture]':
        """Start a capture, and return a future of `job`'s output. Call it between commands.

        before, after: lines around those of the state. No command is applied until all lines of
            `before` are read.
        only_small: raise `SnapshotFailed` if reading the state takes longer than `SLICE_TIME`.

        Raises `SnapshotUnsupported` and `SnapshotFailed`. The future can raise the latter, too.
        """
        loop = get_running_loop()
        if not self.is_pausing:
            self._paused_at = loop.time()
        try:
            return self._start(loop, job, before, after, only_small=only_small)
        finally:
            if not self.is_pausing:  # `snapshot` alone may have taken long
                self._paused_before += loop.time() - self._paused_at

    def _start(
        self,
        loop: AbstractEventLoop,
        job: Job,
        before: Iterable[bytes],
        after: Iterable[bytes],
        *,
        only_small: bool,
    ) -> 'Future[Capture]':
        current, copied, has_long_lines = self._machine.read_state(can_fork=self._can_fork)
        current, copied = chain(before, current), chain(copied, after)
        end = loop.time() + SLICE_TIME
        lines: list[bytes] = []
        for line in () if has_long_lines else chain(current, copied):
            lines.append(line)
            if has_long_lines := loop.time() > end:
                break
        if has_long_lines:
            if only_small:
                raise SnapshotFailed('its state is large, so this comparison skips it')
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
    ) -> 'Future[Capture]':
        """Read the rest of a large state. See `GuardedMachine.read_state` for the two iterators."""
        self.is_state_large = True
        if self._can_fork:
            try:
                forked = ForkedJob(job, without_steps(chain(lines, current, copied)))
            except Exception as error:  # noqa: BLE001 - an audit hook can raise anything
                self._warn_once(
                    'the process cannot fork, so commands wait while a large state is captured: '
                    f'{describe_error(error)}'
                )
            else:
                reading = wrap_future(forked.result, loop=loop)
                self._forked[reading] = forked
                reading.add_done_callback(self._end_fork)
                return reading
        self._has_fork_failed = False
        rest = run_in_slices(loop, _read_all(current))
        self._in_slices.add(rest)
        self.is_pausing = self.is_pausing or not rest.done()
        rest.add_done_callback(self._end_slices)

        async def finish() -> Capture:
            lines.extend(await rest)
            return await loop.run_in_executor(own_threads, _run, job, chain(lines, copied))

        return loop.create_task(finish())

    def _end_fork(self, reading: 'Future[Capture]') -> None:
        forked = self._forked.pop(reading, None)  # None if the node has stopped
        if reading.cancelled():
            if forked is not None:
                forked.end()
        elif isinstance(reading.exception(), ProcessEnded) and forked is not None:
            self._has_fork_failed = True

    def _end_slices(self, reading: 'Future[list[bytes]]') -> None:
        self._in_slices.discard(reading)
        if not self._in_slices and self.is_pausing:
            seconds = self._end_pause(reading.get_loop())
            if seconds >= LONG_PAUSE and not self.may_fork:
                self._warn_once(
                    f'commands waited for {seconds:.1f} s while the state was captured. On Linux, '
                    'may_fork=True lets them go on, but forks this process: the child destroys the '
                    'threading.local values of other threads, which can corrupt their files and '
                    'databases, keeps all open files and sockets open, and needs as much memory '
                    'again'
                )
            self._on_resume()

    def _end_pause(self, loop: AbstractEventLoop) -> float:
        """Return the seconds that the pause took."""
        seconds = loop.time() - self._paused_at
        self._paused_before += seconds
        self.is_pausing = False
        return seconds

    def _warn_once(self, text: str) -> None:
        if not self._has_warned:
            self._has_warned = True
            self._logger.warning('%s', text)

    def state_changes(self) -> None:
        """Fail the captures that are read in slices, because the state is erased or replaced.

        A forked process goes on, because it still has the old state.
        """
        readings, self._in_slices = self._in_slices, set()
        for reading in readings:
            loop = reading.get_loop()
            if self.is_pausing:
                self._end_pause(loop)
            if not reading.done() and not loop.is_closed():
                reading.set_exception(SnapshotFailed('the state was replaced meanwhile: try again'))

    def stop(self) -> None:
        """End all captures, because the node stops."""
        self.state_changes()
        for forked in self._forked.values():
            forked.end()
        self._forked.clear()


def _run(job: Job, lines: Iterator[bytes]) -> Capture:
    return collect(job(without_steps(lines)))


def _read_all(lines: Iterable[bytes]) -> Generator[None, None, list[bytes]]:
    result = []
    for line in lines:
        result.append(line)
        yield
    return result
