"""`MemoryPlan`: how a node divides the memory that its process may use.

With 1 GiB, the shares are:

    requests            256 MiB, in eight units; see `_net.budgets`
    unread responses    128 MiB
    the log              32 MiB until a snapshot is due
    slow members        128 MiB of older entries, on a leader with a large state
    the data            128 MiB in the key-value store, or 320 MiB in the queues of an object

The rest is for Python, and for the copies of the data that snapshots and the log need.
"""

from dataclasses import dataclass

REQUEST_UNITS = 32
"""A unit of the budgets for requests fits into the memory so many times."""

LEAST_UNIT = 8 << 20
LARGEST_UNIT = 256 << 20

RESPONSE_COPIES = 8
"""The unread responses must fit into the memory so many times."""

MOST_RESPONSE_BYTES = 256 << 20

LOG_COPIES = 32
"""The log between two snapshots must fit into the memory so many times."""

CATCH_UP_COPIES = 8
"""The entries that a leader keeps for slow members must fit into the memory so many times."""

LEAST_QUOTA = 4 << 20
"""The automatic quota of a node with hardly more memory than its reserve."""

OBJECT_RESERVE = 64 << 20
"""Bytes that the quota of an object leaves for Python itself."""

OBJECT_COPIES = 3
"""How many times that quota must fit into the rest of the memory; see `benchmarks/quota.py`.

Large values need that room for the log. Small ones take more memory than they count."""

OBJECT_COPIES_WITHOUT_FILES = 5
"""Without files, the last snapshot and the next one are in memory, too."""

STORE_RESERVE = 256 << 20
"""Bytes that the quota of the key-value store leaves for Python, requests, log and history."""

STORE_COPIES = 4
"""How many times that quota must fit into the rest of the memory.

Beside the data, a node holds a log of the size of its snapshot, where binary values are longer."""

STORE_COPIES_IN_PROTOCOL_3 = 12
"""Replaces `STORE_COPIES` while protocol version 3 is active.

Members of that release need more room: they hold their snapshots in memory, and do not limit the
memory for requests."""

STORE_COPIES_IN_WHOLE_MEMORY = 8
"""How many times the store's quota must fit into the whole memory, including `STORE_RESERVE`.

That reserve is too small for a large node, whose shares for requests and responses are larger."""

LARGEST_STORE_QUOTA = 800_000_000
"""With its history, such a store fits into a snapshot of protocol version 3."""

STREAMED_SNAPSHOT_COPIES = 1
"""Until the next snapshot, the log and the state can each grow by half of the last one."""

HELD_SNAPSHOT_COPIES = 4
"""Unless the storage streams it, the new snapshot is in memory, too: in lines, and joined."""


@dataclass(frozen=True, slots=True)
class MemoryPlan:
    """The shares of a node's memory. All sizes are in bytes.

    limit: what the process may use; see `resources.measure_memory_use`.
    """

    limit: int

    @property
    def request_unit(self) -> int:
        """The size of one budget for the requests that the node is reading or handling."""
        return min(max(self.limit // REQUEST_UNITS, LEAST_UNIT), LARGEST_UNIT)

    @property
    def responses(self) -> int:
        """The largest total size of the responses that clients have not read yet."""
        return min(self.limit // RESPONSE_COPIES, MOST_RESPONSE_BYTES)

    @property
    def log(self) -> int:
        """The size of the log at which a snapshot is due, unless the core has a lower one."""
        return self.limit // LOG_COPIES

    @property
    def catch_up(self) -> int:
        """The entries that a leader keeps for slow members, once its snapshot has this size."""
        return self.limit // CATCH_UP_COPIES

    @property
    def pending_commands(self) -> int:
        """What a node sends at once. It must fit into the log's reserve; see `backpressure`."""
        return self.log // 4

    def object_quota(self, *, has_files: bool) -> int:
        """Return the automatic quota of a replicated object."""
        copies = OBJECT_COPIES if has_files else OBJECT_COPIES_WITHOUT_FILES
        return max((self.limit - OBJECT_RESERVE) // copies, LEAST_QUOTA)

    def store_quota(self, protocol_version: int) -> int:
        """Return the automatic quota of the key-value store while that version is active."""
        copies = STORE_COPIES_IN_PROTOCOL_3 if protocol_version == 3 else STORE_COPIES
        beside_reserve = (self.limit - STORE_RESERVE) // copies
        fitting = min(beside_reserve, self.limit // STORE_COPIES_IN_WHOLE_MEMORY)
        return min(max(fitting, LEAST_QUOTA), LARGEST_STORE_QUOTA)

    def share_of_next_snapshot(self, last_size: int, *, is_streamed: bool) -> float:
        """Return the further share of the memory that is needed until a snapshot is stored."""
        copies = STREAMED_SNAPSHOT_COPIES if is_streamed else HELD_SNAPSHOT_COPIES
        return copies * last_size / self.limit


AMPLE_MEMORY = MemoryPlan(REQUEST_UNITS * LARGEST_UNIT)
"""The plan for requests and responses if no limit is known: they get their largest shares."""
