"""Clients watch queries, wait for conditions and use ready parts, over real connections."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from consensual import (
    BlockingClient,
    Client,
    Cluster,
    ClusterError,
    ProcessorFailed,
    TooManyWaiting,
    with_timeout,
)
from consensual.testing.free_ports import free_url
from tests.support.objects.shared_parts import Mail, Shared, take_one
from tests.support.objects.shelf import Shelf, by_role, collect
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio


@asynccontextmanager
async def served(make_state, count: int = 1, **options):
    """Yield running nodes, and a client of them."""
    urls = [free_url() for _ in range(count)]
    nodes = [Cluster(url, peers=urls, state=make_state(), data=None) for url in urls]
    async with asyncio.timeout(120), AsyncExitStack() as stack:
        await asyncio.gather(*map(stack.enter_async_context, nodes))
        yield nodes, await stack.enter_async_context(Client(urls, **{'timeout': 30, **options}))


def count_watches(nodes) -> int:
    return sum(each.node.client_sessions.watch_count for each in nodes)


async def test_watcher_and_waiter_go_on_at_another_node() -> None:
    async with served(Shelf, 3) as (nodes, client):
        shelf = client.object(Shelf)
        watching = asyncio.create_task(collect(client.watch(shelf.count), values := []))
        waiting = asyncio.create_task(shelf.take(2))
        await shelf.add(1)
        await until(lambda: values[-1:] == [1] and count_watches(nodes) == 2)
        await by_role(nodes)[0].stop()
        await shelf.add(4)
        assert await waiting == 3
        await until(lambda: values[-1] == 3)
        watching.cancel()


async def test_watcher_learns_that_no_node_is_left() -> None:
    async with served(Shelf) as ([node], client):
        counts = client.watch_query('count', timeout=2)
        watching = asyncio.create_task(collect(counts, values := []))
        await until(lambda: values == [0])
        await node.stop()
        with pytest.raises(ClusterError):
            await watching


async def test_watch_that_is_cancelled_or_times_out_leaves_nothing_on_the_node() -> None:
    async with served(Shelf) as (nodes, client):
        shelf = client.object(Shelf)
        watching = asyncio.create_task(collect(client.watch(shelf.count), []))
        with pytest.raises(TimeoutError):
            await with_timeout(shelf.take, 0.1)()
        watching.cancel()
        await until(lambda: count_watches(nodes) == 0)
        with pytest.raises(ProcessorFailed, match='ZeroDivisionError'):
            await anext(client.watch(shelf.count, 0))
        await shelf.add(1)
        assert await client.execute_when('take', {'count': 1}) == 0


async def test_watches_beyond_the_limit_are_refused_and_commands_go_on() -> None:
    async with served(Shelf) as (nodes, client):
        shelf = client.object(Shelf)
        surplus, *watches = (client.watch(shelf.count) for _ in range(1025))
        await asyncio.gather(*map(anext, [surplus, *watches]))
        tasks = [asyncio.create_task(collect(each, [])) for each in watches]
        await until(lambda: count_watches(nodes) == 1024)
        with pytest.raises(TooManyWaiting, match='1024 watches'):
            await anext(surplus)
        await shelf.add(0)
        for task in tasks:
            task.cancel()


async def test_client_works_on_jobs() -> None:
    async with served(Shared) as (_, client):
        shared = client.object(Shared)
        taking = asyncio.create_task(take_one(shared.mails))
        await shared.send(Mail('ann'))
        assert (await taking, await shared.start.wait()) == (Mail('ann'), 0)


async def test_blocking_client_works_on_jobs_and_watches() -> None:
    def work(url) -> list:
        with BlockingClient([url], timeout=30) as client:
            shared = client.object(Shared)
            counts = client.watch(shared.sent.get)
            before = next(counts)
            shared.send(Mail('ann'))
            with shared.mails.take() as mail:
                return [before, next(counts), mail, shared.start.wait()]

    async with served(Shared) as ([node], _):
        assert await asyncio.to_thread(work, node.node.url) == [0, 1, Mail('ann'), 0]
