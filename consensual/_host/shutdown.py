"""Handles the signals that ask a program to shut down, while that program is waiting for them."""

import os
import signal
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import Future, InvalidStateError
from contextlib import ExitStack, contextmanager, suppress
from threading import current_thread, main_thread

if sys.platform == 'win32':
    # Ctrl-Break is the only signal that another process can send to a single process group.
    SHUTDOWN_SIGNALS = signal.SIGINT, signal.SIGBREAK
else:
    SHUTDOWN_SIGNALS = signal.SIGINT, signal.SIGTERM

ECHO_TIME = 0.1
"""Seconds for which `serve_forever` still handles the signals after the first one.

A launcher such as `uv run` forwards a signal that its whole group has got, so it can arrive twice.
"""

_requests: dict[Future[None], int] = {}
"""Each with the id of its process. Several nodes can wait at once, and can stop in any order."""

_installed = ExitStack()


def handle_shutdown(handler: Callable[[int, object], None]) -> Callable[[], None]:
    """Set the handler of `SHUTDOWN_SIGNALS`. Return a function that restores the earlier ones.

    Unlike those of `loop.add_signal_handler`, it also runs on Windows and while a loop is blocked.
    """
    earlier = {number: signal.signal(number, handler) for number in SHUTDOWN_SIGNALS}

    def restore() -> None:
        for number, previous in earlier.items():
            if signal.getsignal(number) is handler:  # otherwise the host has set a new one
                signal.signal(number, signal.SIG_DFL if previous is None else previous)

    return restore


@contextmanager
def shutdown_request() -> Iterator[Future[None]]:
    """Yield a future that the first of `SHUTDOWN_SIGNALS` completes."""
    if current_thread() is not main_thread():
        raise RuntimeError(
            'serve_forever() works only in the main thread, because it handles signals: in another '
            'thread, wait for an event of your own, and then call stop()'
        )
    request: Future[None] = Future()
    request.set_running_or_notify_cancel()  # so that a cancelled waiter leaves it as it is
    _requests[request] = os.getpid()
    try:
        if _find_own_requests() == [request]:
            _installed.callback(handle_shutdown(_complete_requests))
        yield request
    finally:
        if _find_own_requests() == [request]:
            _installed.close()
        del _requests[request]


def _find_own_requests() -> list[Future[None]]:
    return [request for request, process in _requests.items() if process == os.getpid()]


def _complete_requests(number: int, _frame: object) -> None:
    requests = _find_own_requests()
    if not requests:  # as in a forked child, which has inherited the handler, but not the nodes
        _installed.close()
        signal.raise_signal(number)
    for request in requests:
        with suppress(InvalidStateError):  # a second signal
            request.set_result(None)
