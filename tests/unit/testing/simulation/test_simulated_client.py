"""`Simulation.client` is the real `Client`, in a process that can fail."""

import asyncio
from collections.abc import Iterator
from random import Random

import pytest
from hypothesis import find, settings

from consensual import Client, LockLost, OutcomeUnknown, command, prepare, with_timeout
from consensual.machines import KeyValueStore
from consensual.raft.errors import NoLeader
from consensual.testing import (
    LinkConditions,
    ProcessCrashed,
    Raised,
    Returned,
    Simulation,
    check,
    check_commands,
    draw_schedule,
    faults,
    models,
    settle,
)
from consensual.testing.strategies import any_faults
from tests.unit.simulation.ledger import broken_invariants
from tests.unit.testing.simulation.counter import Counter


@pytest.fixture(name='simulation')
def start_cluster() -> Iterator[Simulation]:
    with Simulation(Counter, seed=1) as simulation:
        simulation.start_cluster(3)
        yield simulation


async def hold(client: Client, seconds: float) -> int:
    async with client.lock('printer', ttl=2) as token:
        await asyncio.sleep(seconds)
    return token


def test_command_whose_response_is_lost_is_applied_once(simulation: Simulation) -> None:
    client = simulation.client()
    counter = client.object(Counter)
    assert isinstance(client, Client)
    assert client.call(counter.add(1)).result() == 1
    simulation.network.cut([('n1', 'c1')])
    call = client.call(counter.add(1))
    assert simulation.run_until(lambda: simulation['n2'].machine.total == 2)
    assert not call.is_done
    simulation['n1'].crash()
    assert call.result() == client.call(counter.get()).result() == 2
    assert [each.request for each in simulation.history] == [('add', 1), ('add', 1), ('get',)]
    assert check(simulation.history, models.Counter()).is_linearizable


@pytest.mark.parametrize('is_refusing', [False, True])
def test_client_that_is_cut_off_fails_and_recovers(
    simulation: Simulation, is_refusing: bool
) -> None:
    client = simulation.client(timeout=1)
    counter = client.object(Counter)
    client.call(counter.add(1)).result()
    simulation.isolate('c1', is_refusing=is_refusing)
    with pytest.raises(OutcomeUnknown):
        client.call(counter.add(0)).result()
    with pytest.raises(NoLeader):
        client.call(counter.get()).result()
    simulation.heal()
    assert client.call(client.query('get', timeout=10)).result() == 1


@pytest.mark.parametrize('is_watch', [False, True])
def test_read_never_gets_the_unknown_outcome_of_a_request_for_a_session(
    simulation: Simulation, *, is_watch: bool
) -> None:
    """The leader stops before it has committed the session, and the client finds no other node."""
    client = simulation.client(timeout=0.2)
    counter = client.object(Counter)
    client.call(counter.get()).result()
    simulation.partition(['n1', 'c1'], ['n2', 'n3'])
    command = client.call(with_timeout(counter.add, 30)(1))
    simulation.run(0.1)
    simulation['n1'].stop().result()
    simulation.run(0.1)

    async def read() -> int:
        return await (anext(client.watch(counter.get)) if is_watch else counter.get())

    with pytest.raises(NoLeader):
        client.call(read()).result()
    assert not command.is_done


def test_bad_link_delays_data_but_keeps_its_order(simulation: Simulation) -> None:
    client = simulation.client()
    noise = LinkConditions(drop=0.3, duplicate=0.5, delay=0.1, bandwidth=10_000)
    simulation.network.disturb(noise, 'c1', 'n1')
    add = prepare(client.object(Counter).add)

    async def add_all() -> list[int]:
        return [each.result() async for each in client.execute_many(20 * [add(1)])]

    assert client.call(add_all()).result() == [*range(1, 21)]


def test_killed_client_keeps_its_lock_until_that_expires(simulation: Simulation) -> None:
    one, other = simulation.client(), simulation.client()
    first = one.call(hold(one, 100))
    simulation.run(1)
    one.crash()
    second = other.call(hold(other, 0))
    simulation.run(1)
    assert isinstance(first.error, ProcessCrashed)
    assert not second.is_done
    assert second.result(limit=2) > 0
    with pytest.raises(RuntimeError, match='restart'):
        one.call(one.status())


