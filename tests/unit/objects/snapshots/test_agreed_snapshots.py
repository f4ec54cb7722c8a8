"""Agreed snapshots keep the past from edited code, and never make a wrong state final."""

import asyncio
import io
import itertools
import logging
import threading
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path
from types import SimpleNamespace

import pytest

from consensual import command
from consensual.collections import Counter
from consensual.machines import KeyValueStore
from consensual.raft.driver.checks.agreement import Answer, read_marker
from consensual.raft.errors import (
    InvalidParameters,
    NotInUse,
    OutcomeUnknown,
    ProcessorFailed,
    ProgramOutdated,
    SnapshotFailed,
)
from consensual.testing.simulation.process import THREAD_TIME
from tests.support.objects.clusters import three_nodes, use_protocol
from tests.unit.objects.deployments import (
    STOP_TIME,
    agree,
    bank,
    call,
    fees,
    follower_of,
    kill_all,
    problems,
    running,
    snapshots,
    stop_all,
)

# When they happen.


@pytest.mark.parametrize('nodes', [1, 3])
def test_edit_after_a_crash_keeps_the_commands_from_ten_seconds_before(nodes):
    with running(bank(), nodes) as simulation:
        call(simulation, 'pay')
        simulation.run(12)
        call(simulation, 'pay')
        status = simulation.leader.status
        assert (status.commands_to_replay, status.no_agreed_snapshot) == (1, None)
        kill_all(simulation, bank(5))
        assert fees(simulation) == [1 + 5] * nodes


@pytest.mark.parametrize('is_in_turn', [False, True])
@pytest.mark.parametrize('nodes', [1, 3])
def test_edit_after_a_clean_stop_keeps_all_commands(nodes, is_in_turn):
    with running(bank(), nodes, write_time=0.01) as simulation:
        call(simulation, 'pay')
        stops = (node.stop() for node in simulation)
        for stop in stops if is_in_turn else [*stops]:
            stop.result()
        kill_all(simulation, bank(5))
        assert fees(simulation) == [1] * nodes


def test_new_member_and_absent_replica_begin_at_the_snapshot():
    with running(bank(), 1) as simulation:
        absent = simulation.add('absent', peers=['n1'], voter=False)
        simulation.run(5)
        absent.crash()
        call(simulation, 'pay')
        simulation.run(12)
        simulation.add('new', peers=['n1'], voter=False)
        kill_all(simulation, bank(5))
        assert fees(simulation) == [1, 1, 1]


def test_voter_with_a_new_disk_begins_at_the_snapshot():
    with running(bank()) as simulation:
        call(simulation, 'pay')
        simulation.run(12)
        kill_all(simulation, bank(5))
        follower_of(simulation).restart(with_disk=False)
        simulation.run(8)
        assert fees(simulation) == [1, 1, 1]


def test_idle_cluster_takes_none_until_its_timer_runs():
    with running(bank(), 1) as simulation:
        call(simulation, 'pay_later', 150)
        simulation.run(12)
        first = snapshots(simulation)
        simulation.run(130)
        assert snapshots(simulation) == first != {None}
        simulation.run(20)
        kill_all(simulation, bank(5))
        assert fees(simulation) == [1]


def test_status_shows_commands_to_replay_until_the_snapshot_is_durable():
    with running(bank(), 1, write_time=0.1) as simulation:
        call(simulation, 'pay')
        assert simulation.run_until(lambda: not simulation['n1'].status.commands_to_replay)
        assert snapshots(simulation) != {None}


def test_interval_grows_with_the_state():
    with running(bank(), 1) as simulation:
        call(simulation, 'note', 480)
        simulation.run(12)
        call(simulation, 'pay')
        simulation.run(50)
        assert simulation.leader.status.commands_to_replay == 1
        simulation.run(11)
        assert simulation.leader.status.commands_to_replay == 0


def test_absent_voter_is_named_and_awaited_without_further_entries():
    with running(bank()) as simulation:
        leader = simulation.leader
        absent = follower_of(simulation)
        absent.crash()
        call(simulation, 'pay')
        simulation.run(12)
        last_index = leader.status.last_index
        simulation.run(30)
        assert (leader.status.last_index, snapshots(simulation)) == (last_index, {None})
        assert absent.name in leader.status.no_agreed_snapshot
        with pytest.raises(SnapshotFailed, match=absent.name):
            agree(leader)
        absent.restart()
        simulation.run(5)
        assert None not in snapshots(simulation)


