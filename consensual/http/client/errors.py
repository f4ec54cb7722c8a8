"""The errors that only clients raise. See `consensual.raft.errors` for all others."""

from consensual.raft.errors import CallerError, ConsensualError


class ClientClosed(CallerError, RuntimeError):
    """The client is not open, or was closed. Use it inside `async with`, or `with`."""

    __module__ = 'consensual.http.client'


class ResultTooLarge(ConsensualError):
    """The call has succeeded, but its result exceeds the 16 MiB that a node sends to a client.

    A command was applied. Request less data.
    """

    __module__ = 'consensual.http.client'
