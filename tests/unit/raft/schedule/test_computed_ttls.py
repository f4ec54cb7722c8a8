"""Leases whose `ttl` is computed, so that no two of them have the same."""

import asyncio
import gc
import weakref
from itertools import count
from typing import Any

import pytest

from consensual.raft.calls.lease_holder import LeaseHolder
from consensual.raft.commands.built_in import OPEN_LEASE, RENEW_LEASES
from tests.support.heap import only_new_objects
from tests.support.marks import in_virtual_time
from tests.support.objects.shelf import Shelf
from tests.support.objects.workers import one_node

pytestmark = in_virtual_time


class Seconds(float):
    """Unlike a plain float, this can have weak references."""


@pytest.mark.parametrize('blocks', [1, 4], ids=['single blocks', 'with spare leases'])
async def test_ended_ttls_are_forgotten_while_other_leases_are_held_and_opened(blocks: int) -> None:
    async def execute(action: str, parameters: Any, **_: Any) -> Any:
        if action == OPEN_LEASE and parameters['ttl'] == 1000:
            await asyncio.sleep(200)
        return [1] * len(parameters) if action == RENEW_LEASES else [next(numbers), 1]

    async def hold(ttl: float) -> None:
        async with holder.hold(ttl):
            pass

    numbers = count()
    holder = LeaseHolder(execute, lambda: str(next(numbers)))
    with only_new_objects():
        ttls = [Seconds(20 + number / 100) for number in range(5)]
        remembered = weakref.WeakSet(ttls)
        async with holder.hold(60):
            opening = asyncio.create_task(hold(1000))
            while ttls:
                for _ in range(blocks):
                    await hold(ttls[-1])
                ttls.pop()
                await asyncio.sleep(2)
            await asyncio.sleep(60)
            gc.collect()
            assert [*remembered] == []
            await opening


@pytest.mark.parametrize('ttls', [(60, 1), (1, 60)])
async def test_short_lease_is_renewed_in_time_beside_a_long_one(ttls: tuple[int, int]) -> None:
    async with (
        one_node(Shelf()) as cluster,
        cluster.lease(ttl=ttls[0]) as first,
        cluster.lease(ttl=ttls[1]) as second,
    ):
        await asyncio.sleep(3)
        assert all(map(cluster.node.schedule.has_lease, [first, second]))