@pytest.mark.parametrize('is_leader', [False, True])
def test_stop_keeps_its_time_if_the_others_are_silent(is_leader):
    with running(bank()) as simulation:
        call(simulation, 'pay')
        node = simulation.leader if is_leader else follower_of(simulation)
        simulation.isolate(node.name)
        began_at = simulation.now
        node.stop().result()
        assert simulation.now - began_at < STOP_TIME + 0.01 + THREAD_TIME  # for the digest


@pytest.mark.asyncio
@pytest.mark.looptime
async def test_leader_does_not_hand_over_to_a_voter_that_stops_with_it():
    async with three_nodes(Counter) as nodes:
        await nodes[0].state.add(1)
        terms = []

        async def note_terms(node):
            async for status in node.watch():
                terms.append(status.term)  # noqa: PERF401 - shared by all nodes

        term = nodes[0].node.status.term
        watches = [note_terms(each.node) for each in nodes]
        await asyncio.gather(*watches, *(each.stop() for each in nodes))
        assert max(terms) == term


def test_stop_proposes_no_further_snapshot_if_only_markers_are_unapplied():
    with running(bank()) as simulation:
        leader, follower = simulation.leader, follower_of(simulation)
        call(simulation, 'pay')
        before = leader.disk.contents.snapshot
        simulation.run_until(lambda: leader.disk.contents.snapshot is not before)
        last_index = leader.status.last_index
        assert follower.status.applied_index < follower.status.last_index
        follower.stop().result()
        assert leader.status.last_index == last_index


def test_voter_that_stops_takes_its_digest_back():
    with running(bank()) as simulation:
        slow, stopping = (node for node in simulation if node is not simulation.leader)
        slow.pause()
        call(simulation, 'pay')
        simulation.run(12)
        stopping.stop().result()
        slow.resume()
        simulation.run(5)
        assert snapshots(simulation) == {None}


def test_none_is_taken_before_protocol_5(monkeypatch):
    use_protocol(monkeypatch, 4)
    with running(bank(), 1) as simulation:
        call(simulation, 'pay')
        simulation.run(12)
        with pytest.raises(NotInUse, match='upgrade all members'):
            agree(simulation['n1'])
        simulation['n1'].stop().result()
        assert snapshots(simulation) == {None}
        assert not any(read_marker(it.payload) for it in simulation['n1'].disk.contents.entries)


# States that need an operator.


class OwnSnapshot(bank()):
    def snapshot(self):
        return self.fees

    def restore(self, value):
        self.fees = value


class Memo(dict):
    """A snapshot may leave out the items of a subclass."""


class CachedMemo(bank()):
    @cached_property
    def seen(self):
        return Memo()

    @command
    def note(self, kibibytes: int) -> None:
        self.seen[kibibytes] = True


class CachedNumber(bank()):
    @cached_property
    def seen(self):
        return 0

    @command
    def note(self, kibibytes: int) -> None:
        self.seen += kibibytes


@pytest.mark.parametrize(
    ('cls', 'kibibytes', 'options', 'reason'),
    [
        (OwnSnapshot, 0, {}, 'snapshot()'),
        (CachedMemo, 0, {}, 'CachedMemo.seen'),
        (CachedNumber, 0, {}, 'CachedNumber.seen'),
        (bank(), 600, {}, '512 KiB'),
        (bank(), 0, {'snapshot_every': 10**9}, 'snapshot_every'),
    ],
)
def test_some_states_get_one_only_on_request(cls, kibibytes, options, reason):
    with running(cls, 1, **options) as simulation:
        node = simulation['n1']
        call(simulation, 'note', kibibytes)
        simulation.run(12)
        assert reason in node.status.no_agreed_snapshot
        node.stop().result()
        assert snapshots(simulation) == {None}
        kill_all(simulation, cls)
        agree(node)
        assert (node.status.commands_to_replay, node.status.no_agreed_snapshot) == (0, None)


def with_hook(make):
    @dataclass
    class Room:
        stored: bytearray

        def __post_init__(self):
            self.unstored = make()

    @dataclass
    class House:
        rooms: list[Room] = field(default_factory=list)

        @command
        def build(self, count: int) -> None:
            self.rooms = [Room(bytearray(b'a')) for _ in range(count)]

    return House


@pytest.mark.parametrize('count', [1, 20])
def test_none_omits_a_file_that_a_hook_has_set(count):
    with running(with_hook(lambda: io.BufferedReader(io.BytesIO())), 1) as simulation:
        call(simulation, 'build', count)
        simulation.run(12)
        assert (
            'the BufferedReader that a hook has set' in simulation.leader.status.no_agreed_snapshot
        )
        stop_all(simulation)
        assert snapshots(simulation) == {None}


