"""Runs a job in a forked process, which has a copy of this process's memory.

`os.fork` takes about 30 ms with a million objects: the kernel copies only the page tables. A page
of memory is copied when one of the two processes writes to it.

Other threads of this process may hold locks at that moment. The child does not have these threads,
so the locks would never be released. Forking is safe nevertheless, for these reasons:

- The child has the GIL, and runs only Python code, `msgspec`, `zlib` and `hashlib`, which need no
  other lock. The C library and Python renew the locks of `malloc`, `logging` and the import system.
  The job must import nothing: a module that another thread was importing would never be complete.
- The child never uses the event loop, the storage or a socket, and ends by `os._exit`, which runs
  no code of the program. It keeps inherited files open, because threads that a library starts again
  in the child may use them (grpcio does that). So that it does not keep them open for longer than
  the parent, it is killed when the parent ends.
- Code of the program can still run, such as `__post_init__` or `__eq__`; its output and logging are
  discarded. Libraries can also have functions for `os.register_at_fork`. If such code hangs, the
  child ends after `SILENCE` seconds, and `state_copies` makes the next copy without a fork.
"""

import gc
import logging
import os
import signal
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from threading import Lock
from typing import NoReturn, Optional
from warnings import catch_warnings, simplefilter

from consensual.raft.driver.processors import describe_error
from consensual.raft.errors import ConsensualError, SnapshotFailed

IS_SUPPORTED = sys.platform == 'linux'
"""Elsewhere, `os.fork` is missing, or libraries of the system do not work after it (macOS)."""

SILENCE = 300
"""Seconds that the child may take for one line of the state. After that, `SIGALRM` ends it."""

END_WITH_PARENT = 1
"""`PR_SET_PDEATHSIG` of Linux: sends a signal when the thread that forked this process ends."""

NICENESS = 1
"""Added to the child's nice value, so that the node has priority, but only a little. With 5, the
child gets a third of a normal share of a busy CPU. Then `verify` times out, and the node needs
twice its memory for minutes."""

PIECE = 1 << 18
"""Bytes that are read at once."""

Job = Callable[[Iterator[bytes]], Iterable[bytes]]
"""Takes a state as lines of JSON (see `snapshot_codec`); yields a snapshot or digest in pieces."""


class ProcessEnded(SnapshotFailed):
    """The child ended before its job was complete."""


class ForkedJob:
    """A job in a forked process. Create it in the thread that can change the state.

    job, lines: the child calls `job(lines)`, and sends what that yields.

    Raises `OSError` if the system refuses another process.
    """

    def __init__(self, job: Job, lines: Iterator[bytes]) -> None:
        # A slow import, so it comes late. It must precede the fork: the child's storage needs it.
        from ctypes import CDLL  # noqa: PLC0415

        set_process_option, parent = CDLL(None).prctl, os.getpid()

        def end_with_parent() -> None:
            set_process_option(END_WITH_PARENT, signal.SIGKILL)
            if os.getppid() != parent:  # the parent ended before the option was set
                os._exit(1)

        files: list[int] = []
        try:
            files += os.pipe()
            files += os.pipe()
            with catch_warnings():
                simplefilter('ignore', DeprecationWarning)  # about other threads, see above
                self._child = os.fork()
        except OSError:
            for file in files:
                os.close(file)
            raise
        self._output, output, self._status, status = files
        if not self._child:
            _run(end_with_parent, job, lines, output, status)
        os.close(output)
        os.close(status)
        self._lock = Lock()
        self._is_running = True
        # Keep the lines until the child ends. Freeing the state behind them would write to each of
        # its objects, so that the kernel would have to copy nearly all pages.
        self._lines: Optional[Iterator[bytes]] = lines

    def __repr__(self) -> str:
        return f'ForkedJob({self._child})'

    def pieces(self) -> Iterator[bytes]:
        """Yield the result in pieces. Read this once, in another thread, to the end.

        Raises `SnapshotFailed` if the job raised an error, and `ProcessEnded`.
        """
        try:
            while piece := os.read(self._output, PIECE):
                yield piece
            error = os.read(self._status, PIECE).decode()
        finally:
            with self._lock:
                self._is_running = False
                with suppress(ChildProcessError):  # the program ignores or awaits all its children
                    os.waitpid(self._child, 0)
            os.close(self._output)
            os.close(self._status)
            self._lines = None
        if not error:
            raise ProcessEnded(
                'the process that copied the state has ended early, perhaps for lack of memory. '
                'The next copy will be made without such a process: try again'
            )
        if error != COMPLETE:
            raise SnapshotFailed(error)

    def end(self) -> None:
        """End the process if it is still running, so that `pieces` ends."""
        with self._lock:
            if self._is_running:
                with suppress(ProcessLookupError):
                    os.kill(self._child, signal.SIGKILL)


COMPLETE = '+'
"""What the child writes to the status pipe after a success. After an error, it writes its text."""


def _run(
    prepare: Callable[[], None], job: Job, lines: Iterator[bytes], output: int, status: int
) -> NoReturn:
    """Do the job in the child. This must never return, or the child would run the parent's code."""
    try:
        prepare()
        gc.disable()  # it would change all objects, so that their memory would be copied
        for number in signal.SIGALRM, signal.SIGINT, signal.SIGTERM:
            signal.signal(number, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGALRM])
        _end_output()
        os.nice(NICENESS)
        _prefer_as_victim()
        text = COMPLETE
        try:
            for piece in job(_watch(lines)):
                _write(output, piece)
        except Exception as error:  # noqa: BLE001 - raised to the caller, in the parent
            text = str(error) if isinstance(error, ConsensualError) else describe_error(error)
        _write(status, text.encode(errors='replace')[:4096])  # fits into the pipe at once
    finally:
        os._exit(0)


def _watch(lines: Iterator[bytes]) -> Iterator[bytes]:
    """Yield the lines. If one takes too long, the system ends the process."""
    signal.alarm(SILENCE)
    for line in lines:
        signal.alarm(SILENCE)
        yield line


def _end_output() -> None:
    """Discard all logging and printing: another thread may have held the lock of a stream."""
    logging.disable()
    sys.stdout = sys.stderr = Path(os.devnull).open('w', encoding='utf-8')  # noqa: SIM115 - kept


def _prefer_as_victim() -> None:
    """If memory runs out, let the kernel end this process, and not the node."""
    with suppress(OSError), Path('/proc/self/oom_score_adj').open('w', encoding='ascii') as file:
        file.write('1000')


def _write(file: int, data: bytes) -> None:
    view = memoryview(data)
    while view:
        view = view[os.write(file, view) :]
