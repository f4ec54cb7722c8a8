"""`MemoryPlan`: how a node divides the memory that its process may use.

With 1 GiB, the shares are:

    256 MiB   requests in progress; `_net.budgets` divides this among the kinds of request
    128 MiB   responses that clients have not read yet
     32 MiB   new log entries; when the log has grown by this much, a snapshot is due
    128 MiB   old log entries that a leader with a large state keeps for slow members
    128 MiB   the quota of the key-value store; a replicated object gets 320 MiB instead

The rest is for Python, and for the copies of the data that snapshots and the log need.
"""

from dataclasses import dataclass

from consensual._protocol_versions import STORE_QUOTA

REQUEST_UNITS = 32
"""The size of one memory budget for requests is the memory limit divided by this number."""

MIN_REQUEST_UNIT = 8 << 20
MAX_REQUEST_UNIT = 256 << 20

RESPONSE_DIVISOR = 8
"""Responses that clients have not read may use the memory limit divided by this number."""

MAX_RESPONSE_BYTES = 256 << 20

LOG_DIVISOR = 32
"""A snapshot is due when the log has grown by the memory limit divided by this number."""

CATCH_UP_DIVISOR = 8
"""Entries that a leader keeps for slow members may use the memory limit divided by this number."""

MIN_QUOTA = 4 << 20
"""The lower bound for an automatic quota in bytes, however little memory the node has."""

OBJECT_RESERVE = 64 << 20
"""Bytes set aside for Python itself before a replicated object's quota is computed."""

OBJECT_DIVISOR = 3
"""An object's default quota is (memory - `OBJECT_RESERVE`) divided by this number.

Large values need the headroom for the log, and small values use more memory than the quota charges
for them. `benchmarks/quota.py` measures this.
"""

OBJECT_DIVISOR_WITHOUT_FILES = 5
"""The divisor for an object's quota with in-memory storage, which also holds two snapshots."""

STORE_RESERVE = 256 << 20
"""Bytes set aside for Python, requests, log and history before the store's quota is computed."""

STORE_DIVISOR = 4
"""The key-value store's quota is at most (memory - `STORE_RESERVE`) divided by this number.

The divisor leaves room for the log, which can grow as large as the snapshot. The snapshot can be
larger than the data, because binary values grow when they are encoded.
"""

STORE_DIVISOR_IN_PROTOCOL_3 = 12
"""The divisor for the key-value store's quota while protocol version 3 is active.

Members of that release need more room: they hold their snapshots in memory, and do not limit the
memory for requests."""

STORE_DIVISOR_FOR_WHOLE_MEMORY = 8
"""The key-value store's quota is also at most the whole memory divided by this number.

`STORE_RESERVE` alone is too small on a large node, whose request and response budgets are larger.
"""

MAX_STORE_QUOTA = 800_000_000
"""The upper bound for the key-value store's automatic quota, in bytes.

A store of this size, with its history, still fits within the snapshot limit of protocol version 3.
"""

STREAMED_SNAPSHOT_FACTOR = 1
"""Extra memory needed until the next streamed snapshot, as a multiple of the last one's size.

Until then, the log and the state can each grow by half of that size.
"""

IN_MEMORY_SNAPSHOT_FACTOR = 4
"""Extra memory needed until the next in-memory snapshot, as a multiple of the last one's size.

Without streaming, the new snapshot is held twice: as separate lines, and joined.
"""


@dataclass(frozen=True, slots=True)
class MemoryPlan:
    """Divides a node's memory into budgets. All sizes are in bytes.

    limit: the memory that the process may use, as found by `resources.measure_memory_use`.
    """

    limit: int

    @property
    def request_unit(self) -> int:
        """The size of one budget for the requests that the node is reading or handling."""
        return min(max(self.limit // REQUEST_UNITS, MIN_REQUEST_UNIT), MAX_REQUEST_UNIT)

    @property
    def responses(self) -> int:
        """The largest total size of the responses that clients have not read yet."""
        return min(self.limit // RESPONSE_DIVISOR, MAX_RESPONSE_BYTES)

    @property
    def log(self) -> int:
        """The log size at which a snapshot is due, unless the core's own threshold is lower."""
        return self.limit // LOG_DIVISOR

    @property
    def catch_up(self) -> int:
        """Bytes of old entries that a leader with a large snapshot keeps for slow members."""
        return self.limit // CATCH_UP_DIVISOR

    @property
    def pending_commands(self) -> int:
        """The limit on the total size of commands that the node has proposed but not yet applied.

        They must fit into the room that the log has left when backpressure starts.
        """
        return self.log // 4

    def object_quota(self, *, has_files: bool) -> int:
        """Return the automatic quota of a replicated object."""
        copies = OBJECT_DIVISOR if has_files else OBJECT_DIVISOR_WITHOUT_FILES
        return max((self.limit - OBJECT_RESERVE) // copies, MIN_QUOTA)

    def store_quota(self, protocol_version: int) -> int:
        """Return the automatic quota of the key-value store while that version is active."""
        copies = STORE_DIVISOR_IN_PROTOCOL_3 if protocol_version == STORE_QUOTA else STORE_DIVISOR
        beside_reserve = (self.limit - STORE_RESERVE) // copies
        fitting = min(beside_reserve, self.limit // STORE_DIVISOR_FOR_WHOLE_MEMORY)
        return min(max(fitting, MIN_QUOTA), MAX_STORE_QUOTA)

    def share_of_next_snapshot(self, last_size: int, *, is_streamed: bool) -> float:
        """Return the extra memory needed to reach the next snapshot, as a fraction of `limit`."""
        copies = STREAMED_SNAPSHOT_FACTOR if is_streamed else IN_MEMORY_SNAPSHOT_FACTOR
        return copies * last_size / self.limit


AMPLE_MEMORY = MemoryPlan(REQUEST_UNITS * MAX_REQUEST_UNIT)
"""The plan used if the memory limit is unknown. Requests and responses get maximum budgets."""
