"""Chooses the quota of a replicated object, and reports how much of it is used; see `quota`."""

from collections.abc import Iterator
from functools import partial
from math import inf

from consensual._handles.backend import protocol_version_of
from consensual.machines.kv.quota import SET_QUOTA
from consensual.objects.quota import ADVICE, PROTOCOL, ObjectQuota
from consensual.raft import Gauge, Node, Problem
from consensual.raft.errors import InvalidParameters
from consensual.raft.quota import NEARLY_FULL, find_automatic_quota, keep_updated

RESERVE = 64 << 20
"""Bytes that a node needs whatever it stores."""

COPIES, COPIES_WITHOUT_FILES = 3, 5
"""How many times the quota must fit into the rest of the memory; see `benchmarks/quota.py`.

Large values need that room for the log. Small ones take more memory than they count. Without
files, the last snapshot and the next one are in memory, too."""

LEAST_QUOTA = 4 << 20
"""The automatic quota of a node with hardly more memory than `RESERVE`, in bytes."""


def quota_for(memory: int, copies: int = COPIES) -> int:
    """Return the automatic quota for nodes with that many bytes of memory."""
    return max((memory - RESERVE) // copies, LEAST_QUOTA)


class QuotaKeeper:
    """Writes the quota to the log while its node is the leader, and adds a check to that node.

    setting: bytes; None to follow the memory of the smallest voter; `math.inf` for no quota.

    Raises `InvalidParameters`.
    """

    def __init__(self, node: Node, quota: ObjectQuota, setting: float | None) -> None:
        is_size = type(setting) in (int, float) and 1 <= (setting or 0) < 1 << 63
        if not is_size and setting not in (None, inf):
            raise InvalidParameters(
                f'invalid quota {setting!r}: pass a number of bytes, math.inf for no quota, or '
                'None for what fits into the memory'
            )
        self._node, self._quota = node, quota
        self._is_automatic = setting is None
        self._setting = None if setting is None or setting == inf else int(setting)
        if quota.is_needed:
            node.add_check(self._check)

    async def run(self) -> None:
        """Keep the quota up to date. Return only if no part counts for it."""
        if self._quota.is_needed:
            await keep_updated(self._node, self._update)

    async def _update(self) -> None:
        node, limit = self._node, self._setting
        await node.ensure_linearizable()
        if protocol_version_of(node.status.in_use) < PROTOCOL:
            return
        if self._is_automatic:
            without_files = partial(quota_for, copies=COPIES_WITHOUT_FILES)
            limit = await find_automatic_quota(node, quota_for, self._quota.limit, without_files)
        if limit != self._quota.limit:
            await node.operations.administer(SET_QUOTA, limit)
            node.logger.info('the quota is %s now', 'off' if limit is None else f'{limit} bytes')

    def _check(self) -> Iterator[Problem | Gauge]:
        limit, used = self._quota.limit, self._quota.used
        yield Gauge('quota_used_bytes', used)
        yield Gauge('quota_refusals_total', self._quota.refusals)
        if limit is None:
            return
        yield Gauge('quota_bytes', limit)
        name = f'quota of {limit:,} bytes'
        if not self._is_automatic and self._setting != limit:
            text = f'The setting of {self._node.status.id} differs from the {name}.'
            yield Problem('quota', text, "The leader's setting counts: give all nodes the same.")
        if used >= limit:
            yield Problem('quota_exceeded', f'Queues refuse jobs beyond the {name}.', ADVICE)
        elif used >= NEARLY_FULL * limit:
            yield Problem('quota', f'More than {NEARLY_FULL:.0%} of the {name} is used.', ADVICE)
