"""Limits and checks of settings, which a node's routes share with clients and the command line."""

import re
from collections.abc import Sequence
from typing import Any

from consensual.raft.errors import InvalidParameters

ATTACH_LIMIT = 86_400.0
"""Maximum timeout, in seconds, of requests that process the whole state, such as adding a node."""

MAX_LAG = 1000
"""A member has caught up if it is at most this many log entries behind."""

CLOSE_DELAY = 0.25
"""Seconds that `drain` keeps waiting after all requests have finished.

A request that is already on its way is rejected with 503 in this time. If `stop` closed its
connection at once, the client would not know whether the request was done.
"""

PEER_PATH = 'raft'
"""The path for the connections of other nodes, below the URL of a node."""

TIMEOUT_LIMIT = 60.0
"""Maximum timeout of a request, in seconds."""

SEND_TIMEOUT = 30.0
"""Seconds after which a client that does not read a long response is disconnected."""


def host_and_port(name: str, text: str, example: str = '0.0.0.0:8000') -> tuple[str, int]:
    """Return the host and port in `text`, the value of the setting `name`.

    Raises `InvalidParameters`.
    """
    # The host may be empty, for all addresses; an IPv6 address must be in brackets.
    match = re.fullmatch(r'(\[[^\]]+\]|[^\[\]:]*):(\d{1,5})', str(text))
    if match is None or int(match[2]) > 65535:
        raise InvalidParameters(f'{name} must be HOST:PORT, such as {example}, not {text!r}')
    return match[1].strip('[]'), int(match[2])


Tokens = str | Sequence[str] | None
"""A token, or a pair of tokens during a rotation: a node uses the first, and accepts both."""


def list_tokens(tokens: Tokens, kind: str) -> list[str]:
    """Return the tokens as a list. Raises `InvalidParameters` if a header cannot contain one.

    kind: 'client', 'operator' or 'peer', for the error message.
    """
    if tokens is None:
        return []
    listed: list[Any] = [*tokens] if isinstance(tokens, list | tuple) else [tokens]
    if not 1 <= len(listed) <= 2:
        raise InvalidParameters(
            f'invalid {kind} tokens: got {len(listed)}, but expected one, or two during a rotation'
        )
    for token in listed:
        check_token(token, kind)
        if token != token.strip():
            raise InvalidParameters(f'invalid {kind} token: it begins or ends with a space')
    return listed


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
