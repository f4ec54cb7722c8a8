"""Limits, and the check of tokens, that a node's routes share with clients and the command line."""

from consensual.raft.errors import InvalidParameters

ATTACH_LIMIT = 86_400.0
"""Longest timeout, in seconds, of requests that process the whole state, such as adding a node."""

MAX_LAG = 1000
"""A member has caught up if it is at most this many log entries behind."""

CLOSE_DELAY = 0.25
"""Seconds that `drain` still waits after all requests are finished.

A request that is already on its way is rejected with 503 in this time. If `stop` closed its
connection at once, the client would not know whether the request was done.
"""

PEER_PATH = 'raft'
"""The path for the connections of other nodes, below the URL of a node."""

TIMEOUT_LIMIT = 60.0
"""Longest timeout of a request, in seconds."""

SEND_TIMEOUT = 30.0
"""Seconds after which a client that does not read a long response is disconnected."""


def check_token(token: str, kind: str) -> None:
    """Raise `InvalidParameters` if the token is not valid in a header. The error omits the token.

    kind: 'client', 'operator' or 'peer', for the error message.
    """
    if not isinstance(token, str) or not token.isascii() or not token.strip():
        raise InvalidParameters(f'invalid {kind} token: it must be printable ASCII text, not blank')
    if token.endswith(('\n', '\r')):  # common if the token was read from a file
        raise InvalidParameters(
            f'invalid {kind} token: it ends with a line end. Remove that with token.strip()'
        )
    if not token.isprintable():
        raise InvalidParameters(f'invalid {kind} token: it must be printable ASCII text')
