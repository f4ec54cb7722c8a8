"""Conditions on old state, and timeouts in an outage or on a slow link."""

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest

from consensual import BulkCall, ClusterError, OutcomeUnknown, with_timeout
from consensual.raft.commands.handlers import Outcome
from consensual.testing import Simulation
from tests.support.objects.shelf import in_virtual_time
from tests.unit.handles.bank import Bank


@pytest.fixture
def simulation() -> Iterator[Simulation]:
    with Simulation(Bank, seed=1, is_traced=False) as simulation:
        yield simulation


def test_condition_on_a_follower_sees_a_completed_command(simulation: Simulation) -> None:
    leader, follower, _ = simulation.start_cluster(3)
    follower.call(follower.machine.deposit('bob', 1)).result()
    leader.call(leader.machine.deposit('ann', 10)).result()
    assert 'ann' not in follower.machine.balances
    assert follower.call(follower.machine.withdraw('ann', 3)).result() == 7


def begin_outage(simulation: Simulation, nodes: list[Any], kind: str) -> None:
    if kind == 'dropped packets':
        simulation.isolate('c1')
    else:
        for node in nodes if kind == 'no node' else nodes[1:]:
            node.crash()


@pytest.mark.parametrize(
    ('outage', 'limit'), [('no node', 0.6), ('no majority', 1.2), ('dropped packets', 1.6)]
)
@pytest.mark.more
def test_client_keeps_the_timeout_of_a_condition(simulation, outage: str, limit: float) -> None:
    nodes, client = simulation.start_cluster(3), simulation.client()
    put = client.object(Bank).jobs.put
    assert client.call(with_timeout(put, 1e-6)('a short timeout does as much as 0')).result() == 1
    begin_outage(simulation, nodes, outage)
    began_at = simulation.now
    with pytest.raises((TimeoutError, OutcomeUnknown)):
        client.call(with_timeout(put, 0.5)('mail')).result()
    assert 0.499 < simulation.now - began_at < limit


@pytest.mark.parametrize('outage', ['no node', 'no majority', 'dropped packets'])
@pytest.mark.parametrize('timeout', [1, 5])
@pytest.mark.more
def test_client_keeps_the_timeout_of_a_watch(simulation, outage: str, timeout: float) -> None:
    nodes, client = simulation.start_cluster(3), simulation.client()
    results = client.watch_query('echo', timeout=timeout)
    client.call(anext(results)).result()
    waiting = client.call(anext(results))
    simulation.run(1)
    begin_outage(simulation, nodes, outage)
    began_at = simulation.now
    with pytest.raises(ClusterError):
        waiting.result()
    assert 0.8 * timeout < simulation.now - began_at < timeout + 1.5


@pytest.mark.more
def test_watch_goes_on_at_another_node_if_its_own_is_frozen(simulation: Simulation) -> None:
    (leader, follower, _), client = simulation.start_cluster(3), simulation.client()
    client.call(client.object(Bank).deposit('ann', 1)).result()
    results = client.watch_query('balance', {'name': 'ann'}, timeout=1)
    client.call(anext(results)).result()
    waiting = client.call(anext(results))
    simulation.run(1)
    leader.pause(10)
    follower.call(follower.machine.deposit('ann', 1))
    assert waiting.result() == 2


async def time_rounds(latency: float, cost: float) -> list[float]:
    """Return the seconds of each round of 150 commands with a timeout of 1 s."""
    seconds = []

    async def send(round_: Any, _: float) -> None:
        seconds.append(latency + cost * len(round_.actions))
        await asyncio.sleep(seconds[-1])
        round_.outcomes += [Outcome(None) for _ in round_.actions]

    assert len([each async for each in BulkCall([('add', 1)] * 150, send, 1)]) == 150
    return seconds


@in_virtual_time
async def test_rounds_grow_on_a_slow_link() -> None:
    assert sum(await time_rounds(latency=0.16, cost=0)) < 2.5


@in_virtual_time
@pytest.mark.parametrize('cost', [0.01, 0.16, 0.39, 0.7])
async def test_rounds_of_slow_commands_stay_within_their_timeout(cost: float) -> None:
    assert max(await time_rounds(latency=0, cost=cost)) < 0.8
