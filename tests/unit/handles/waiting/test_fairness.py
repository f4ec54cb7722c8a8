"""Which waiters a change wakes, and that no process starves."""

import asyncio
from collections import Counter
from dataclasses import dataclass, field
from typing import Any

import pytest

from consensual import ProcessorFailed, command, direct, with_timeout
from consensual.collections import Queue
from consensual.raft.driver.requests.lines import Line
from consensual.testing import Simulation
from tests.support.objects.shelf import in_virtual_time, start
from tests.unit.handles.depot import Depot
from tests.unit.handles.depot import simulation as simulation  # noqa: PLC0414 - a fixture


def line_up(simulation: Simulation, count: int, *, has_session: bool = True) -> list[Any]:
    """Return the calls of so many clients, which begin to wait one after another."""
    calls = []
    for number in range(count):
        client = simulation.client()
        shelf = client.object(Depot).shelf
        client.call(shelf.add(0) if has_session else shelf.count()).result()
        calls.append(client.call(shelf.take(who=str(number))))
        simulation.run(0.03)
    return calls


@pytest.mark.parametrize('has_session', [True, False])
def test_change_wakes_only_the_client_that_has_waited_longest(simulation, has_session) -> None:
    (node,) = simulation.start_cluster(1)
    node.call(node.machine.shelf.add(0)).result()  # opens its session
    calls = line_up(simulation, 6, has_session=has_session)
    for served in 1, 2, 3:
        before = node.status.applied_count
        node.call(node.machine.shelf.add(1)).result()
        simulation.run(0.3)
        assert [call.is_done for call in calls] == [True] * served + [False] * (6 - served)
        assert node.status.applied_count - before == (2 if has_session else 3)


def test_change_that_serves_all_wakes_them_in_a_few_round_trips(simulation) -> None:
    (node,) = simulation.start_cluster(1)
    calls = line_up(simulation, 15)
    began_at = simulation.now
    node.call(node.machine.shelf.add(15))
    calls[0].result()
    for_one = simulation.now - began_at
    assert sorted(call.result() for call in calls) == [*range(15)]
    assert simulation.now - began_at < 6 * for_one


def test_dead_waiters_delay_a_job_briefly_and_use_no_attempt(simulation) -> None:
    async def receive(jobs: Queue[int]) -> int:
        async with jobs.receive() as delivery:
            return delivery.attempt

    (node,) = simulation.start_cluster(1)
    for client in (clients := [simulation.client() for _ in range(8)]):
        last = client.call(receive(client.object(Depot).jobs))
        simulation.run(0.1)
    for client in clients[:-1]:
        client.pause(60)
    node.call(node.machine.jobs.put(1)).result()
    assert last.result(limit=0.5) == 1


def test_short_timeout_makes_an_attempt_during_the_turn_of_another(simulation) -> None:
    (node,), client = simulation.start_cluster(1), simulation.client()
    client.call(client.object(Depot).shelf.take())
    simulation.run(0.2)
    client.pause(60)
    node.call(node.machine.shelf.add(1)).result()
    assert node.call(with_timeout(node.machine.shelf.take, 0.01)()).result() == 0


async def use_permit(depot: Depot, seconds: float, turns: Counter[str], name: str) -> None:
    while True:
        async with depot.permit.acquire():
            turns[name] += 1
            await asyncio.sleep(seconds)


@pytest.mark.parametrize('seconds', [0, 0.2])
@pytest.mark.more
def test_processes_on_all_nodes_and_a_client_share_a_permit(simulation, seconds) -> None:
    nodes, client, turns = start(simulation), simulation.client(), Counter[str]()
    for node in nodes:
        node.call(use_permit(node.machine, seconds, turns, node.name))
    client.call(use_permit(client.object(Depot), seconds, turns, 'client'))
    simulation.run_until(lambda: turns.total() >= 30)
    assert (len(turns), min(turns.values()) >= 3) == (4, True), turns


@pytest.mark.more
def test_client_that_always_succeeds_lets_a_slower_one_in(simulation) -> None:
    (_, slow, _), fast, turns = start(simulation), simulation.client(), Counter[str]()
    fast.call(use_permit(fast.object(Depot), 0.02, turns, 'fast'))
    simulation.run_until(lambda: turns['fast'] > 3)
    slow.slow_down(0.003)
    slow.call(use_permit(slow.machine, 0.02, turns, 'slow'))
    simulation.run_until(lambda: turns['slow'] > 1, limit=2)


@pytest.mark.more
def test_follower_that_applies_late_gets_its_turn(simulation) -> None:
    (leader, follower, _), turns = start(simulation), Counter[str]()
    leader.call(use_permit(leader.machine, 0.2, turns, 'leader'))
    follower.slow_down(0.008)
    follower.call(use_permit(follower.machine, 0.2, turns, 'follower'))
    simulation.run_until(lambda: turns['follower'] > 1, limit=4)


