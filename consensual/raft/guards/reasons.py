"""Keeps the reason for an error beside its message, so that no code has to parse the message.

A node knows only one attempt of a call, and its message states that attempt's timeout and outcome:

    'add' was not applied: no leader was found within 4.5 s; check that …

A client may have made other attempts. So it builds its own message from the reason alone:

    no leader was found; check that …
"""

from typing import TypeVar

Error = TypeVar('Error', bound=BaseException)

_ATTRIBUTE = '_consensual_reason'


def with_reason(error: Error, reason: str) -> Error:
    """Attach a reason to an error, and return the error."""
    setattr(error, _ATTRIBUTE, reason)
    return error


def with_outcome(kind: type[Error], outcome: str, reason: str) -> Error:
    """Return an error that states an outcome, such as "'add' was not applied", and a reason."""
    return with_reason(kind(f'{outcome}: {reason}'), reason)


def reason_of(error: BaseException) -> str:
    """Return the reason that is attached to an error; '' if it has none."""
    reason: str = getattr(error, _ATTRIBUTE, '')
    return reason
