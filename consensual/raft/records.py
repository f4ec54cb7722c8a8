"""The records in the log and in a storage, for code that stores, reads or shows them.

`Entry`, `Snapshot`, `HardState`, `Stored` and `Write` are in `consensual.raft` itself.
"""

from consensual.raft.core.command_batches import split, unpack
from consensual.raft.core.configuration import (
    Address,
    Configuration,
    Incarnation,
    Member,
    VoterGroups,
)
from consensual.raft.core.epochs import TERMS, first_number
from consensual.raft.core.log import (
    DOWNTIME,
    Command,
    Founding,
    NoOp,
    OpenSession,
    Payload,
    Reconfiguration,
    payload_count,
    payload_size,
)
from consensual.raft.core.routing import assign_to_node
from consensual.raft.core.versions import PROTOCOL_2, PROTOCOL_3, PROTOCOL_4, Program

__all__ = [
    'DOWNTIME',
    'PROTOCOL_2',
    'PROTOCOL_3',
    'PROTOCOL_4',
    'Address',
    'Command',
    'Configuration',
    'Founding',
    'Incarnation',
    'Member',
    'NoOp',
    'OpenSession',
    'Payload',
    'Program',
    'Reconfiguration',
    'TERMS',
    'VoterGroups',
    'assign_to_node',
    'first_number',
    'payload_count',
    'payload_size',
    'split',
    'unpack',
]