def test_paused_client_loses_its_lock(simulation: Simulation) -> None:
    client = simulation.client()
    call = client.call(hold(client, 100))
    simulation.run(1)
    faults.Pause('c1', 3).inject(simulation)
    with pytest.raises(LockLost):
        call.result()


def test_main_runs_again_after_each_crash(simulation: Simulation) -> None:
    async def main(client: Client) -> None:
        await client.object(Counter).add(1)
        await asyncio.Event().wait()

    simulation.client('worker', main=main)
    for seconds in 0.1, 1000:
        simulation.run(1)
        faults.Crash('worker', seconds).inject(simulation)
    settle(simulation)
    assert simulation['n1'].machine.total == simulation.clients['worker'].lives == 3


def test_error_of_main_fails_the_test(simulation: Simulation) -> None:
    simulation.client(main=lambda client: client.execute('unknown'))
    simulation.run(1)
    assert broken_invariants(simulation) == {'no_client_fails'}
    simulation.broken.clear()


def test_client_works_with_a_state_machine() -> None:
    with Simulation(KeyValueStore) as simulation:
        simulation.start_cluster(1)
        client = simulation.client()
        assert client.call(hold(client, 0)).result() < client.call(hold(client, 0)).result()


def test_client_needs_nodes_and_a_name_of_its_own() -> None:
    with Simulation(Counter) as simulation:
        with pytest.raises(ValueError, match='start_cluster'):
            simulation.client()
        simulation.start_cluster(1)
        simulation.client()
        for name in 'n1', 'c1':
            with pytest.raises(ValueError, match='already exists'):
                simulation.client(name)


def test_clients_add_faults_to_a_schedule_and_change_no_other() -> None:
    plain = draw_schedule(Random(1), ['n1', 'n2'], 60)
    both = draw_schedule(Random(1), ['n1', 'n2'], 60, clients=['c1'])
    added = [each for each in both if getattr(each.fault, 'name', '') == 'c1']
    assert [each for each in both if each not in added] == plain
    assert {type(each.fault) for each in added} == {faults.Crash, faults.Pause, faults.Isolate}


@pytest.mark.more
def test_hypothesis_finds_faults_of_clients() -> None:
    fault = find(
        any_faults(clients=['c1']),
        lambda fault: getattr(fault, 'name', '') == 'c1',
        settings=settings(max_examples=1000, database=None),
        random=Random(1),
    )
    assert isinstance(fault, faults.Crash | faults.Pause | faults.Isolate)


class SoldOut(Exception):
    pass


class Kiosk(Counter):
    @command(raises=SoldOut)
    def buy(self, item: str) -> None:
        self.total += 1
        raise SoldOut(item)


def test_declared_exception_reaches_nodes_and_a_client_that_retries() -> None:
    with Simulation(Kiosk, snapshot_every=1) as simulation:
        n1, n2, _ = simulation.start_cluster(3)
        with pytest.raises(SoldOut, match='tea'):
            n2.call(n2.cluster.state.buy('tea')).result()
        client = simulation.client()
        client.call(client.object(Kiosk).add(0)).result()
        simulation.network.cut([('n1', 'c1')])
        call = client.call(client.object(Kiosk).buy('milk'))
        assert simulation.run_until(lambda: n2.machine.total == 2)
        assert not call.is_done
        n1.crash()
        with pytest.raises(SoldOut, match='milk'):
            call.result()
        settle(simulation)
        assert n1.machine.total == 2
        outcomes = [type(each.outcome) for each in simulation.history]
        assert outcomes == [Raised, Returned, Raised]


@pytest.mark.more
def test_check_commands_accepts_a_declared_exception() -> None:
    check_commands(Kiosk, [('buy', 'tea')])


def test_crash_while_a_session_is_being_opened_leaves_no_task(simulation: Simulation) -> None:
    loops = []

    async def add() -> None:
        loops.append(asyncio.get_running_loop())
        await client.object(Counter).add(1)

    client = simulation.client()
    simulation.isolate('c1')
    client.call(add())
    simulation.run(0.5)
    client.crash()
    assert asyncio.all_tasks(loops[0]) == set()