@pytest.mark.parametrize('count', [1, 20])
@pytest.mark.parametrize(
    'make',
    [threading.Lock, threading.Event, Path, logging.getLogger, SimpleNamespace, itertools.count],
)
def test_locks_paths_loggers_and_plain_objects_of_a_hook_stop_none(make, count):
    with running(with_hook(make), 1) as simulation:
        call(simulation, 'build', count)
        simulation.run(12)
        status = simulation.leader.status
        assert (status.commands_to_replay, status.no_agreed_snapshot) == (0, None)


def test_request_returns_when_all_voters_have_stored_any_state_machine():
    with running(KeyValueStore, write_time=0.05) as simulation:
        node = follower_of(simulation)
        node.call(node.node.execute('put', {'key': 'a', 'value': 1})).result()
        simulation.run(12)
        assert snapshots(simulation) == {None}
        agree(node)
        (index,) = snapshots(simulation)
        assert index is not None


def test_request_for_which_a_voter_dies_ends_and_frees_the_way():
    with running(bank()) as simulation:
        leader = simulation.leader
        dying = follower_of(simulation)
        call(simulation, 'pay')
        simulation.run(4)
        dying.crash_at_write()
        with pytest.raises(OutcomeUnknown):
            agree(leader, timeout=3)
        simulation.run(1)
        assert f'in vain for {dying.name}' in leader.status.no_agreed_snapshot


def test_failed_capture_refuses_no_call():
    class Mistyped(bank()):
        @command
        def spoil(self) -> None:
            self.notes.append(object())

    with running(Mistyped, 1) as simulation:
        call(simulation, 'spoil')
        simulation.run(12)
        assert 'cannot capture' in simulation.leader.status.no_agreed_snapshot
        assert (call(simulation, 'pay'), problems(simulation.leader)) == ('ok', [])
        with pytest.raises(SnapshotFailed, match='notes'):
            agree(simulation.leader)


# Wrong states.


def test_rollback_heals_a_node_with_an_edit_and_then_all_agree():
    with running(bank()) as simulation:
        edited = follower_of(simulation)
        edited.restart_with(bank(5))
        call(simulation, 'pay')
        simulation.run(12)
        assert 'edited without a flag' in simulation.leader.status.no_agreed_snapshot
        edited.stop().result()
        assert snapshots(simulation) == {None}
        edited.restart_with(bank())
        simulation.run(25)
        assert fees(simulation) == [1, 1, 1]
        assert None not in snapshots(simulation)


@pytest.mark.parametrize('seconds', [0, 4], ids=['unrecorded', 'recorded'])
@pytest.mark.parametrize('nodes', [1, pytest.param(3, marks=pytest.mark.more)])
def test_write_that_fails_in_several_replays_is_not_lost(nodes, seconds):
    with running(bank(), nodes) as simulation:
        if nodes > 1:
            follower_of(simulation).crash()  # it will apply the command for the first time
        call(simulation, 'pay')
        simulation.run(seconds)
        for _ in range(2):  # the second start finds the record that the first one has written
            kill_all(simulation, bank(error=MemoryError))
            simulation.run(25)
            assert all(node.status.no_agreed_snapshot for node in simulation)
            for node in simulation:
                node.stop().result()
        kill_all(simulation, bank())
        assert fees(simulation) == [1] * nodes


def test_differing_states_are_a_problem_until_the_voters_agree():
    with running(bank()) as simulation:
        edited = follower_of(simulation)
        edited.restart_with(bank(5))
        call(simulation, 'pay')
        simulation.run(12)
        for node in simulation:
            assert problems(node) == (['failed'] if node is edited else ['state'])
        edited.restart_with(bank())
        simulation.run(25)
        assert [problems(node) for node in simulation] == [[]] * 3


def test_verification_replaces_the_finding_of_an_attempt():
    with running(bank()) as simulation:
        leader = simulation.leader
        edited = follower_of(simulation)
        edited.restart_with(bank(5))
        call(simulation, 'pay')
        simulation.run(12)
        edited.restart_with(bank())
        simulation.run(1)
        assert problems(leader) == ['state']
        leader.call(leader.node.operations.verify()).result()
        assert problems(leader) == []


def test_verification_that_skips_a_large_state_leaves_the_finding():
    with running(bank()) as simulation:
        leader = simulation.leader
        follower_of(simulation).restart_with(bank(5))
        call(simulation, 'note', 600)
        call(simulation, 'pay')
        simulation.run(1)
        with pytest.raises(SnapshotFailed, match='differ'):
            agree(leader)
        leader.call(leader.node.operations.verify(only_small=True)).result()
        assert problems(leader) == ['state']


