"""The simulator neither hangs on a correct program, nor blames it."""

import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from inspect import CORO_CLOSED, getcoroutinestate
from itertools import count
from typing import Any
from uuid import uuid4

import pytest

from consensual import ClusterError, command
from consensual.collections import Counter
from consensual.testing import InvariantsBroken, SimulatedNode, Simulation, settle

ATTEMPTS = 500


async def repeat(attempt: Callable[[], Awaitable[Any]]) -> Any:
    for _ in range(ATTEMPTS):
        with suppress(ClusterError):
            return await attempt()
    pytest.fail('all attempts were refused')


async def take_lock(node: SimulatedNode) -> None:
    async with node.cluster.lock('door'):
        pass


CALLS: dict[str, Callable[[SimulatedNode], Awaitable[Any]]] = {
    'method': lambda node: node.machine.add(1),
    'lock': take_lock,
    'read of Node': lambda node: node.node.ensure_linearizable(),
    'operation of Node': lambda node: node.node.operations.detach_nodes([node.url]),
}


@pytest.mark.parametrize('name', CALLS)
def test_retries_without_a_pause_last_until_a_wiped_node_is_back(name: str) -> None:
    with Simulation(Counter) as simulation:
        node = simulation.start_cluster(3)[2]
        node.restart(with_disk=False)
        node.call(repeat(lambda: CALLS[name](node))).result()


def test_retries_by_the_test_itself_last_until_a_stopped_node_is_back() -> None:
    with Simulation(Counter) as simulation:
        node = simulation.start_cluster(3)[2]
        node.stop().result()
        simulation.timeline.call_later(0.5, node.start)
        assert any(node.enqueue('add', {'amount': 1}).result() is None for _ in range(ATTEMPTS))


def test_calls_that_are_refused_together_take_no_time() -> None:
    with Simulation(Counter) as simulation:
        node = simulation.add('n1')
        calls = [node.call(node.machine.add(1)) for _ in range(200)]
        simulation.run(0)
        assert all(isinstance(call.error, ClusterError) for call in calls)


def test_recorded_call_is_closed_if_its_node_crashes_before_it_starts() -> None:
    """Otherwise Python warns that the test has never awaited it."""
    with Simulation(Counter) as simulation:
        (node,) = simulation.start_cluster(1)
        adding = node.machine.add(1)
        node.call(simulation.history.record('ann', ('add', 1), adding))
        node.crash()
        assert getcoroutinestate(adding) == CORO_CLOSED


class WithAttribute(Exception):
    def __init__(self) -> None:
        self.error_id = uuid4().hex
        self.raised_at = time.time()


@dataclass
class WithField(Exception):
    error_id: str = field(default_factory=lambda: uuid4().hex)


class WithText(Exception):
    def __init__(self) -> None:
        super().__init__(f'error {uuid4()}')


@pytest.mark.parametrize('is_declared', [True, False])
@pytest.mark.parametrize('error', [WithAttribute, WithField, WithText])
def test_exception_may_have_an_id_or_a_time(error: type[Exception], is_declared: bool) -> None:
    class Shop:
        @command(raises=error if is_declared else ())
        def sell(self) -> None:
            raise error

    with Simulation(Shop) as simulation:
        node = simulation.start_cluster(3)[0]
        call = node.call(node.machine.sell())
        simulation.run(0.3)
        for each in simulation:
            each.take_snapshot()
        settle(simulation)
        assert isinstance(call.error, error) == is_declared
        assert all(each.status.snapshot_index for each in simulation)


def test_exception_whose_class_differs_between_nodes_is_found() -> None:
    runs = count()

    def sell(_: None) -> None:
        raise KeyError if next(runs) else ValueError

    with (
        pytest.raises(InvariantsBroken, match='applied_is_the_same_everywhere'),
        Simulation(lambda: {'sell': sell}) as simulation,
    ):
        simulation.start_cluster(3)[1].enqueue('sell').result()
