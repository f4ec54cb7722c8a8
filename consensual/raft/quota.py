"""Keeps a quota in the log that fits the memory of the smallest voter.

The key-value store and the parts of an object count their sizes in their own ways. For both, the
limit is replicated state, so all nodes refuse the same commands, whatever memory each of them has.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TYPE_CHECKING

from consensual.raft.errors import ConsensualError

if TYPE_CHECKING:
    from consensual.raft.node import Node

NEARLY_FULL = 0.8
"""The share of a quota from which it is a problem."""

INTERVAL, RETRY_DELAY = 30.0, 0.2
"""Seconds between two updates, as memory limits can change; and after one that has failed."""


async def keep_updated(node: 'Node', update: Callable[[], Awaitable[None]]) -> None:
    """Call `update` on the leader whenever the quota in the log may be out of date. Never return.

    update: writes the quota to the log if that has another. It may raise `ConsensualError`.
    """
    has_changed = asyncio.Event()

    async def watch() -> None:
        async for _ in node.watch():  # a new leader, a new voter, or a new protocol version
            has_changed.set()

    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(watch())
        while True:
            has_changed.clear()
            pause = INTERVAL
            try:
                if node.status.role == 'leader':
                    await update()
            except ConsensualError as error:
                node.logger.debug('the quota is not set yet: %s', error)
                pause = RETRY_DELAY
            with suppress(TimeoutError):
                async with asyncio.timeout(pause):
                    await has_changed.wait()


async def find_automatic_quota(
    node: 'Node',
    quota_for: Callable[[int], int],
    present: int | None,
    without_files: Callable[[int], int] | None = None,
) -> int | None:
    """Return the quota for the smallest voter; None if no voter knows its memory.

    quota_for: returns the quota for that many bytes of memory.
    present: the quota in the log, if there is one.
    without_files: replaces `quota_for` for a voter that keeps its snapshots in memory.
    """
    reports, voters = await node.operations.report_members(replicas=False), node.status.voters
    of_voters = [report for url, report in reports.items() if url in voters]
    limits = []
    for report in of_voters:
        rule = without_files if without_files and report.disk_used is None else quota_for
        if report.memory_limit:
            limits.append(rule(report.memory_limit))
    if present is not None and any(report.error for report in of_voters):
        limits.append(present)  # the silent voter may be the smallest
    return min(limits, default=None)
