"""Checks the arguments that are numbers of seconds, and has the default timeouts."""

from datetime import datetime, timedelta
from math import inf

from consensual.raft.errors import InvalidParameters
from consensual.raft.interfaces import current_handler

CHANGE_TIMEOUT = 30.0
"""Default timeout of calls that attach or detach nodes, in seconds."""

VERIFICATION_TIMEOUT = 300.0
"""Default timeout for the comparison of the states of all members, in seconds.

A state with a million objects can take a minute. The wait for a silent member ends much earlier.
"""

_TIMES = timedelta, datetime


def check_timeout(timeout: float, name: str = 'timeout') -> float:
    """Return the timeout, in seconds, if it is finite and above 0.

    Raises `InvalidParameters` otherwise.
    """
    try:
        if 0 < timeout < inf:
            return timeout
    except TypeError:  # for example, a string from an environment variable
        if isinstance(timeout, timedelta):
            raise InvalidParameters(ask_for_seconds(name, timeout)) from None
    raise InvalidParameters(f'invalid {name} {timeout!r}: pass a finite number above 0, in seconds')


def refuse_timedelta(name: str, seconds: object) -> None:
    """Raise `TypeError` for a `timedelta` or `datetime`, before an operator raises an obscure one.

    Inside a command, this does nothing: its error is stored, and must be that of earlier releases.
    """
    if isinstance(seconds, _TIMES) and not hasattr(seconds, '__float__'):
        call = current_handler.get()
        if call is None or not call.is_active:
            raise TypeError(ask_for_seconds(name, seconds))


def ask_for_seconds(name: str, value: timedelta | datetime) -> str:
    """Return the message for a `timedelta` or a `datetime` where a number is required."""
    if isinstance(value, timedelta):
        return f'invalid {name} {value!r}: pass seconds, with .total_seconds()'
    # Subtracting two datetimes of one zone would miss a change to or from daylight saving time.
    return f'invalid {name} {value}: pass seconds from now, with when.timestamp() - time.time()'
