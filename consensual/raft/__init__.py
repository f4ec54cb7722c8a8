"""Public API: nodes, and the interfaces of transports, storages and state machines."""

from typing import TYPE_CHECKING

from consensual._compat import load_lazily

if TYPE_CHECKING:
    from consensual.raft import communication, errors
    from consensual.raft import communication as plain  # an earlier name, which still works
    from consensual.raft.core.effects import HardState, Snapshot, Stored, Write
    from consensual.raft.core.log import Entry
    from consensual.raft.core.program import RELEASE
    from consensual.raft.core.roles import RoleName
    from consensual.raft.driver.member_reports import Unverified, Verification
    from consensual.raft.driver.metrics import NodeMetrics, PeerMetrics
    from consensual.raft.driver.ports import (
        Context,
        Endpoint,
        Expiring,
        MessageKind,
        Observer,
        Processor,
        Receiver,
        Sender,
        StateMachine,
        Storage,
        SupportsSnapshot,
    )
    from consensual.raft.driver.processors import CommandHandler
    from consensual.raft.driver.status import NodeStatus
    from consensual.raft.errors import ConsensualError, ReceiverUnavailable
    from consensual.raft.node import Node
else:
    __getattr__, __dir__ = load_lazily(
        __name__,
        {
            'CommandHandler': 'consensual.raft.driver.processors',
            'ConsensualError': 'consensual.raft.errors',
            'Context': 'consensual.raft.driver.ports',
            'Endpoint': 'consensual.raft.driver.ports',
            'Entry': 'consensual.raft.core.log',
            'Expiring': 'consensual.raft.driver.ports',
            'HardState': 'consensual.raft.core.effects',
            'MessageKind': 'consensual.raft.driver.ports',
            'Node': 'consensual.raft.node',
            'NodeMetrics': 'consensual.raft.driver.metrics',
            'NodeStatus': 'consensual.raft.driver.status',
            'Observer': 'consensual.raft.driver.ports',
            'PeerMetrics': 'consensual.raft.driver.metrics',
            'Processor': 'consensual.raft.driver.ports',
            'RELEASE': 'consensual.raft.core.program',
            'Receiver': 'consensual.raft.driver.ports',
            'ReceiverUnavailable': 'consensual.raft.errors',
            'RoleName': 'consensual.raft.core.roles',
            'Sender': 'consensual.raft.driver.ports',
            'Snapshot': 'consensual.raft.core.effects',
            'StateMachine': 'consensual.raft.driver.ports',
            'Storage': 'consensual.raft.driver.ports',
            'Stored': 'consensual.raft.core.effects',
            'SupportsSnapshot': 'consensual.raft.driver.ports',
            'Unverified': 'consensual.raft.driver.member_reports',
            'Verification': 'consensual.raft.driver.member_reports',
            'Write': 'consensual.raft.core.effects',
            'communication': 'consensual.raft.communication',
            'errors': 'consensual.raft.errors',
            'plain': 'consensual.raft.communication',
        },
    )

__all__ = [
    'RELEASE',
    'CommandHandler',
    'ConsensualError',
    'Context',
    'Endpoint',
    'Entry',
    'Expiring',
    'HardState',
    'NodeMetrics',
    'MessageKind',
    'Node',
    'NodeStatus',
    'Observer',
    'PeerMetrics',
    'Processor',
    'Receiver',
    'ReceiverUnavailable',
    'RoleName',
    'Sender',
    'Snapshot',
    'SupportsSnapshot',
    'StateMachine',
    'Storage',
    'Stored',
    'Unverified',
    'Verification',
    'Write',
    'communication',
    'errors',
    'plain',
]
