"""Compares the states of all members from time to time.

The module `divergence` finds a node on which commands return different results. This comparison
also finds a state that differs although all results are the same.
"""

from asyncio import sleep
from contextlib import suppress
from math import inf
from typing import TYPE_CHECKING

from consensual._host.logs import SafeLogger
from consensual.raft.errors import ConsensualError, SnapshotUnsupported
from consensual.raft.guards.urls import is_among

if TYPE_CHECKING:
    from consensual.raft.node import Node

DAY = 24 * 3600.0
"""Seconds between two comparisons, unless the user chooses otherwise."""

EARLY = 5.0, 5.0, 10.0, 20.0, 40.0
"""Default delays in seconds between the first comparisons after a node's startup.

Followers make these comparisons, too, because the process that was started last is often the one
that differs: it has another version of Python, or applies its log in another way.
"""


async def verify_regularly(node: 'Node', interval: float | None) -> None:
    """Compare the states of all members every `interval` seconds while this node is the leader.

    The node logs the result. Returns only if the interval is infinite, or if the state machine
    has no `snapshot`.

    interval: seconds. None for the default: after each pause in `EARLY` if the state is small, then
        once a day. The default skips a large state if the node cannot fork, as commands would wait.
    """
    for pause in EARLY if interval is None else ():
        await sleep(pause)
        status = node.status
        # Replicas skip these comparisons: each one involves all members, and many replicas may
        # start at once.
        is_replica = is_among(status.url, status.replicas)
        if len(status.voters) + len(status.learners) > 1 and not is_replica:
            with suppress(ConsensualError):  # the next attempt follows soon
                await node.operations.verify(only_small=True)
    only_small = interval is None and not node.operations.may_fork
    while interval != inf:
        await sleep(DAY if interval is None else interval)
        if node.status.role != 'leader':
            continue
        try:
            await node.operations.verify(only_small=only_small)
        except SnapshotUnsupported as error:
            if interval is not None:  # the user expects a comparison
                SafeLogger(node.logger).warning(
                    'the states of the members cannot be compared: %s', error
                )
            return
        except ConsensualError as error:
            SafeLogger(node.logger).warning(
                'the states of the members were not compared: %s', error
            )
