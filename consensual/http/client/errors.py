"""The errors that only clients raise. See `consensual.raft.errors` for all other errors."""

from consensual.raft.errors import CallerError, ConsensualError


class ClientClosed(CallerError, RuntimeError):
    """The client is not open, or was closed. Use it inside `async with`, or `with`."""

    __module__ = 'consensual.http.client'


class ResultTooLarge(ConsensualError):
    """The call succeeded, but its result exceeds the 16 MiB limit for responses to clients.

    If the call was a command, it has been applied. Request less data.
    """

    __module__ = 'consensual.http.client'
