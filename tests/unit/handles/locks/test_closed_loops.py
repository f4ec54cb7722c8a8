"""Callers that a closed event loop has left behind do not block those of the next loop."""

import asyncio
import gc
import sys
from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.blockable_loop import BlockableLoop
from tests.support.blockable_loop import loop as loop  # noqa: PLC0414 - a fixture
from tests.support.blockable_loop import second_loop as second_loop  # noqa: PLC0414
from tests.support.objects.clusters import one_node
from tests.unit.handles.locks.lock_costs import seconds_to_acquire


@pytest.fixture(autouse=True)
def drop_abandoned_calls(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """They cannot clean up without their loop, and their errors would fail a later test."""
    monkeypatch.setattr(sys, 'unraisablehook', lambda _: None)
    yield
    for _ in range(3):  # their cleanup leaves further garbage
        gc.collect()


@pytest.mark.parametrize('seconds', [0.05, 1], ids=['choosing a strategy', 'waiting'])
def test_waiter_gets_the_lock_although_a_closed_loop_has_left_another_caller_behind(
    loop: BlockableLoop, second_loop: BlockableLoop, seconds: float
) -> None:
    """Otherwise it could keep the lock for ever, without knowing that it has got it."""
    cluster = one_node()
    query = cluster.node.query

    async def query_slowly(*call: Any, **options: Any) -> Any:
        await asyncio.sleep(0.1)
        return await query(*call, **options)

    async def abandon_a_caller() -> asyncio.Task[float]:
        await cluster.start()
        vars(cluster.node)['query'] = query_slowly
        await cluster.node.execute('@locks.acquire', {'name': 'x', 'owner': 'other', 'ttl': 3})
        caller = asyncio.create_task(seconds_to_acquire(cluster, ttl=2))
        await asyncio.sleep(seconds)
        return caller

    async def restart() -> None:
        async with cluster, asyncio.timeout(10):
            await seconds_to_acquire(cluster)

    abandoned = loop.run_until_complete(abandon_a_caller())
    loop.close()
    second_loop.run_until_complete(restart())
    assert not abandoned.done()
