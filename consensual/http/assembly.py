"""Builds a node with its sender and its receiver, for `Cluster` and for `consensual serve`.

The two callers start the parts themselves, in different orders. A `Cluster` listens first, and then
opens its storage file. `serve` opens its storage file and reads a backup before it listens.
"""

from collections.abc import Callable
from typing import Any, Optional

from yarl import URL

from consensual.http.access import InsecureAddress
from consensual.http.receiver import Receiver
from consensual.http.sender import Sender
from consensual.raft import Node
from consensual.tls import TLS


def assemble(
    url: URL,
    make_node: Callable[[URL, Sender], Node],
    *,
    tls: Optional[TLS],
    peer_token: Optional[str],
    insecure_text: str,
    **receiver_options: Any,
) -> tuple[Sender, Node, Receiver]:
    """Return a node with its sender and its receiver. None of them is started.

    make_node: returns the node with that URL and sender.
    tls, peer_token: both are used for outgoing and for incoming connections.
    insecure_text: the message of `InsecureAddress`, which names the settings of the caller.
    receiver_options: further arguments of `Receiver`.

    Raises the errors of `make_node`, `Sender` and `Receiver`.
    """
    sender = Sender(url, token=peer_token, ssl=tls.client_context() if tls else None)
    node = make_node(url, sender)
    ssl = tls.server_context() if tls else None
    try:
        receiver = Receiver(node, ssl=ssl, peer_token=peer_token, **receiver_options)
    except InsecureAddress as error:
        raise InsecureAddress(insecure_text) from error
    return sender, node, receiver
