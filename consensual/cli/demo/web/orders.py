"""The orders that the page of `demo --web` can send. See `Controls` for their effects.

An order is a JSON object such as `{"do": "cut", "node": "S1"}`. Its field `do` selects the class.
"""

from typing import Annotated, Union

import msgspec
from msgspec import Meta, Struct

from consensual.cli.demo.network import LATENCY_LIMIT, LOSS_LIMIT

TEXT_LIMIT = 24
"""Maximum length of a command, in characters."""

NodeName = Annotated[str, Meta(max_length=8)]


class _Order(Struct, frozen=True, forbid_unknown_fields=True, tag_field='do', tag=str.lower):
    pass


class Enqueue(_Order, frozen=True):
    """Replicate a command through the named node; without a name, through the leader.

    text: the command; if it is empty, the cluster chooses a letter.
    """

    text: Annotated[str, Meta(max_length=TEXT_LIMIT)] = ''
    node: NodeName = ''


class Cut(_Order, frozen=True):
    """Cut off a node from the network."""

    node: NodeName


class Heal(_Order, frozen=True):
    """Reconnect the named node; without a name, all nodes that are cut off."""

    node: NodeName = ''


class Kill(_Order, frozen=True):
    """Crash a node. Its disk is kept."""

    node: NodeName


class Restart(_Order, frozen=True):
    """Start a killed node again with its disk."""

    node: NodeName


class Attach(_Order, frozen=True):
    """Erase the named node, which must be detached, and attach it to the cluster.

    Without a name, create a new node and attach it.
    """

    node: NodeName = ''


class Detach(_Order, frozen=True):
    """Detach a node from the cluster."""

    node: NodeName


class Tune(_Order, frozen=True):
    """Set the latency of the network in seconds, and the share of messages that are lost."""

    latency: Annotated[float, Meta(ge=0, le=LATENCY_LIMIT)]
    loss: Annotated[float, Meta(ge=0, le=LOSS_LIMIT)]


Order = Union[Enqueue, Cut, Heal, Kill, Restart, Attach, Detach, Tune]

decode_order = msgspec.json.Decoder(Order).decode
"""Return the order in a request body. Raises `msgspec.DecodeError`."""
