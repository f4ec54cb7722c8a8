"""A lock, a lease or a permit is for one `async with`. A second one says so."""

import asyncio
import gc
from contextlib import AsyncExitStack
from typing import Any

import pytest

from consensual import check_held
from consensual.collections import Semaphore
from tests.support.objects.clusters import one_node

pytestmark = [
    pytest.mark.asyncio,
    pytest.mark.looptime,
    pytest.mark.parametrize(
        'open_block',
        [lambda it: it.lock('printer'), lambda it: it.lease(), lambda it: it.state.acquire()],
        ids=['lock', 'lease', 'permit'],
    ),
]


async def test_second_use_says_what_to_do_and_does_not_end_the_first(open_block: Any) -> None:
    async def enter_again() -> None:
        with pytest.raises(RuntimeError, match='again for each `async with`'):
            async with kept:
                pass

    async with one_node(Semaphore(1)) as cluster:
        kept = open_block(cluster)
        async with kept:
            await enter_again()
            check_held()
        await enter_again()


async def test_decorated_function_gets_a_new_block_for_each_call(open_block: Any) -> None:
    async with one_node(Semaphore(1)) as cluster:

        @open_block(cluster)
        async def double(number: int) -> int:
            check_held()
            return 2 * number

        assert [await double(1), await double(2)] == [2, 4]


async def test_block_that_nothing_refers_to_stays_held(open_block: Any) -> None:
    async def hold() -> None:
        await AsyncExitStack().enter_async_context(open_block(cluster))
        gc.collect(1)
        await asyncio.sleep(15)
        check_held()

    async with one_node(Semaphore(1)) as cluster:
        await asyncio.create_task(hold())


async def test_block_has_no_truth_value(open_block: Any) -> None:
    async with one_node(Semaphore(1)) as cluster:
        with pytest.raises(TypeError, match='write `async with'):
            bool(open_block(cluster))
