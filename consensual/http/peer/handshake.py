"""The peer handshake: two nodes prove to each other that they know the peer token.

The token itself is never sent. A is the URL of the node that connects, B that of the node that
accepts the connection. Each of them makes a random text for this handshake only (a nonce): A makes
a, and B makes b, which is also called the challenge.

    A to B   GET B/raft            Consensual-Node: A, Consensual-Nonce: a
    B to A   401                   Consensual-Node: B, Consensual-Nonce: b
    A to B   GET B/raft, upgrade   the headers of the first request, Consensual-Challenge: b,
                                   Consensual-Proof: proof('connect')
    B to A   101                   Consensual-Proof: proof('accept')

    proof(direction) = HMAC-SHA-256(token, VERSION, direction, A, B, a, b), in hexadecimal

- Each node computes the proof with its own configured URL, and with the URL that it has for the
  other one. An attacker whose server was attached to the cluster cannot relay the handshake: the
  proof that this server gets is invalid at every other node.
- The proof depends on the direction, so it cannot be sent back to the node that made it.
- B accepts each b only once, and only for `CHALLENGE_TIMEOUT` seconds. So a recorded handshake
  cannot be replayed.
- A proves first. B sends nothing that depends on the token before it has checked that proof.
- A checks the proof of B before it sends a message.
- During a rotation, a node has two tokens. A uses its first token. B accepts a proof of either
  token, and uses that same token for its own proof.

The messages that follow are neither encrypted nor signed. Use TLS if an attacker could read or
change them. An attacker who has seen a proof can test guesses of the token offline, so use a long
random token.
"""

import hmac
from collections.abc import Awaitable, Callable, Mapping
from functools import cached_property
from secrets import token_bytes, token_hex
from time import monotonic

from aiohttp import web
from yarl import URL

from consensual._net.access import encode_tokens, equals_secret
from consensual._net.limits import Tokens
from consensual._net.messages import access_denied
from consensual._net.rate_limited_warnings import RateLimitedWarnings
from consensual._net.upgrade import PROTOCOL, UPGRADE, Response

VERSION = 'consensual-peer-1'

NODE_HEADER = 'Consensual-Node'
"""The URL of the node that sends the request or the response."""

NONCE_HEADER, CHALLENGE_HEADER = 'Consensual-Nonce', 'Consensual-Challenge'
"""Headers for the sender's own nonce, and for the accepting node's nonce when it is sent back."""

PROOF_HEADER = 'Consensual-Proof'

CHALLENGE_TIMEOUT = 10.0
"""Seconds for which a nonce of the accepting node is valid."""

_ADVICE = (
    'give both nodes the same peer token (serve --peer-token-file, Cluster(token=), or '
    'Sender(token=) and Receiver(peer_token=))'
)
# In these messages, "this node" is the one that logs them.
OWN_IS_MISSING = f'the other node has a peer token, but this node has none: {_ADVICE}'
OTHER_IS_MISSING = f'this node has a peer token, but the other node has none: {_ADVICE}'
TOKENS_DIFFER = f'the peer tokens of the two nodes differ: {_ADVICE}'


class HandshakeFailed(ConnectionError):
    """The other node refused the connection, or did not prove that it knows the peer token."""


SendRequest = Callable[[Mapping[str, str]], Awaitable[Response]]
"""Sends a request with these headers to the other node, and returns the response."""


class HandshakeClient:
    """The connecting side of the handshake: A in the module's docstring.

    url: the URL of the node that connects.
    token: the peer token; None connects without a proof.
    """

    def __init__(self, url: URL, token: Tokens) -> None:
        self._url = url
        self._token = next(iter(encode_tokens(token, 'peer')), None)

    async def run(self, listener: URL, send: SendRequest) -> Response:
        """Send requests until the node at `listener` accepts the connection; return its response.

        Raises `HandshakeFailed`, and the errors of `send`.
        """
        headers = {NODE_HEADER: str(self._url)}
        if self._token is None:
            return _check_accepted(await send(headers | UPGRADE), {401: OWN_IS_MISSING})
        nonce = headers[NONCE_HEADER] = token_hex(16)
        response = await send(headers)
        url = response.headers.get(NODE_HEADER)
        if url is None:
            raise _unexpected(response)
        if _normalise_text(url) != _normalise(listener):
            raise HandshakeFailed(
                f'the node at this address has a different URL, {url!r:.200}: attach it using that '
                'URL, or restart it with the URL that you used'
            )
        challenge = response.headers.get(NONCE_HEADER)
        if challenge is None:
            raise HandshakeFailed(OTHER_IS_MISSING)
        fields = (_normalise(self._url), _normalise(listener), nonce, challenge)
        headers[CHALLENGE_HEADER] = challenge
        headers[PROOF_HEADER] = _mac(self._token, VERSION, 'connect', *fields)
        response = _check_accepted(await send(headers | UPGRADE), {403: TOKENS_DIFFER})
        proof = response.headers.get(PROOF_HEADER, '')
        if not equals_secret(proof, _mac(self._token, VERSION, 'accept', *fields)):
            raise HandshakeFailed(
                'the other node does not prove that it knows the peer token: check that its URL '
                'belongs to a node in this cluster'
            )
        return response


def _check_accepted(response: Response, reasons: Mapping[int, str]) -> Response:
    """Return the response if it accepts the connection; raise `HandshakeFailed` otherwise.

    reasons: error messages by HTTP status.
    """
    status = response.status
    if status != 101:
        if status in reasons and NODE_HEADER in response.headers:
            raise HandshakeFailed(reasons[status])
        raise _unexpected(response)
    return response


