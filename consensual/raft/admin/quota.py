"""Keeps the replicated quota up to date, by default sized for the voter with the least memory.

The key-value store and the parts of an object count their sizes in their own ways. For both, the
limit is replicated state, so all nodes refuse the same commands, whatever memory each of them has.
"""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from typing import TYPE_CHECKING, Protocol

from consensual._host import timeouts
from consensual._host.logs import SafeLogger
from consensual._host.memory_plan import MemoryPlan
from consensual.raft.errors import ConsensualError

if TYPE_CHECKING:
    from consensual.raft import Gauge, Problem
    from consensual.raft.node import Node

NEARLY_FULL = 0.8
"""The node reports a problem once this fraction of a quota is used."""

INTERVAL, RETRY_DELAY = 30.0, 0.2
"""Seconds between quota updates, and before a failed update is retried.

Updates are periodic because memory limits can change at run time.
"""


class QuotaAdapter(Protocol):
    """The interface through which a `QuotaKeeper` manages the quota of one kind of state machine.

    first_protocol: the first protocol version in which the state machine has a quota.
    is_automatic: whether this node derives the quota from the voter with the least memory.
    setting: the configured quota in bytes, used unless `is_automatic`; None for no quota.
    """

    first_protocol: int
    is_automatic: bool
    setting: int | None

    @property
    def requested(self) -> int | None:
        """The quota that was last written to the log, if there is one."""

    def fit(self, plan: MemoryPlan, *, has_files: bool) -> int:
        """Return the automatic quota for one voter."""

    async def write(self, limit: int | None) -> None:
        """Write the quota to the log, unless it is unchanged. Raises `ConsensualError`."""

    def check(self) -> 'Iterable[Problem | Gauge]':
        """Yield how much of the quota is used, and its problems; see `Node.add_check`."""


class QuotaKeeper:
    """Writes the quota to the log while its node leads, and registers a health check for it."""

    def __init__(self, node: 'Node', adapter: QuotaAdapter) -> None:
        self._node = node
        self._adapter = adapter
        node.add_check(adapter.check)

    async def run(self) -> None:
        """Run forever, updating the quota periodically and whenever the node's status changes."""
        has_changed = asyncio.Event()

        async def watch() -> None:
            async for _ in self._node.watch():  # a new leader, voter, or protocol version
                has_changed.set()

        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(watch())
            while True:
                has_changed.clear()
                pause = INTERVAL
                try:
                    await self._update()
                except ConsensualError as error:
                    SafeLogger(self._node.logger).debug('the quota is not set yet: %s', error)
                    pause = RETRY_DELAY
                with suppress(TimeoutError):
                    async with timeouts.timeout(pause):
                        await has_changed.wait()

    async def _update(self) -> None:
        if self._node.status.role != 'leader':
            return
        await self._node.ensure_linearizable()  # for the latest quota and protocol version
        if self._node.status.protocol_version < self._adapter.first_protocol:
            return
        if self._adapter.is_automatic:
            await self._adapter.write(await self._fit_smallest_voter())
        else:
            await self._adapter.write(self._adapter.setting)

    async def _fit_smallest_voter(self) -> int | None:
        """Return the automatic quota; None if no voter knows its memory."""
        present = self._adapter.requested
        reports = await self._node.operations.report_members(replicas=False)
        voters = self._node.status.voters
        limits = []
        for url, report in reports.items():
            if url not in voters:
                continue
            if report.memory_limit:
                plan = MemoryPlan(report.memory_limit)
                limits.append(self._adapter.fit(plan, has_files=report.disk_used is not None))
            if report.error and present is not None:
                # The unresponsive voter may have the least memory, so do not raise the quota.
                limits.append(present)
        return min(limits, default=None)
