"""The errors that only clients raise, and how they report the errors of nodes.

See `consensual.raft.errors` for all other errors.

A node knows only one attempt of a call, so its error message states that attempt's timeout and
outcome. The patterns below match those phrases in every release, so that the client can correct
them.
"""

import re

from consensual.raft.errors import CallerError, ClusterError, ConsensualError, OutcomeUnknown

_TIMEOUT = re.compile(
    r"((?:^|^'[^']*' |\(the call )timed out after"
    r'|no (?:leader was found|leader confirmed|node responded) within) [\d.e+-]+ s'
)

_NOT_APPLIED = re.compile(
    r"^('[^']*'|the call|this copy of the command) was not (applied|done)(:|, because) "
    r'|^nothing was done: |: nothing was done(?=;)'
    r'|; the command was not applied, retry later$|; an earlier copy may have been applied\..*'
)


class ClientClosed(CallerError, RuntimeError):
    """The client is not open, or was closed. Use it inside `async with`, or `with`."""

    __module__ = 'consensual.http.client'


class ResultTooLarge(ConsensualError):
    """The call succeeded, but its result exceeds the 16 MiB limit for responses to clients.

    If the call was a command, it has been applied. Request less data.
    """

    __module__ = 'consensual.http.client'


def with_timeout_of_call(error: ConsensualError, timeout: float) -> ConsensualError:
    """Return a timed-out call's last error, reworded to state the timeout of the whole call."""
    if not isinstance(error, ClusterError | OutcomeUnknown):
        return error
    text, count = _TIMEOUT.subn(rf'\1 {timeout:g} s', str(error), count=1)
    return type(error)(text if count else f'{text} (the call timed out after {timeout:g} s)')


def reason_of(error: ConsensualError) -> str:
    """Return why an attempt has failed, without the claim that the command was not applied."""
    return _NOT_APPLIED.sub('', str(error))
