"""The records in the log and in a storage, for code that stores, reads or shows them.

`Entry`, `Snapshot`, `HardState`, `Stored` and `Write` are also in `consensual.raft` itself.
"""

from consensual.raft.core.command_batches import split, unpack
from consensual.raft.core.configuration import (
    Address,
    Configuration,
    Incarnation,
    Member,
    VoterGroups,
)
from consensual.raft.core.effects import HardState, Snapshot, Stored, Write
from consensual.raft.core.epochs import TERMS, first_number
from consensual.raft.core.log import (
    DOWNTIME,
    Command,
    Entry,
    Founding,
    NoOp,
    OpenSession,
    Payload,
    Reconfiguration,
    payload_count,
    payload_size,
)
from consensual.raft.core.routing import assign_to_node
from consensual.raft.core.snapshot_data import STREAMED_SIZE, SnapshotData, chunks_of, streamed_data
from consensual.raft.core.versions import (
    PROTOCOL_2,
    PROTOCOL_3,
    PROTOCOL_4,
    RELEASE,
    Program,
    Trial,
)

__all__ = [
    'DOWNTIME',
    'PROTOCOL_2',
    'PROTOCOL_3',
    'PROTOCOL_4',
    'RELEASE',
    'Address',
    'Command',
    'Configuration',
    'Entry',
    'Founding',
    'HardState',
    'Incarnation',
    'Member',
    'NoOp',
    'OpenSession',
    'Payload',
    'Program',
    'Reconfiguration',
    'Snapshot',
    'SnapshotData',
    'Stored',
    'STREAMED_SIZE',
    'TERMS',
    'Trial',
    'VoterGroups',
    'Write',
    'assign_to_node',
    'chunks_of',
    'first_number',
    'payload_count',
    'payload_size',
    'split',
    'streamed_data',
    'unpack',
]
