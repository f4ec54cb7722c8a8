"""Clusters for the workers to measure: nodes of this library in one process."""

from collections.abc import Mapping, Sequence
from typing import Any

from yarl import URL

from consensual.raft import Node, communication

SIZE = 3


def make_node(url: URL, registry: dict[str, Node], options: Mapping[str, Any]) -> Node:
    """Create a node and register it. It replaces an earlier node with the same URL.

    options: for `Node.from_url`.
    """
    node = Node.from_url(url, sender=communication.Sender([url], registry), **options)
    registry.pop(node.status.id, None)
    communication.Receiver(node, registry).start()
    return node


async def create(
    options: Sequence[Mapping[str, Any]], registry: dict[str, Node] | None = None
) -> list[Node]:
    """Create a cluster and return its nodes. The first one is the leader.

    options: for `Node.from_url`, one mapping for each node.
    registry: the dict in which the nodes find each other; default: a new one.

    Raises `SystemExit` if the cluster cannot be created.
    """
    registry = {} if registry is None else registry
    urls = [
        URL.build(scheme='http', host='127.0.0.1', port=6000 + index)
        for index in range(len(options))
    ]
    nodes = [make_node(url, registry, each) for url, each in zip(urls, options, strict=True)]
    for error in (await nodes[0].solo(), await nodes[0].attach_nodes(urls[1:])):
        if error is not None:
            raise SystemExit(error)
    return nodes


async def stop(nodes: Sequence[Node]) -> None:
    """Stop all nodes; the leader, which is the first one, last, so that no election is needed."""
    for node in reversed(nodes):
        await node.stop()
