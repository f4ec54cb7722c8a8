"""`Simulation.handler_errors` has the exceptions of timers and jobs, which reach no caller."""

import asyncio
import logging
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

import pytest

from consensual import Lease, ProcessorFailed, command, context, on_lease_end
from consensual.collections import Queue, Retry
from consensual.testing import Simulation, settle


@dataclass
class Kitchen:
    orders: Queue[str] = field(default_factory=Queue[str])
    cooks: list[int] = field(default_factory=list)

    @command
    def set_alarm(self, dish: str) -> None:
        context().call_later(1, self.ring, dish)

    @command
    def ring(self, dish: str) -> None:
        if dish != 'soup':
            raise KeyError(dish)

    @command
    def hire(self, lease: Lease) -> None:
        self.cooks.append(lease)

    @on_lease_end
    def dismiss(self, lease: Lease) -> None:
        if lease in self.cooks:
            raise ValueError('no other cook')


@pytest.fixture(name='simulation')
def start_cluster() -> Iterator[Simulation[Kitchen]]:
    with Simulation(Kitchen) as simulation:
        simulation.start_cluster(3)
        yield simulation


def errors_of(simulation: Simulation[Any]) -> list[str]:
    return [*map(repr, simulation.handler_errors)]


def test_timer_is_listed_once_for_all_nodes_and_replays(simulation: Simulation[Kitchen]) -> None:
    node = simulation['n1']
    for dish in ('egg', 'soup', 'egg', 'rice'):
        node.call(node.machine.set_alarm(dish)).result()
    simulation.run(2)
    node.restart()
    settle(simulation)
    assert errors_of(simulation) == ["KeyError('egg')", "KeyError('egg')", "KeyError('rice')"]


def test_command_with_a_caller_is_not_listed(simulation: Simulation[Kitchen]) -> None:
    node = simulation['n1']
    with pytest.raises((KeyError, ProcessorFailed)):
        node.call(node.machine.ring('egg')).result()
    assert simulation.handler_errors == []


def test_handler_at_the_end_of_a_lease_is_listed(simulation: Simulation[Kitchen]) -> None:
    node = simulation['n1']

    async def cook() -> None:
        async with node.cluster.lease() as lease:
            await node.machine.hire(lease)

    node.call(cook()).result()
    settle(simulation)
    assert errors_of(simulation) == ["ValueError('no other cook')"]


@pytest.mark.parametrize('is_async', [False, True])
@pytest.mark.parametrize('is_client', [False, True])
def test_each_failed_attempt_is_listed_even_without_a_log(
    simulation: Simulation[Kitchen],
    caplog: pytest.LogCaptureFixture,
    *,
    is_client: bool,
    is_async: bool,
) -> None:
    caplog.set_level(logging.CRITICAL, 'consensual')
    process: Any = simulation.client() if is_client else simulation['n2']
    kitchen: Kitchen = process.object(Kitchen) if is_client else process.machine

    def cook(dish: str) -> None:
        if dish != 'soup':
            raise KeyError(dish)

    async def cook_slowly(dish: str) -> None:
        await asyncio.sleep(1)
        cook(dish)

    retry = Retry(attempts=2, delay=0.1)
    process.call(kitchen.orders.put_many(['egg', 'soup']))
    process.spawn('worker', kitchen.orders.work(cook_slowly if is_async else cook, retry=retry))
    simulation.run(10)
    assert errors_of(simulation) == ["KeyError('egg')"] * 2


def test_failed_run_of_an_exclusive_job_is_listed(simulation: Simulation[Kitchen]) -> None:
    dishes = iter(['egg', 'soup'])

    async def taste(_: int) -> str:
        return {'soup': 'good'}[next(dishes)]

    client = simulation.client()
    assert client.call(client.run_exclusively('taste', taste)).result() == 'good'
    assert errors_of(simulation) == ["KeyError('egg')"]


def test_caller_cannot_change_the_list(simulation: Simulation[Kitchen]) -> None:
    simulation.handler_errors.append(KeyError())
    assert simulation.handler_errors == []


def test_unwatched_simulation_does_not_claim_that_there_were_no_errors() -> None:
    with pytest.raises(ValueError, match='is_watched=True'):
        errors_of(Simulation(Kitchen, is_watched=False))
