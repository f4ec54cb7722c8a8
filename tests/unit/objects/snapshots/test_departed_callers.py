"""The results that departed callers leave behind do not end automatic agreed snapshots."""

from dataclasses import dataclass, field

import pytest

from consensual import command, context, prepare
from tests.unit.objects.deployments import (
    HEARTBEAT,
    call,
    follower_of,
    problems,
    running,
    snapshots,
    stop_all,
)

KIB = 1 << 10
MIB = 1 << 20


def shop(factor=1):
    @dataclass
    class Shop:
        sales: int = 0
        notes: list[str] = field(default_factory=list)

        @command
        def sell(self, size: int) -> str:
            self.sales += 1
            return 'x' * size * factor

        @command
        def note(self, size: int) -> None:
            self.notes.append('x' * size)

        @command
        def note_later(self, text: str) -> None:
            context().call_later(1e6, self.note_later, text)

    return Shop


def leave_result(simulation, size):
    """Let a client get a result, and kill it."""
    client = simulation.client(f'c{simulation.leader.machine.sales}')

    async def sell():
        await client.object(shop()).sell(size)

    client.call(sell()).result()
    client.crash()


def sell(node, size):
    node.call(node.machine.sell(size)).result()


def sell_in_bulk(node, size):
    async def load():
        async for outcome in node.cluster.execute_many([prepare(node.machine.sell)(size)] * 3):
            outcome.result()

    node.call(load()).result()


def snapshot_size(node):
    node.take_snapshot().result()
    return node.node.metrics().snapshot_size


def time_to_stop(simulation, node):
    began_at = simulation.now
    node.stop().result()
    return simulation.now - began_at


# The limits.


@pytest.mark.more
def test_results_of_killed_clients_do_not_count_towards_the_state():
    with running(shop(), 1) as simulation:
        call(simulation, 'note', 500 * KIB)
        for _ in range(4):
            leave_result(simulation, 500 * KIB)
        simulation.run(12)
        status = simulation.leader.status
        assert (status.commands_to_replay, status.no_agreed_snapshot) == (0, None)


@pytest.mark.parametrize(
    ('calls', 'reason'),
    [
        ([('sell', 2 * MIB)], '2 MiB of results'),
        ([('note_later', 'x' * 512 * KIB)], '512 KiB of timers'),
        ([('note', 512 * KIB)], 'state larger than 512 KiB'),
        ([('note', 512 * KIB), ('sell', 2 * MIB)], 'state larger than 512 KiB'),
    ],
)
def test_status_names_the_part_that_is_too_large(calls, reason):
    with running(shop(), 1) as simulation:
        for name, argument in calls:
            call(simulation, name, argument)
        simulation.run(12)
        assert reason in simulation.leader.status.no_agreed_snapshot
        assert snapshots(simulation) == {None}


@pytest.mark.more
def test_idle_cluster_tries_again_once_the_large_results_are_dropped():
    with running(shop(), 1) as simulation:
        replica = simulation.add('replica', peers=['n1'], voter=False)
        simulation.run(5)
        sell(replica, 2 * MIB)
        simulation.run(12)
        assert 'results' in simulation['n1'].status.no_agreed_snapshot
        replica.stop().result()
        simulation.run(62)
        status = simulation['n1'].status
        assert (status.commands_to_replay, status.no_agreed_snapshot) == (0, None)


@pytest.mark.more
def test_longer_results_in_a_replay_are_not_taken_for_another_state():
    with running(shop()) as simulation:
        replica = simulation.add('replica', peers=['n1', 'n2', 'n3'], voter=False)
        simulation.run(5)
        late = follower_of(simulation)
        late.crash()
        leave_result(simulation, MIB)
        simulation.run(12)
        replica.restart_with(shop(factor=3))  # while the voters are waiting for `late`
        simulation.run(3)
        late.restart()
        simulation.run(5)
        assert problems(replica) == []
        assert replica.status.commands_to_replay == 0


# A node that stops.


@pytest.mark.parametrize('make_call', [sell, sell_in_bulk])
@pytest.mark.parametrize('role', ['leader', 'follower'])
def test_idle_node_that_stops_leaves_no_results(role, make_call):
    with running(shop()) as simulation:
        leader, follower = simulation.leader, follower_of(simulation)
        node, other = (leader, follower) if role == 'leader' else (follower, leader)
        make_call(node, 5 * KIB)
        simulation.run(12)
        agreed = snapshots(simulation)
        node.stop().result()
        simulation.run(2)
        assert snapshots(simulation) == agreed, 'dropping results needs no further snapshot'
        assert snapshot_size(other) < KIB


@pytest.mark.parametrize('nodes', [1, 3])
def test_own_results_do_not_prevent_the_snapshot_of_a_stop(nodes):
    with running(shop(), nodes) as simulation:
        node = simulation.leader if nodes == 1 else follower_of(simulation)
        sell(node, 2 * MIB)
        node.stop().result()
        assert len(node.disk.contents.snapshot.data) < KIB


def test_follower_that_stops_during_a_failing_transfer_leaves_no_results():
    with running(shop()) as simulation:
        leader = simulation.leader
        sell(follower_of(simulation), 5 * KIB)
        simulation.run(12)
        stop_all(simulation)
        for node in simulation:
            node.restart()
        simulation.run(8)
        assert snapshot_size(leader) < KIB


def test_small_results_add_no_entry_to_a_stop():
    with running(shop()) as simulation:
        follower = follower_of(simulation)
        sell(follower, 100)
        simulation.run(12)
        last_index = simulation.leader.status.last_index
        assert time_to_stop(simulation, follower) == 0
        assert simulation.leader.status.last_index == last_index


@pytest.mark.parametrize('killed', [[0], [1], [0, 1]])
def test_leader_with_results_does_not_wait_for_voters_that_were_just_killed(killed):
    with running(shop()) as simulation:
        leader = simulation.leader
        followers = [node for node in simulation if node is not leader]
        sell(leader, 5 * KIB)
        simulation.run(12)
        for number in killed:
            followers[number].crash()
        assert time_to_stop(simulation, leader) < HEARTBEAT / 2


def test_follower_with_results_does_not_wait_for_a_commit():
    with running(shop()) as simulation:
        follower = follower_of(simulation)
        sell(follower, 5 * KIB)
        simulation.run(12)
        for node in simulation:
            if node is not follower:
                node.disk.stall(60)
        assert time_to_stop(simulation, follower) < HEARTBEAT / 2


@pytest.mark.parametrize(('silence', 'longest'), [(0, HEARTBEAT), (2.1 * HEARTBEAT, 0)])
def test_follower_with_results_waits_for_a_silent_leader_only_until_it_is_overdue(silence, longest):
    with running(shop()) as simulation:
        follower = follower_of(simulation)
        sell(follower, 5 * KIB)
        simulation.run(12)
        simulation.isolate(follower.name)
        simulation.run(silence)
        assert time_to_stop(simulation, follower) < longest + 0.01
