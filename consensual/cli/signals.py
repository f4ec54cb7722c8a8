"""The signals that ask a command to shut down, on each operating system."""

import asyncio
import signal
import sys
from collections.abc import Callable

if sys.platform == 'win32':

    def on_shutdown_signal(callback: Callable[[signal.Signals], None]) -> None:
        """Call `callback` on the running loop for the first Ctrl-C or Ctrl-Break.

        A second one ends the process at once. Ctrl-Break is the only one that another process can
        send to a single process group. The event loops of Windows have no `add_signal_handler`, so
        the handlers are set directly, until the current task ends.
        """
        loop = asyncio.get_running_loop()
        numbers = (signal.SIGINT, signal.SIGBREAK)

        def handle(received: int, _frame: object) -> None:
            for number in numbers:
                signal.signal(number, signal.SIG_DFL)
            loop.call_soon_threadsafe(callback, signal.Signals(received))

        def restore(_task: object) -> None:
            for number, handler in previous.items():
                signal.signal(number, handler)

        previous = {number: signal.signal(number, handle) for number in numbers}
        if (task := asyncio.current_task()) is not None:
            task.add_done_callback(restore)

else:

    def on_shutdown_signal(callback: Callable[[signal.Signals], None]) -> None:
        """Call `callback` on the running loop for the first SIGTERM or SIGINT.

        A second one ends the process at once.
        """
        loop = asyncio.get_running_loop()
        numbers = (signal.SIGTERM, signal.SIGINT)

        def handle(received: signal.Signals) -> None:
            for number in numbers:
                loop.remove_signal_handler(number)
            callback(received)

        for number in numbers:
            loop.add_signal_handler(number, handle, number)
