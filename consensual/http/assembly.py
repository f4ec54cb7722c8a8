"""Builds the HTTP components of a node, for `Cluster` and for `consensual serve`."""

from collections.abc import Callable
from typing import Any

from yarl import URL

from consensual._net.exposure import InsecureAddress, make_refusal
from consensual._net.limits import Tokens, host_and_port
from consensual.http.peer.sender import Sender
from consensual.http.receiver import Receiver
from consensual.raft import Node
from consensual.tls import TLS


def make_client_port(
    node: Node, bind: str, *, tls: TLS | None, client_token: Tokens, operator_token: Tokens
) -> Receiver:
    """Return an unstarted `Receiver` for the clients and operators of a `Cluster`.

    This is for a `Cluster` with a custom transport, so the receiver accepts no peers.

    Raises the errors of `Receiver`.
    """
    host, port = host_and_port('bind', bind)
    try:
        return Receiver(
            node,
            host=host,
            port=port,
            ssl=tls,
            client_token=client_token,
            operator_token=operator_token,
            accepts_peers=False,
        )
    except InsecureAddress as error:
        advice = 'pass a secret as client_token=…, or bind to 127.0.0.1'
        raise make_refusal(error.danger, advice) from None


def assemble(
    url: URL,
    make_node: Callable[[URL, Sender], Node],
    *,
    tls: TLS | None,
    peer_token: Tokens,
    insecure_advice: str,
    bind: str | None = None,
    **receiver_options: Any,
) -> tuple[Sender, Node, Receiver]:
    """Return a node with its sender and its receiver. None of them is started.

    The callers start the components themselves, in different orders. A `Cluster` listens first, and
    then opens its storage file. `serve` opens its storage file and reads a backup first.

    make_node: returns the node with that URL and sender.
    tls, peer_token: both are used for outgoing and for incoming connections.
    insecure_advice: the advice in an `InsecureAddress`, which names the settings of the caller.
    bind: `HOST:PORT` to listen on; None for the URL's host and port.
    receiver_options: further arguments of `Receiver`.

    Raises the errors of `make_node`, `Sender` and `Receiver`.
    """
    host, port = (None, None) if bind is None else host_and_port('bind', bind)
    sender = Sender(url, token=peer_token, ssl=tls)
    node = make_node(url, sender)
    try:
        receiver = Receiver(
            node, host=host, port=port, ssl=tls, peer_token=peer_token, **receiver_options
        )
    except InsecureAddress as error:
        raise make_refusal(error.danger, insecure_advice) from None
    return sender, node, receiver
