"""Nodes in virtual time are reproducible."""

import asyncio
from random import Random
from typing import Any

from tests.support.blockable_loop import BlockableLoop
from tests.support.blockable_loop import loop as loop  # noqa: PLC0414
from tests.support.blockable_loop import second_loop as second_loop  # noqa: PLC0414
from tests.support.cluster import HEARTBEAT, NodeCluster, jitter


def test_runs_with_the_same_seeds_are_identical(
    loop: BlockableLoop, second_loop: BlockableLoop
) -> None:
    """All randomness comes from the `random` argument of the nodes.

    Each run has its own loop, so both start at the same time. From another start, rounding can
    swap timers that are due at the same instant.
    """

    async def run() -> list[Any]:
        trace = []
        async with NodeCluster('abc') as cluster:
            cluster.network.add(jitter(Random(5), HEARTBEAT / 3))
            began = asyncio.get_running_loop().time()
            for _ in range(3):
                name = cluster.name_of(cluster.leader)
                cluster.network.cut_off(name)
                rest = [other for other in 'abc' if other != name]
                new = await cluster.until_led(rest)
                await new.execute('add', name)
                cluster.network.heal()
                await cluster.until_equal()
                passed = round(asyncio.get_running_loop().time() - began, 3)
                trace.append([passed, cluster.name_of(new), new.status.term, new.status.last_index])
        return trace

    assert loop.run_until_complete(run()) == second_loop.run_until_complete(run())
