"""What happens in a child if the host forks. All fork hooks of the library are registered here.

The child closes the sockets of its parent's nodes and clients. Otherwise it would keep them open
after the parent has exited, and other nodes would notice the exit only by a timeout.

Both processes share each socket, and also the `epoll` object of the event loop. So the child must
not shut a connection down, nor use the event loop or its transports. It only releases its own
descriptors, before `os.fork` returns.
"""

import os
import signal
import sys
from collections.abc import Callable
from contextlib import suppress
from socket import socket
from weakref import WeakSet

_sockets: WeakSet[socket] = WeakSet()


def at_fork(**hooks: Callable[[], object]) -> None:
    """Call `os.register_at_fork`, where the system can fork."""
    if hasattr(os, 'register_at_fork'):
        os.register_at_fork(**hooks)


def never_free(item: object) -> None:
    """Give an object a reference that is never released, not even when the interpreter ends."""
    from ctypes import py_object, pythonapi  # noqa: PLC0415 - only a forked process needs it

    pythonapi.Py_IncRef(py_object(item))


def close_in_children(item: socket) -> None:
    """Close the copy of a socket in each process that will be forked from this one."""
    _sockets.add(item)


def _close_all() -> None:
    # Point the descriptors at the null device instead of closing them. Objects copied from the
    # parent still hold these numbers, and could close a new file that has reused one of them.
    numbers = [item.fileno() for item in [*_sockets]]
    if open_numbers := [number for number in numbers if number >= 0]:
        os.close(open_numbers[0])  # free one for `os.open`: the process may be at its limit
        null = os.open(os.devnull, os.O_RDWR)
        for number in open_numbers:
            if number != null:
                os.dup2(null, number, inheritable=False)
        if null not in open_numbers:
            os.close(null)
    _sockets.clear()
    if sys.version_info < (3, 12):  # later versions of asyncio do this
        # Otherwise a signal for this process would also call the handlers of the parent's loop.
        with suppress(ValueError):  # in a subinterpreter
            signal.set_wakeup_fd(-1)


at_fork(after_in_child=_close_all)
