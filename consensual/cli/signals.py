"""The signals that ask a command to shut down, on each operating system."""

import asyncio
import atexit
import os
import signal
import sys
from collections.abc import Callable
from time import monotonic

if sys.platform == 'win32':
    # Ctrl-Break is the only one that another process can send to a single process group.
    SHUTDOWN_SIGNALS = signal.SIGINT, signal.SIGBREAK
else:
    SHUTDOWN_SIGNALS = signal.SIGINT, signal.SIGTERM

FORWARDING_TIME = 1.0
"""Seconds after the first signal in which a Ctrl-C counts as a launcher's copy of it."""


def on_shutdown_signal(callback: Callable[[signal.Signals], None]) -> None:
    """Call `callback` on the running loop for the first SIGTERM, Ctrl-C or Ctrl-Break.

    One request can arrive twice: systemd and terminals signal all processes of a group, and a
    launcher such as `uv run` forwards its own signal. So a further SIGTERM is ignored until the
    process ends. A further Ctrl-C or Ctrl-Break ends it at once, but only after `FORWARDING_TIME`.

    If the current task ends without a signal, the previous handlers are restored.
    """
    loop = asyncio.get_running_loop()
    requested_at: float | None = None

    def handle(number: int, _frame: object) -> None:
        nonlocal requested_at
        now = monotonic()
        if requested_at is None:
            requested_at = now
            atexit.register(_ignore_signals)
            loop.call_soon_threadsafe(callback, signal.Signals(number))
        elif number != signal.SIGTERM and now > requested_at + FORWARDING_TIME:
            os._exit(128 + number)  # the status that a shell reports for a signal

    def restore(_task: object) -> None:
        if requested_at is None:
            for number, handler in previous.items():
                signal.signal(number, handler)

    # Not `loop.add_signal_handler`: those handlers end with the loop, and wait while it hangs.
    previous = {number: signal.signal(number, handle) for number in SHUTDOWN_SIGNALS}
    if (task := asyncio.current_task()) is not None:
        task.add_done_callback(restore)


def _ignore_signals() -> None:
    """Protect the exit status: Python removes its handlers before it frees the objects."""
    for number in SHUTDOWN_SIGNALS:
        signal.signal(number, signal.SIG_IGN)
