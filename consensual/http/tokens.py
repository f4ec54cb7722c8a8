"""Check tokens before they are sent in a header."""

from consensual.raft.errors import InvalidParameters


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