def test_replay_of_a_part_of_an_interval_causes_no_doubt():
    with running(bank(), 1) as simulation:
        call(simulation, 'pay')
        agree(simulation.leader)
        call(simulation, 'pay')
        simulation.run(4)
        kill_all(simulation, bank())
        status = simulation.leader.status
        assert (status.commands_to_replay, status.no_agreed_snapshot) == (1, None)


@pytest.mark.parametrize('has_snapshot', [False, True])
def test_stop_after_a_replay_with_other_results_leaves_the_way_back(has_snapshot):
    with running(bank()) as simulation:
        if has_snapshot:
            call(simulation, 'note', 1)
            simulation.run(12)
        follower_of(simulation).crash()
        call(simulation, 'pay')
        simulation.run(4)
        kill_all(simulation, bank(0, reply='free'))
        assert [problems(node) for node in simulation].count(['replay']) >= 2
        stop_all(simulation)
        kill_all(simulation, bank())
        assert fees(simulation) == [1, 1, 1]


def fail_a_call(simulation):
    with pytest.raises(ProcessorFailed):
        call(simulation, 'pay')


def test_later_record_of_the_leader_ends_a_doubt():
    with running(bank(error=ValueError)) as simulation:
        fail_a_call(simulation)
        simulation.run(0.1)
        follower_of(simulation).restart()
        simulation.run(25)
        assert [node.status.commands_to_replay for node in simulation] == [0, 0, 0]


def test_leader_that_stops_last_proves_the_failures_to_restarted_followers():
    with running(bank(error=ValueError)) as simulation:
        leader = simulation.leader
        fail_a_call(simulation)
        simulation.run(0.1)
        for node in simulation:
            if node is not leader:
                node.restart()
                simulation.run(0.5)
        leader.stop().result()
        assert None not in snapshots(simulation)


def test_node_proves_no_failure_of_an_entry_from_before_its_start():
    with running(bank()) as simulation:
        late = follower_of(simulation)
        late.crash()
        call(simulation, 'pay')
        late.restart_with(bank(error=MemoryError))  # which it records at once
        assert simulation.run_until(lambda: has_record(late))
        kill_all(simulation, bank(error=MemoryError))
        simulation.run(15)
        stop_all(simulation)
        kill_all(simulation, bank())
        assert fees(simulation) == [1, 1, 1]


def has_record(node):
    return any(
        '"gaps"' in getattr(it.payload, 'parameters', '') for it in node.disk.contents.entries
    )


def test_lasting_doubt_is_logged_once_with_a_cure_that_works(caplog):
    with running(bank(), 1) as simulation:
        node = simulation['n1']
        call(simulation, 'pay')
        node.restart_with(bank(error=ValueError))
        node.node.logger.setLevel(logging.WARNING)
        node.node.logger.addHandler(caplog.handler)
        simulation.run(35)
        assert caplog.text.count('take_agreed_snapshot()') == 1
        agree(node)
        call(simulation, 'note', 1)
        simulation.run(12)
        assert node.status.commands_to_replay == 0


def test_recorded_failure_that_a_replay_repeats_prevents_nothing():
    with running(bank(error=ValueError), 1) as simulation:
        with pytest.raises(ProcessorFailed):
            call(simulation, 'pay')
        simulation.run(4)
        kill_all(simulation, bank(error=ValueError))
        simulation.run(8)
        assert (simulation.leader.status.commands_to_replay, problems(simulation.leader)) == (0, [])


@pytest.mark.parametrize('remedy', ['accept_state', 'take_agreed_snapshot'])
def test_failure_that_succeeds_in_a_replay_suspends_only_automatic_snapshots(remedy):
    with running(bank(error=ValueError), 1) as simulation:
        node = simulation['n1']
        with pytest.raises(ProcessorFailed):
            call(simulation, 'pay')
        simulation.run(4)
        kill_all(simulation, bank())
        simulation.run(25)
        assert (problems(node), snapshots(simulation)) == (['replay'], {None})
        node.call(node.node.operations.back_up()).result()
        node.call(getattr(node.node.operations, remedy)()).result()
        assert (problems(node), node.status.commands_to_replay) == ([], 0)


def test_suspect_voter_objects():
    with running(bank()) as simulation:
        suspect = follower_of(simulation)
        suspect.restart_with(bank(5, reply='dear'))
        call(simulation, 'pay')
        assert simulation.run_until(lambda: suspect.status.failure is not None)
        suspect.restart_with(bank())
        assert simulation.run_until(lambda: suspect.status.commands_to_replay > 0)
        assert 'may have a wrong state' in suspect.status.no_agreed_snapshot


