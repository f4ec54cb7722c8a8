"""A watch obeys `with_timeout`."""

import math

import pytest

from consensual import ClusterError, NodeStopped, with_timeout
from consensual.collections import Counter
from consensual.testing import Simulation


class Scene:
    """Two nodes, and a watcher that has seen the first value."""

    def __init__(self, simulation, kind):
        self.simulation = simulation
        self.nodes = simulation.start_peers(2)
        simulation.run(3)
        self.seen = []
        if kind == 'node':
            self.process = node = self.nodes[0]
            self.handle, self.counter = node.cluster, node.machine
        else:
            self.process = self.handle = simulation.client()
            self.counter = self.handle.object(Counter)

    def watch(self, timeout):
        self.results = self.handle.watch(with_timeout(self.counter.get, timeout))
        return self.follow()

    def follow(self):
        async def until_changed():
            async for count in self.results:
                self.seen.append(count)
                if count:
                    return

        call = self.process.spawn('watch', until_changed())
        self.simulation.run(1)
        return call

    def outage(self, seconds):
        self.nodes[1].crash()
        self.simulation.run(seconds)
        self.nodes[1].restart()
        self.simulation.run(4)

    def add(self):
        self.nodes[1].call(self.nodes[1].machine.add(1)).result()


@pytest.fixture(params=['node', 'client'])
def scene(request):
    with Simulation(Counter, heartbeat=0.2, is_watched=False, is_traced=False) as simulation:
        yield Scene(simulation, request.param)


@pytest.mark.parametrize('timeout', [25, math.inf])
def test_watch_outlasts_each_shorter_outage_and_logs_it_once(scene, caplog, timeout):
    call = scene.watch(timeout)
    for _ in range(2):
        scene.outage(18)
    scene.add()
    call.result(1)
    assert scene.seen == [0, 1]
    assert sum("still waiting for results of 'get'" in each for each in caplog.messages) == 2


@pytest.mark.parametrize(('timeout', 'seconds'), [(None, 5), (0.3, 5), (7, 7), (21, 21)])
def test_watch_raises_after_the_longer_of_both_timeouts_and_can_continue(scene, timeout, seconds):
    call = scene.watch(timeout)
    scene.nodes[1].crash()
    scene.simulation.run(seconds - 0.5)
    assert not call.is_done
    with pytest.raises(ClusterError):
        call.result(3)  # the loss of the leader takes some time to notice
    scene.outage(0)
    scene.add()
    scene.follow().result()
    assert scene.seen == [0, 1]


@pytest.mark.parametrize('scene', ['node'], indirect=True)
@pytest.mark.parametrize('seconds', [1, 9])
def test_watch_without_a_limit_ends_with_its_node(scene, seconds):
    call = scene.watch(math.inf)
    scene.nodes[1].crash()
    scene.simulation.run(seconds)
    scene.nodes[0].stop()
    with pytest.raises(NodeStopped):
        call.result(10)


@pytest.mark.parametrize('scene', ['client'], indirect=True)
def test_watch_without_a_limit_follows_a_cluster_that_was_replaced(scene):
    call = scene.watch(math.inf)
    for node in scene.nodes:
        node.crash()
    scene.simulation.run(10)
    for node in scene.nodes:
        node.restart(with_disk=False)
    scene.simulation.run(15)
    scene.add()
    call.result(20)
