"""A call that waits logs an outage once, and its timeout names it."""

import asyncio
from functools import partial

import pytest

from consensual import with_timeout
from consensual.collections import Barrier, Queue
from consensual.machines import KeyValueStore
from consensual.testing import Simulation


class Scene:
    """A full queue on two nodes, and a caller that an outage cuts off."""

    def __init__(self, simulation, kind):
        self.simulation = simulation
        nodes = simulation.start_cluster(2)
        self.down = nodes if kind == 'client' else nodes[1:]
        self.reason = 'no node respond' if kind == 'client' else 'leader'
        if kind == 'node':
            self.call, self.queue = nodes[0].call, nodes[0].machine
        else:
            client = simulation.client('caller')
            self.call, self.queue = client.call, client.object(Queue[str])
        self.job = self.call(self.queue.put('first')).result()

    def begin_outage(self):
        for node in self.down:
            node.crash()

    def end_outage(self):
        for node in self.down:
            node.restart()


@pytest.fixture(params=['client', 'client of a minority', 'node'])
def scene(request):
    make = partial(Queue[str], max_size=1)
    with Simulation(make, seed=1, heartbeat=0.3, is_traced=False) as simulation:
        yield Scene(simulation, request.param)


def count_warnings(caplog):
    return sum('still waiting' in message for message in caplog.messages)


@pytest.mark.parametrize('key', [None, 'key'])
@pytest.mark.parametrize('seconds', [2, 9])
def test_timeout_of_a_put_names_the_outage(scene, seconds, key):
    scene.begin_outage()
    scene.simulation.run(4)
    with pytest.raises(TimeoutError, match=scene.reason):
        scene.call(with_timeout(scene.queue.put, seconds)('mail', key=key)).result()


def test_timeout_of_a_put_names_an_outage_that_began_during_its_wait(scene):
    put = scene.call(with_timeout(scene.queue.put, 5)('mail'))
    scene.simulation.run(1)
    scene.begin_outage()
    with pytest.raises(TimeoutError, match=scene.reason):
        put.result()


def test_timeout_of_a_put_names_the_full_queue_after_the_outage(scene):
    scene.begin_outage()
    put = scene.call(with_timeout(scene.queue.put, 20)('mail'))
    scene.simulation.run(10)
    scene.end_outage()
    with pytest.raises(TimeoutError, match='the queue was full'):
        put.result()


@pytest.mark.more
def test_puts_log_each_outage_once_and_a_full_queue_never(scene, caplog):
    async def put_all():
        await asyncio.gather(*(scene.queue.put('mail', key=key) for key in (None, 'a', 'b')))

    scene.call(put_all())
    for outages in range(2):
        scene.simulation.run(15)
        assert count_warnings(caplog) == outages
        scene.begin_outage()
        scene.simulation.run(20)
        assert count_warnings(caplog) == outages + 1
        scene.end_outage()


@pytest.mark.parametrize(('seconds', 'reason'), [(2, 'has not responded'), (9, 'leader|no node')])
def test_timeout_of_a_wait_names_the_outage(scene, seconds, reason):
    scene.begin_outage()
    with pytest.raises(TimeoutError, match=reason):
        scene.call(scene.queue.wait(scene.job, timeout=seconds)).result()


@pytest.mark.more
def test_waits_log_an_outage_once_and_forget_it_afterwards(scene, caplog):
    """So many calls share a watch."""
    waits = [scene.call(scene.queue.wait(scene.job, timeout=30)) for _ in range(6)]
    scene.simulation.run(1)
    scene.begin_outage()
    scene.simulation.run(18)
    scene.end_outage()
    for wait in waits:
        with pytest.raises(TimeoutError, match='had not ended'):
            wait.result()
    assert count_warnings(caplog) == 1


def test_timeout_of_a_take_names_the_outage(scene):
    async def take():
        async with scene.queue.take(timeout=1):
            pass

    scene.begin_outage()
    with pytest.raises(TimeoutError, match='does not respond'):
        scene.call(take()).result()


def test_timeout_of_a_barrier_names_the_outage():
    with Simulation(partial(Barrier, 2), seed=1, is_traced=False) as simulation:
        node, other = simulation.start_cluster(2)
        with pytest.raises(TimeoutError, match='too few callers'):
            node.call(node.machine.wait(timeout=1)).result()
        other.crash()
        with pytest.raises(TimeoutError, match='s: the cluster does not respond'):
            node.call(node.machine.wait(timeout=1)).result()


def test_watch_of_keys_logs_an_outage_once(caplog):
    async def watch(client):
        async for _ in client.watch('', since=0):
            pass

    with Simulation(KeyValueStore, seed=1, is_traced=False) as simulation:
        (node,) = simulation.start_cluster(1)
        simulation.client('watcher', main=watch)
        node.crash()
        simulation.run(130)
    assert count_warnings(caplog) == 1