@in_virtual_time
@pytest.mark.parametrize('absent_sessions', [[], [3]])
async def test_overtaken_waiter_is_woken_although_its_condition_was_never_seen_to_hold(
    absent_sessions,
) -> None:
    """A follower may apply each change together with the command that consumes it."""
    line, call = Line(wake_up_timeout=0.1), asyncio.Future[str]()
    for session in absent_sessions:
        line.record(session, now=1, was_applied=False)
    line.join(1, call)
    line.update(now=2, holds=False)
    assert not call.done()
    line.record(2, now=3, was_applied=True)
    assert call.done()


def test_work_and_take_share_the_jobs(simulation) -> None:
    async def handle(_: int) -> None:
        turns['work'] += 1

    async def take(jobs: Queue[int]) -> None:
        while True:
            async with jobs.take():
                turns['take'] += 1

    (node,), client, turns = simulation.start_cluster(1), simulation.client(), Counter[str]()
    node.call(node.machine.jobs.work(handle))
    client.call(take(client.object(Depot).jobs))
    for item in range(10):
        simulation.run(0.2)
        node.call(node.machine.jobs.put(item)).result()
    assert min(turns['work'], turns['take']) >= 4, turns


def fill_queue(node: Any) -> None:
    node.call(node.machine.jobs.configure(max_size=1)).result()
    node.call(node.machine.jobs.put(0)).result()


def make_room(simulation: Simulation, node: Any, times: int) -> None:
    for _ in range(times):
        assert node.call(node.machine.jobs.cancel(node.machine.jobs.last_id)).result()
        assert simulation.run_until(lambda: bool(node.machine.jobs.jobs), 1)
        simulation.run(0.05)


def test_producers_with_keys_share_a_full_queue(simulation) -> None:
    async def produce(depot: Depot, name: str) -> None:
        while True:
            await depot.jobs.put(0, key=f'{name} {turns[name]}')
            turns[name] += 1

    nodes, client, turns = start(simulation), simulation.client(), Counter[str]()
    fill_queue(nodes[0])
    for node in nodes:
        node.call(produce(node.machine, node.name))
    client.call(produce(client.object(Depot), 'client'))
    make_room(simulation, nodes[0], 24)
    assert (len(turns), min(turns.values()) >= 3) == (4, True), turns


def test_free_place_wakes_one_put_with_a_key_and_then_its_duplicate(simulation) -> None:
    (node,), client, other = simulation.start_cluster(1), simulation.client(), simulation.client()
    fill_queue(node)
    client.call(client.object(Depot).shelf.add(0)).result()  # opens its session
    calls = [client.call(client.object(Depot).jobs.put(0, key=str(it))) for it in range(20)]
    simulation.run(0.2)
    duplicate = other.call(other.object(Depot).jobs.put(0, key='3'))
    before, began_at = node.status.applied_count, simulation.now
    make_room(simulation, node, 20)
    assert duplicate.result(limit=0.1) == calls[3].result()
    assert node.status.applied_count - before < 50
    assert simulation.now - began_at < 2


@dataclass
class Gate:
    is_open: bool = False

    @command(when=lambda self: self.is_open, unless=lambda _, rank: 1 // rank)
    def enter(self, rank: int) -> int:
        return rank


def test_exemption_and_its_error_concern_only_their_own_call() -> None:
    with Simulation(Gate, seed=1, is_watched=False, is_traced=False) as simulation:
        (node,) = simulation.start_cluster(1)
        waiting, exempt, wrong = (node.call(node.machine.enter(it)) for it in (2, 1, 0))
        with pytest.raises(ProcessorFailed, match='ZeroDivisionError'):
            wrong.result()
        assert (exempt.result(), direct(Gate().enter)(1), waiting.is_done) == (1, 1, False)
    with pytest.raises(TypeError, match='add `when`'):
        command(unless=lambda _: True)(lambda _: None)


@dataclass
class Shop:
    stock: dict[str, int] = field(default_factory=lambda: {'tea': 0})

    @command(
        when=lambda self, name: self.stock[name] > 0,
        unless=lambda self, name: name not in self.stock,
    )
    def buy(self, name: str) -> str:
        return 'sold' if name in self.stock else 'discontinued'

    @command
    def discontinue(self, name: str) -> None:
        del self.stock[name]


def test_exemption_of_a_waiting_call_is_checked_before_a_condition_that_would_raise() -> None:
    with Simulation(Shop, is_watched=False, is_traced=False) as simulation:
        (node,) = simulation.start_cluster(1)
        buying = node.call(node.machine.buy('tea'))
        simulation.run(1)
        node.call(node.machine.discontinue('tea')).result()
        assert buying.result() == 'discontinued'
