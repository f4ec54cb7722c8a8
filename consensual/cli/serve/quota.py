"""Chooses the quota and the history of the key-value store, and reports the store's problems.

The leader writes its choices to the log; see `machines.kv.quota` and `machines.kv.history`.
"""

from collections.abc import Iterator
from functools import partial

from consensual.machines.kv.history import SET_RETENTION, Retention
from consensual.machines.kv.machine import KeyValueStore
from consensual.machines.kv.quota import SET_QUOTA
from consensual.raft import Gauge, Node, Problem
from consensual.raft.quota import NEARLY_FULL, find_automatic_quota, keep_updated

RESERVE = 256 << 20
"""Bytes that a node needs whatever it stores: for Python, requests, the log and the history."""

COPIES, COPIES_IN_ALL = 4, 8
"""How many times the data must fit into the rest of the memory, and into all of it.

Beside the data, a node holds a log of the size of its snapshot, in which binary values are longer.
Its budgets for requests and responses grow with the memory."""

COPIES_IN_PROTOCOL_3 = 12
"""Replaces `COPIES` while members may keep their snapshots in memory, and have no budgets."""

LEAST_QUOTA = 4 << 20
"""The automatic quota of a node with hardly more memory than `RESERVE`, in bytes."""

LARGEST_QUOTA = 800_000_000
"""The largest automatic quota. With its history, it fits into a snapshot of protocol version 3."""


def quota_for(memory: int, copies: int = COPIES) -> int:
    """Return the automatic quota for nodes with that many bytes of memory."""
    fitting = min((memory - RESERVE) // copies, memory // COPIES_IN_ALL)
    return min(max(fitting, LEAST_QUOTA), LARGEST_QUOTA)


def is_store(node: Node) -> bool:
    """Return whether a node has the commands and queries that this module uses."""
    has_commands = {SET_QUOTA, SET_RETENTION} <= node.processors.keys()
    return has_commands and {'quota', 'retention', 'alarms'} <= node.queries.keys()


def check_quota(
    node: Node, setting: int | None = None, history: Retention | None = None
) -> Iterator[Problem | Gauge]:
    """Yield the size of the store and its problems; see `Node.add_check`.

    setting, history: the quota and the history in the configuration of this node, if it has them.
    """
    for alarm in node.queries['alarms'](None)['alarms']:
        if alarm['member'] is not None:
            text = f'The store refuses requests, because the alarm {alarm["alarm"]} is active.'
            yield Problem('alarm', text, 'Remove its cause, then run `etcdctl alarm disarm`.')
            break
    quota = node.queries['quota'](None)
    yield Gauge('quota_used_bytes', quota['size'])
    if quota['limit'] is None:
        return
    yield Gauge('quota_bytes', quota['limit'])
    if Retention(**node.queries['retention'](None)) != (history or Retention()):
        text = f'{node.status.id} is configured for another history than the store keeps.'
        yield Problem(
            'quota', text, "The leader's setting counts: give all nodes the same --history."
        )
    advice = 'Delete keys. Or give all nodes more memory, and raise --quota if you have set it.'
    name = f'its quota of {quota["limit"]:,} bytes'
    if setting not in (None, quota['limit']):
        text = f'{node.status.id} is configured for {setting:,} bytes, but the store has {name}.'
        yield Problem(
            'quota', text, "The leader's setting counts: give all nodes the same --quota."
        )
    if quota['is_exceeded']:
        yield Problem('quota_exceeded', f'The store refuses writes beyond {name}.', advice)
    elif quota['size'] >= NEARLY_FULL * quota['limit']:
        yield Problem('quota', f'The store uses more than {NEARLY_FULL:.0%} of {name}.', advice)


def count_refusals(machine: object) -> Iterator[Gauge]:
    """Yield how many writes a store has refused; see `Node.add_check`."""
    if isinstance(machine, KeyValueStore):
        yield Gauge('quota_refusals_total', machine.consensual_refusals)


async def keep_quota(node: Node, setting: int | None, history: Retention | None = None) -> None:
    """Set quota and history whenever this node is the leader, and the log has others. Never return.

    setting: the quota in bytes; None to follow the memory of the smallest voter.
    history: None for the default.
    """
    await keep_updated(node, lambda: _update(node, setting, history or Retention()))


async def _update(node: Node, setting: int | None, history: Retention) -> None:
    """Write the history and the quota to the log if that is due. Raises `ConsensualError`."""
    present = await node.query('quota')  # afterwards, the status has the latest protocol version
    version = node.status.in_use.partition(',')[0]
    if version in ('consensual 1', 'consensual 2'):
        return
    if Retention(**node.queries['retention'](None)) != history:
        await node.operations.administer(SET_RETENTION, history._asdict())
    limit = setting
    if limit is None:
        copies = COPIES_IN_PROTOCOL_3 if version == 'consensual 3' else COPIES
        limit = await find_automatic_quota(
            node, partial(quota_for, copies=copies), present['requested']
        )
    # With a setting, the floor of an automatic quota must go, too.
    if limit is not None and limit != present['requested' if setting is None else 'limit']:
        await node.operations.administer(
            SET_QUOTA, {'limit': limit, 'is_automatic': setting is None}
        )
        node.logger.info('the quota is %d bytes now', node.queries['quota'](None)['limit'])