def test_reworded_result_is_harmless():
    with running(bank()) as simulation:
        reworded = follower_of(simulation)
        reworded.restart_with(bank(reply='thank you'))
        call(simulation, 'pay')
        simulation.run(12)
        assert (problems(reworded), reworded.status.commands_to_replay) == ([], 0)


def kill_before_it_stores(simulation):
    node = follower_of(simulation)

    def count_answers():
        return sum(type(read_marker(it.payload)) is Answer for it in node.disk.contents.entries)

    assert simulation.run_until(lambda: count_answers() == 3)
    node.crash()
    assert node.disk.contents.snapshot is None
    return node


def test_killed_member_stores_the_snapshot_in_its_replay_only_with_the_agreed_state():
    with running(bank(), write_time=0.01) as simulation:
        call(simulation, 'pay')
        node = kill_before_it_stores(simulation)
        node.restart_with(bank(5))
        simulation.run(3)
        assert (problems(node), node.disk.contents.snapshot) == (['replay'], None)
        with pytest.raises(SnapshotFailed, match='edited'):
            node.call(node.node.operations.take_snapshot()).result()
        with pytest.raises(SnapshotFailed, match='replay'):
            agree(simulation.leader)
        node.restart_with(bank())
        simulation.run(3)
        assert (problems(node), len(snapshots(simulation))) == ([], 1)


def test_replica_with_another_state_reports_it_and_stores_nothing():
    with running(bank(), 1) as simulation:
        replica = simulation.add('replica', peers=['n1'], voter=False)
        replica.restart_with(bank(5))
        simulation.run(5)
        call(simulation, 'pay')
        simulation.run(12)
        assert (problems(replica), replica.status.commands_to_replay) == (['replay'], 1)
        assert simulation['n1'].status.commands_to_replay == 0


def test_timer_of_a_removed_command_is_a_problem_from_the_start():
    without = bank()
    del without.pay
    with running(bank(), 1) as simulation:
        call(simulation, 'pay_later', 3600)
        simulation['n1'].stop().result()
        kill_all(simulation, without)
        assert problems(simulation['n1']) == ['timer']


# Retired flags.


@pytest.mark.parametrize('operation', ['take_agreed_snapshot', 'take_snapshot'])
def test_flag_is_retired_only_after_a_snapshot_that_has_it(operation):
    with running(bank(), 1) as simulation:
        node = simulation['n1']
        call(simulation, 'pay')
        kill_all(simulation, bank(), changes=['dear'])
        with pytest.raises(ProgramOutdated, match=r"retired 'dear'.*agreed_snapshot"):
            node.restart_with(bank(10), retired=['dear']).result()
        kill_all(simulation, bank(), changes=['dear'])
        node.call(getattr(node.node.operations, operation)()).result()
        simulation.add('new', peers=['n1'], voter=False)
        kill_all(simulation, bank(10), retired=['dear'])
        call(simulation, 'pay')
        simulation.run(1)
        assert fees(simulation) == [11, 11]


def test_activation_of_a_flag_gets_a_snapshot_without_any_call():
    with running(bank(), 1) as simulation:
        node = simulation['n1']
        call(simulation, 'pay')
        node.stop().result()
        kill_all(simulation, bank(), changes=['dear'])
        simulation.run(8)
        node.restart_with(bank(10), retired=['dear']).result()
        with pytest.raises(ProgramOutdated, match=r'empty data directory.*retired.*migrate_backup'):
            node.restart_with(bank(10)).result()


def test_backup_from_before_a_retired_flag_is_refused_and_the_node_stays_empty():
    with running(bank(), 1) as simulation:
        call(simulation, 'pay')
        backup = simulation['n1'].call(simulation['n1'].node.operations.back_up()).result()
        node = simulation.add('other')
        node.restart_with(bank(10), retired=['dear']).result()
        with pytest.raises(ProgramOutdated, match='migrate_backup'):
            node.call(node.node.operations.restore(backup)).result()
        assert (node.status.last_index, node.status.failure) == (0, None)
        node.call(node.node.operations.solo()).result()
        assert "'dear'" in node.status.in_use


@pytest.mark.parametrize('retired', ['dear', [''], [1], ['consensual 4'], None])
def test_invalid_retired_flags_are_refused(retired):
    with running(bank(), 1) as simulation, pytest.raises(InvalidParameters, match='retired'):
        simulation['n1'].restart_with(bank(), retired=retired)
