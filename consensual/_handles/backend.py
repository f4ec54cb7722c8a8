"""`Backend`: the one interface between a handle and its node or connection."""

from collections.abc import AsyncIterator, Awaitable
from typing import Any, Literal, Protocol

from consensual.raft.calls.bulk import Round
from consensual.raft.calls.lease_holder import LeaseHolder
from consensual.raft.calls.waiting import Conditions

Consistency = Literal['linearizable', 'local']


class Backend(Protocol):
    """Sends commands and queries to a cluster: through a node of this process, or as a client.

    timeout: seconds for a call that sets none.
    poll_interval: seconds between two local queries, where the cluster has no watches yet.
    """

    timeout: float
    poll_interval: float
    conditions: Conditions
    leases: LeaseHolder

    @property
    def cluster_id(self) -> str:
        """The cluster to which calls go; '' if that is not known."""

    @property
    def is_current(self) -> bool:
        """Whether the node is known to have a leader, and to have committed its whole log."""

    def execute(self, action: str, parameters: Any, *, timeout: float) -> Awaitable[Any]:
        """Apply a command; see `Node.execute`."""

    def query(
        self, name: str, parameters: Any, *, consistency: Consistency = ..., timeout: float
    ) -> Awaitable[Any]:
        """Run a query; see `Node.query`."""

    def watch_query(self, name: str, parameters: Any) -> AsyncIterator[Any]:
        """Yield the results of a query; see `Node.watch_query`."""

    async def send_round(self, round_: Round, timeout: float, /) -> None:
        """Apply a round of a bulk call; see `SendRound`."""

    async def find_protocol_version(self) -> int:
        """Return the active protocol version, as far as the node that gets the calls knows."""
