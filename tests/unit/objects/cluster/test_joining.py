"""Whatever says that a joining node is ready also permits the loss of another voter."""

import logging

import pytest

from consensual.collections import Counter
from consensual.http.rest.routes import why_not_ready
from consensual.testing import Simulation
from tests.support.marks import seeds


def start_cluster(simulation, size):
    nodes = simulation.start_cluster(size)
    nodes[0].call(nodes[0].machine.add(7)).result()
    return nodes


def wait_for_ready(simulation, node):
    assert simulation.run_until(lambda: node.status.role != 'detached', 10)
    node.call(node.cluster.ready()).result()


def wait_for_probe(simulation, node):
    assert simulation.run_until(lambda: why_not_ready(node.node) is None, 10)


def wait_for_status(_simulation, node):
    async def watch():
        async for status in node.node.watch():
            if status.stable and status.role != 'detached':
                break

    node.call(watch()).result()


@pytest.mark.parametrize('seed', seeds(quick=0, more=2, total=8))
@pytest.mark.parametrize('wait', [wait_for_ready, wait_for_probe, wait_for_status])
def test_disks_can_be_replaced_in_turn_without_a_pause(wait, seed):
    with Simulation(Counter, seed=seed, write_time=0.02, is_watched=False) as simulation:
        for node in reversed(start_cluster(simulation, 3)):
            node.stop().result()
            node.restart(with_disk=False)
            wait(simulation, node)
        assert node.call(node.machine.add(1)).result() == 8


@pytest.mark.more
def test_each_of_two_joining_nodes_is_ready_when_it_votes_itself():
    with Simulation(Counter, write_time=0.02) as simulation:
        (a,) = start_cluster(simulation, ['a'])
        fast, slow = simulation.add('fast'), simulation.add('slow')
        a.attach_nodes('fast', 'slow')
        assert simulation.run_until(lambda: slow.status.role != 'detached')
        slow.disk.stall(2)
        simulation.run(0.2)
        first, second = fast.call(fast.cluster.ready()), slow.call(slow.cluster.ready())

        first.result(limit=1.5)
        assert ({*a.status.voters}, a.status.learners) == ({a.url, fast.url}, (slow.url,))
        assert not second.is_done
        second.result(limit=4)
        assert (len(a.status.voters), a.status.stable) == (3, True)


def test_replacement_is_not_stable_while_its_log_lists_only_its_predecessor():
    with Simulation(Counter, write_time=0.02) as simulation:
        leader, _, node = start_cluster(simulation, 3)
        leader.take_snapshot().result()
        node.restart(with_disk=False)
        assert simulation.run_until(lambda: node.status.role != 'detached')
        assert not node.status.stable


@pytest.fixture
def stuck():
    """A simulation in which the disk of the learner `new` hangs."""
    with Simulation(Counter, write_time=0.02, timeout=2) as simulation:
        start_cluster(simulation, 2)
        new = simulation.add('new', peers=['n1', 'new'])
        assert simulation.run_until(lambda: new.status.role != 'detached')
        new.disk.stall(20)
        simulation.run(0.2)
        yield simulation


def test_ready_waits_for_a_promotion_only_until_the_timeout(stuck, caplog):
    new, began = stuck['new'], stuck.now
    with caplog.at_level(logging.INFO):
        new.call(new.cluster.ready()).result()
    assert 2 <= stuck.now - began < 2.5
    assert new.url in new.status.learners
    assert 'new has caught up, but has not finished joining' in caplog.text


def test_voter_is_ready_while_another_node_is_joining(stuck):
    voter = stuck['n2']
    voter.call(voter.cluster.ready()).result(limit=0.2)
    assert why_not_ready(voter.node) is None


@pytest.mark.more
def test_ready_waits_for_a_dropped_learner_that_joins_again():
    with Simulation(Counter, write_time=0.02, heartbeat=0.5, timeout=300) as simulation:
        leader, _, node = start_cluster(simulation, 3)
        node.restart(with_disk=False)
        assert simulation.run_until(lambda: node.status.role != 'detached')
        node.disk.stall(0.5)
        ready = node.call(node.cluster.ready())
        simulation.run(0.3)
        simulation.isolate(node.name)
        assert simulation.run_until(lambda: leader.status.stable, 200)
        simulation.heal()
        ready.result()
        assert (node.status.role, node.status.stable) == ('follower', True)


def test_ready_returns_quietly_when_the_joining_node_stops(caplog):
    with Simulation(Counter, write_time=0.02) as simulation:
        start_cluster(simulation, 2)
        new = simulation.add('new', peers=['n1', 'new'])
        assert simulation.run_until(lambda: new.status.role != 'detached')
        new.disk.stall(1)
        ready = new.call(new.cluster.ready())
        simulation.run(0.3)
        assert not ready.is_done
        with caplog.at_level(logging.INFO):
            new.spawn('stop', new.node.stop())
            assert ready.result(limit=2) is None
        assert 'has not finished joining' not in caplog.text


def test_replica_stays_ready_while_it_is_promoted():
    with Simulation(Counter, write_time=0.02) as simulation:
        (a,) = start_cluster(simulation, ['a'])
        replica = simulation.add('r', peers=['a'], voter=False)
        replica.call(replica.cluster.ready()).result(limit=1)
        promotion = a.promote('r')
        assert simulation.run_until(lambda: promotion.is_done or bool(why_not_ready(replica.node)))
        assert why_not_ready(replica.node) is None