def _unexpected(response: Response) -> HandshakeFailed:
    if response.error or NODE_HEADER in response.headers:
        return HandshakeFailed(
            f'the other node responded with HTTP status {response.status}: {response.error}'
        )
    return HandshakeFailed(
        f'the response (HTTP status {response.status}) is not from a node: check the URL, and '
        f'that any proxy between the nodes forwards "Upgrade: {PROTOCOL}"'
    )


class HandshakeServer:
    """The accepting side, B in the module's docstring: checks the proof of each node that connects.

    url: the URL of the node that accepts connections.
    token: the peer token. None accepts nodes that have no token, and rejects all others.
    clock: returns the time in seconds, to measure the age of nonces.
    """

    def __init__(self, url: URL, token: Tokens, *, clock: Callable[[], float] = monotonic) -> None:
        self._url = url
        self._tokens = encode_tokens(token, 'peer')
        self._challenges = _Challenges(clock)
        self._warnings = RateLimitedWarnings(clock)

    def accept(self, request: web.BaseRequest, peer: URL) -> dict[str, str]:
        """Return the headers of the response that accepts the connection of a peer.

        Raises `HTTPUnauthorized`, with a new nonce, if the request contains no valid nonce of this
        node. Raises `HTTPForbidden` if the proof is wrong, or if only the other node has a token.
        """
        nonce = request.headers.get(NONCE_HEADER)
        if not self._tokens:
            if nonce is None:  # neither node has a token
                return {}
            self._warn(peer, OWN_IS_MISSING)
            raise self._forbidden('this node has no peer token')
        if nonce is None:
            self._warn(peer, OTHER_IS_MISSING)
        challenge = request.headers.get(CHALLENGE_HEADER, '')  # the first request has none
        if nonce is None or not self._challenges.is_valid(challenge):
            headers = {
                'WWW-Authenticate': VERSION,
                NODE_HEADER: str(self._url),
                NONCE_HEADER: self._challenges.new(),
            }
            text = 'this path is for nodes, which must prove that they know the peer token'
            raise access_denied(web.HTTPUnauthorized, text, headers=headers)
        fields = (_normalise(peer), _normalise(self._url), nonce, challenge)
        proof = request.headers.get(PROOF_HEADER, '')
        proved = [
            token
            for token in self._tokens
            if equals_secret(proof, _mac(token, VERSION, 'connect', *fields))
        ]
        if not proved:
            self._warn(peer, TOKENS_DIFFER)
            raise self._forbidden(TOKENS_DIFFER)
        self._challenges.use(challenge)
        return {PROOF_HEADER: _mac(proved[0], VERSION, 'accept', *fields)}

    def _forbidden(self, reason: str) -> web.HTTPException:
        headers = {NODE_HEADER: str(self._url)}
        return access_denied(web.HTTPForbidden, reason, headers=headers)

    def _warn(self, peer: URL, reason: str) -> None:
        self._warnings.log(f'{self._url} refused a connection from {peer!s:.200}: {reason}')


class _Challenges:
    """The nonces of the accepting node. Each is valid once, and for `CHALLENGE_TIMEOUT` seconds.

    A nonce contains its time of creation and a signature, so it need not be stored. Only used
    nonces are stored, and only nodes with the token can use one. So requests without the token
    cannot fill the memory, nor invalidate a nonce that another node is about to use.
    """

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._used: dict[str, float] = {}  # the time of creation, by nonce

    @cached_property
    def _key(self) -> bytes:
        # Drawn at the first use. Forks that shared a key would each accept the same nonce once.
        return token_bytes(32)

    def new(self) -> str:
        """Return a new nonce: its time of creation, a random number, and the signature of both."""
        text = f'{self._clock():.3f}-{token_hex(16)}'
        return f'{text}-{_mac(self._key, text)}'

    def is_valid(self, nonce: str) -> bool:
        """Return whether this node has made the nonce, and it is neither used nor too old."""
        text, _, signature = nonce.rpartition('-')
        if not equals_secret(signature, _mac(self._key, text)):
            return False
        age = self._clock() - _creation_time(nonce)
        return age < CHALLENGE_TIMEOUT and nonce not in self._used

    def use(self, nonce: str) -> None:
        """Make a nonce invalid. Forget used nonces that are too old to be valid anyway."""
        now = self._clock()
        self._used = {one: at for one, at in self._used.items() if now - at < CHALLENGE_TIMEOUT}
        # Not `now`: the nonce's time may be rounded up, so it would be forgotten while still valid.
        self._used[nonce] = _creation_time(nonce)


def _creation_time(nonce: str) -> float:
    return float(nonce.partition('-')[0])


def _normalise(url: URL) -> str:
    """Return the normal form of a node's URL: no default port, no slash at the end."""
    return f'{url.scheme}://{url.host_port_subcomponent}{url.raw_path.rstrip("/")}'


def _normalise_text(text: str) -> str | None:
    """Return the normal form of a URL in a header, or None if the URL is invalid."""
    try:
        return _normalise(URL(text))
    except ValueError:
        return None


def _mac(key: bytes, *fields: str) -> str:
    """Return the HMAC of the fields.

    The length of each field is part of the input. Otherwise ('ab', 'c') and ('a', 'bc') would have
    the same HMAC.
    """
    encoded = [field.encode('utf-8', 'surrogateescape') for field in fields]
    text = b''.join(len(field).to_bytes(4, 'big') + field for field in encoded)
    return hmac.digest(key, text, 'sha256').hex()
