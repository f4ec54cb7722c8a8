"""Alarms, as in etcd: replicated flags that restrict what a key-value store accepts.

An operator activates an alarm for a member. It restricts the whole store until it is disarmed:

- `NOSPACE`: no put and no new lease. Reads, deletions and renewals still work.
- `CORRUPT`: no read or write of keys, no compaction, and no lease is granted or revoked.

A full store also reports a `NOSPACE` alarm, which has no member; see `Quota.is_exceeded`.
"""

from collections.abc import Collection
from typing import Literal, NamedTuple

from consensual.machines.kv.quota import QuotaExceeded
from consensual.raft.errors import ConsensualError

SET_ALARM = '@alarm'
"""The command that activates or disarms an alarm. It needs `Operations.administer`."""

ALARM_LIMIT = 256
"""Maximum number of active alarms."""

Kind = Literal['NOSPACE', 'CORRUPT']


class MarkedCorrupt(ConsensualError):
    """The store refuses reads and writes, because an operator has activated the alarm `CORRUPT`.

    Callers of a command get it as the cause of `ProcessorFailed`.
    """


class Alarm(NamedTuple):
    """An active alarm. `member` is an id of etcd's API, which the store does not check."""

    member: int
    kind: Kind


def check_alarms(alarms: Collection[Alarm], *, adds_data: bool) -> None:
    """Raise `MarkedCorrupt` or `QuotaExceeded` if one of the alarms forbids a request."""
    advice = 'find out why an operator has activated it, then run `etcdctl alarm disarm`'
    if any(alarm.kind == 'CORRUPT' for alarm in alarms):
        raise MarkedCorrupt(f'the store is closed, because the alarm CORRUPT is active: {advice}')
    if alarms and adds_data:
        raise QuotaExceeded(f'nothing was written, because the alarm NOSPACE is active: {advice}')
