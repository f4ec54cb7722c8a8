"""`Simulation(quota=…)` limits queues as a `Cluster` does."""

from collections.abc import Callable

import pytest

from consensual import InvalidParameters, Overloaded, with_timeout
from consensual.collections import Queue
from consensual.testing import SimulatedNode, Simulation, settle
from tests.soak.cluster import Store


def put_large_job(node: SimulatedNode[Queue[str]]) -> int:
    return node.call(with_timeout(node.machine.put, 0.5)('x' * 2000)).result()


def stop_and_start(node: SimulatedNode) -> None:
    node.stop().result()
    node.start()


@pytest.mark.parametrize('interrupt', [lambda _: None, stop_and_start, SimulatedNode.restart])
def test_queue_refuses_jobs_beyond_the_quota(interrupt: Callable[[SimulatedNode], None]) -> None:
    with Simulation(Queue[str], quota=1000) as simulation:
        node = simulation.add('n1')
        simulation.run(0.1)
        interrupt(node)
        node.operations.solo(force=True).result()
        simulation.run(1)
        put_large_job(node)
        with pytest.raises(Overloaded):
            put_large_job(node)
        assert 'quota_exceeded' in [problem.kind for problem in node.node.problems()]
        settle(simulation)


def test_log_has_only_the_commands_of_the_test_without_a_quota() -> None:
    with Simulation(Queue[str]) as simulation:
        (node,) = simulation.start_cluster(1)
        simulation.run(1)
        assert [put_large_job(node), put_large_job(node)] == [1, 2]
        assert len(simulation.applied) == 2


def test_invalid_quota_is_refused() -> None:
    with pytest.raises(InvalidParameters, match='quota'):
        Simulation(Queue[str], quota=0)


def test_quota_needs_a_replicated_object() -> None:
    with Simulation(Store, quota=1000) as simulation, pytest.raises(TypeError, match='quota'):
        simulation.add('n1')
