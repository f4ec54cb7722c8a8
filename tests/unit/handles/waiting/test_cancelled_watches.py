"""A watch survives a cancelled step, and that step leaves nothing on the node.

`simulation/resuming` cancels all long-lived calls at random.
"""

import asyncio
import gc
import weakref
from collections.abc import AsyncGenerator
from contextlib import aclosing

import pytest

from consensual import ConsensualError, HistoryCompacted, NodeStopped
from consensual.http.client.calls import WINDOW
from consensual.machines import KeyValueStore, watch
from consensual.testing import Simulation


def simulate(machine=KeyValueStore):
    return Simulation(machine, heartbeat=0.3, is_watched=False, is_traced=False)


@pytest.fixture
def simulation():
    with simulate() as simulation:
        yield simulation


@pytest.fixture
def node(simulation):
    return simulation.start_cluster(1)[0]


@pytest.fixture
def client(simulation, node):
    client = simulation.client()
    client.call(put(client, 'first')).result()
    assert client.url == node.url
    return client


@pytest.fixture(params=['keys', 'statuses'])
def items(request, node):
    """A watch of either kind, on the node. It has exactly one item to yield."""
    node.call(put(node.node, 'first')).result()
    return watch(node.node.query, since=0) if request.param == 'keys' else node.node.watch()


async def put(handle, key):
    return (await handle.execute('put', {'key': key, 'value': 1}))['version']


async def time_out(items):
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.5):
            await anext(items)


def tasks_of(node):
    return asyncio.all_tasks(node.node.loop)


# The iterators.


def test_key_watch_resumes_after_a_timeout(client):
    async def main():
        changes = client.watch()
        await time_out(changes)
        await put(client, 'a')
        await put(client, 'b')
        assert [(await anext(changes)).key for _ in range(2)] == ['a', 'b']
        await time_out(changes)

    client.call(main()).result()


def test_key_watch_whose_steps_all_time_out_keeps_up_with_the_history(client):
    async def main():
        changes = client.watch('quiet')
        await time_out(changes)
        revisions = [await put(client, 'busy') for _ in range(3)]
        await time_out(changes)
        assert 'error' not in await client.execute('compact', {'revision': revisions[-1]})
        await put(client, 'quiet')
        assert (await anext(changes)).key == 'quiet'

    client.call(main()).result()


def test_key_watch_that_has_lost_changes_raises_at_every_step(client):
    async def main():
        changes = client.watch(since=await put(client, 'a') + 1)  # as after a restore
        for _ in range(3):
            with pytest.raises(HistoryCompacted):
                await anext(changes)
            await put(client, 'a')

    client.call(main()).result()


def test_status_watch_resumes_after_a_timeout_and_ends_with_its_node(simulation):
    node = simulation.add('n1')

    async def main():
        statuses = node.node.watch()
        await anext(statuses)
        await time_out(statuses)
        await node.node.operations.solo()
        await node.node.stop()
        assert 'leader' in [status.role async for status in statuses]
        assert await anext(statuses, 'end') == 'end'

    node.call(main()).result()


def test_watch_of_a_stopped_node_raises_at_every_step(node, items):
    async def main():
        await node.node.stop()
        for _ in range(2):
            with pytest.raises(NodeStopped):
                await anext(items)

    node.call(main()).result()


def test_watch_is_an_async_generator_that_can_be_closed(node, items):
    async def main():
        async with aclosing(items):
            assert await items.asend(None) is not None
        assert await anext(items, 'end') == 'end'
        await items.aclose()

    assert isinstance(items, AsyncGenerator)
    node.call(main()).result()


@pytest.mark.parametrize('error', [KeyError, KeyError('a')])
def test_thrown_error_is_raised_and_closes_the_watch(node, items, error):
    async def main():
        with pytest.raises(KeyError):
            await items.athrow(error)
        assert await anext(items, 'end') == 'end'

    node.call(main()).result()


def test_second_step_is_refused_until_the_first_is_cancelled(node, items):
    async def main():
        await anext(items)
        first = asyncio.ensure_future(anext(items))
        await asyncio.wait([first], timeout=0.1)
        for call in items.__anext__, items.aclose:
            with pytest.raises(RuntimeError, match='already running'):
                await call()
        first.cancel()
        await time_out(items)

    node.call(main()).result()


@pytest.mark.more
def test_break_frees_a_status_watch_but_a_waiting_task_stays_alive(simulation, node):
    def count_queues():
        gc.collect()
        return sum(type(each) is asyncio.Queue for each in gc.get_objects())

    async def follow():
        return [status async for status in node.node.watch()]

    async def main():
        for _ in range(20):
            async for _ in node.node.watch():
                break
        return weakref.ref(asyncio.create_task(follow()))

    before = count_queues()
    follower = node.call(main()).result()
    simulation.run(0.1)
    assert count_queues() <= before + 1
    assert follower() is not None


# The node and the client.


def test_cancelled_key_watch_leaves_nothing_on_the_node(simulation, node, client):
    idle = tasks_of(node)
    client.call(time_out(client.watch())).result()
    simulation.run(0.1)
    assert tasks_of(node) == idle


def test_key_watch_that_is_cancelled_in_an_outage_leaves_nothing_on_the_node(simulation):
    leader, follower = simulation.start_cluster(2)
    client = simulation.client()
    client.call(put(client, 'first')).result()
    simulation.run(1)
    idle = tasks_of(leader)
    follower.crash()
    client.call(time_out(client.watch())).result()
    simulation.run(0.1)
    assert tasks_of(leader) == idle


def test_cancelled_lock_waiter_leaves_nothing_on_the_node(simulation, node, client):
    async def hold():
        async with client.lock('printer'):
            await asyncio.Event().wait()

    client.call(hold())
    simulation.run(0.5)
    idle = tasks_of(node)
    waiter = client.call(hold())
    simulation.run(0.5)
    assert tasks_of(node) > idle
    waiter.cancel()
    simulation.run(0.5)
    assert tasks_of(node) == idle


@pytest.mark.more
def test_cancelled_key_watches_make_room_for_a_queued_call(client):
    async def main():
        steps = [asyncio.ensure_future(anext(client.watch('k', since=0))) for _ in range(WINDOW)]
        await asyncio.sleep(1)
        queued = asyncio.create_task(put(client, 'a'))
        await asyncio.wait([queued], timeout=0.5)
        assert not queued.done()
        for step in steps:
            step.cancel()
        await asyncio.wait_for(queued, 0.5)

    client.call(main()).result()


@pytest.mark.parametrize('consistency', ['linearizable', 'local'])
def test_query_of_an_application_is_not_cancelled_with_its_caller(consistency):
    finished = []

    class Calendar(KeyValueStore):
        def __init__(self):
            super().__init__()
            self.queries = {**self.queries, 'events': self.list_events}

        async def list_events(self, month):
            await asyncio.sleep(1)
            finished.append(month)

    with simulate(Calendar) as simulation:
        simulation.start_cluster(1)
        client = simulation.client()
        call = client.call(client.query('events', 'May', consistency=consistency))
        simulation.run(0.5)
        call.cancel()
        simulation.run(1)
    assert finished == ['May']


def test_open_key_watch_does_not_keep_its_client_from_a_new_cluster(simulation, node, client):
    client.call(asyncio.wait_for(anext(client.watch('quiet')), 100))
    simulation.run(1)
    node.restart(with_disk=False)
    assert node.solo().result() is None
    simulation.run(1)
    with pytest.raises(ConsensualError):
        client.call(put(client, 'a')).result()
    client.call(put(client, 'a')).result()
