"""A node whose leader has a different history leaves, and keeps its commands (design §4).

Node a is under test, and b is the leader. A log is written as the terms of its entries.
"""

from collections.abc import Sequence

import pytest
from msgspec.structs import replace

from consensual.machines.kv.history import SET_RETENTION
from consensual.machines.kv.quota import SET_QUOTA
from consensual.raft.commands.built_in import RUN_DUE
from consensual.raft.core.command_batches import pack
from consensual.raft.core.events import DeadlineReached, ResetRequested, SoloRequested
from consensual.raft.core.log import DOWNTIME, MARKER_SESSION, Command, Entry, NoOp, OpenSession
from consensual.raft.core.messages import AppendEntries, InstallSnapshot, Reason, Refused
from consensual.raft.core.sessions import acknowledge
from consensual.raft.errors import InvariantViolated
from consensual.raft.interfaces import EXPIRE
from tests.support.core import Core, follower_core, settled_leader
from tests.support.core_snapshots import SnapshotCore, pieces_of, snapshot_of, stored_with
from tests.support.core_values import SETTINGS, append_entries, command, log_of, stored

LEFT = Refused(Reason.DETACHED)

OVERWRITE = append_entries(term=3, prev=(1, 1), entries=log_of([1, 3])[1:])
"""Replaces the entries from 2 on."""


def downtime(seconds: float, term: int = 2) -> Entry:
    """Return the first entry of a leader."""
    return Entry(term, 0.0, Command(MARKER_SESSION, 0, 0, DOWNTIME, str(seconds)))


def write(sequence: int, term: int = 2) -> Entry:
    return Entry(term, 0.0, command('x', sequence))


def holding(entries: Sequence[Entry], *, commit: int) -> Core:
    """Return a follower in term 2 that has these entries after the first configuration.

    Its state machine implements `Expiring`.
    """
    disk = replace(stored('a', term=2), entries=[*log_of([1]), *entries])
    return Core('a', disk, settings=replace(SETTINGS, is_expiring=True), commit_index=commit)


def compacted(entries: Sequence[Entry] = ()) -> SnapshotCore:
    """Return a follower with a snapshot up to entry 6, of term 2, and these entries after it."""
    return SnapshotCore('a', stored_with('a', snapshot_of(['x'], index=6, term=2), entries))


def snapshot_up_to(index: int, last_term: int) -> InstallSnapshot:
    return pieces_of(snapshot_of(index=index, term=last_term), term=3)[0]


def leaves_over(core: Core, request: AppendEntries | InstallSnapshot) -> bool:
    """Return whether the core refuses the request, and detaches with all its data."""
    before = core.disk
    assert before is not None
    detached = replace(core.state.hard_state, is_attached=False)
    reply = core.ask(request)
    after = core.disk
    assert after is not None
    is_kept = [*after.entries] == [*before.entries] and after.snapshot == before.snapshot
    return reply == LEFT and after.hard_state == detached and is_kept


# Leaving


def test_node_leaves_instead_of_overwriting_a_committed_command() -> None:
    core = follower_core([1, 2, 2], commit_index=2)
    assert leaves_over(core, OVERWRITE)
    (notice,) = core.notices
    assert 'keep the files of all nodes' in notice


def test_node_that_left_keeps_its_commands_after_a_restart() -> None:
    """It has forgotten its commit index by then."""
    core = follower_core([1, 2, 2], commit_index=3)
    core.ask(OVERWRITE)
    restarted = Core('a', core.disk)
    assert restarted.ask(OVERWRITE) == LEFT
    assert (restarted.terms, restarted.deadline) == ([1, 2, 2], None)


def test_node_fails_only_once_it_has_left_durably() -> None:
    """A failed node writes nothing more, so it would still be a member after a restart."""
    core = follower_core([1, 2], commit_index=2, is_disk_slow=True)
    core.ask(OVERWRITE)
    core.step(DeadlineReached())
    assert core.deadline is None
    core.persist()
    with pytest.raises(InvariantViolated, match='different histories'):
        core.time_out()


@pytest.mark.parametrize('event', [SoloRequested(), ResetRequested()], ids=['solo', 'reset'])
def test_decision_of_an_operator_ends_the_conflict(event: SoloRequested | ResetRequested) -> None:
    core = follower_core([1, 2], commit_index=2)
    core.ask(OVERWRITE)
    core.step(event, DeadlineReached())
    assert not core.state.conflict


@pytest.mark.parametrize('previous', [2, 3], ids=['within the log', 'at its end'])
def test_node_leaves_if_the_previous_entry_contradicts_a_committed_one(previous: int) -> None:
    """If it only rejected the message, the leader might send a snapshot next."""
    core = follower_core([1, 2, 2], commit_index=3)
    assert leaves_over(core, append_entries(term=3, prev=(previous, 3)))


def test_node_leaves_rather_than_awaiting_readmission() -> None:
    """A readmission would erase its commands."""
    core = follower_core([1, 2, 2], commit_index=3)
    assert leaves_over(core, replace(append_entries(term=3, prev=(3, 3)), acknowledged_index=3))


def test_leader_that_is_contradicted_leaves_too() -> None:
    core = settled_leader()
    core.propose('x')
    core.acknowledge_all('b', 'c')
    assert leaves_over(core, OVERWRITE)


# What is at stake


def test_node_without_commands_at_stake_fails_but_stays_a_member() -> None:
    """After a restart it follows the leader. Otherwise a majority could leave over a no-op."""
    entries = [write(1, term=1), downtime(1.5), Entry(2, 0.0, OpenSession('id'))]
    core = holding(entries, commit=4)
    request = append_entries(term=3, prev=(2, 1), entries=[Entry(3, 0.0, NoOp())])
    with pytest.raises(InvariantViolated, match='b would overwrite entry 3'):
        core.ask(request)
    restarted = Core('a', core.disk)
    restarted.ask(request)
    assert (restarted.role, restarted.terms) == ('follower', [1, 1, 3])


def test_commands_that_nodes_send_by_themselves_are_not_at_stake() -> None:
    batch = pack([Command(1, 0, 0, EXPIRE, 'null'), Command(1, 1, 0, RUN_DUE, 'null')])
    others = [Command(2, 0, 0, it, '{}') for it in ('@programs.announce', SET_QUOTA, SET_RETENTION)]
    payloads = [*batch, acknowledge(1, 1), *others]
    core = holding([Entry(2, 0.0, payload) for payload in payloads], commit=4)
    with pytest.raises(InvariantViolated, match='b would overwrite entry 2'):
        core.ask(OVERWRITE)


@pytest.mark.parametrize(('action', 'parameters'), [('act', 'null'), (EXPIRE, '"session"')])
def test_command_of_a_caller_among_them_is_at_stake(action: str, parameters: str) -> None:
    (batch,) = pack([Command(1, 0, 0, RUN_DUE, 'null'), Command(1, 1, 0, action, parameters)])
    assert leaves_over(holding([Entry(2, 0.0, batch)], commit=2), OVERWRITE)


def test_command_after_the_known_commit_index_is_at_stake() -> None:
    """Its leader may have acknowledged it."""
    assert leaves_over(holding([downtime(1.5), write(1)], commit=2), OVERWRITE)


def test_uncommitted_commands_are_overwritten_as_usual() -> None:
    core = follower_core([1, 2, 2], commit_index=1)
    core.ask(OVERWRITE)
    assert (core.role, core.terms) == ('follower', [1, 3])


def test_leader_of_an_earlier_term_contradicts_nothing() -> None:
    core = follower_core([1, 4, 4], commit_index=3)
    core.ask(OVERWRITE)
    core.ask(snapshot_up_to(2, last_term=3))
    assert (core.role, core.terms) == ('follower', [1, 4, 4])


# Compacted entries


def test_compacted_entry_cannot_have_a_later_term_than_the_snapshot() -> None:
    assert leaves_over(compacted(), OVERWRITE)


def test_last_entry_of_the_snapshot_cannot_have_an_earlier_term() -> None:
    request = append_entries(term=3, prev=(5, 1), entries=[write(1, term=1), write(2, term=3)])
    assert leaves_over(compacted(), request)


def test_late_copy_of_compacted_entries_is_accepted() -> None:
    core = compacted()
    core.ask(append_entries(term=2, prev=(1, 1), entries=log_of([1, 1, 2, 2, 2, 2, 2])[1:]))
    assert (core.role, core.state.log.last_index) == ('follower', 7)


# Two leaders of one term


@pytest.mark.parametrize('commit', [3, 0], ids=['committed', 'after a restart'])
def test_different_downtimes_show_two_leaders_of_one_term(commit: int) -> None:
    core = holding([downtime(1.5), write(1)], commit=commit)
    assert leaves_over(core, append_entries(term=2, prev=(1, 1), entries=[downtime(7.25)]))


@pytest.mark.parametrize('other', [write(2), Entry(2, 0.0, NoOp())], ids=['command', 'no-op'])
def test_different_entries_after_the_snapshot_show_two_leaders_of_one_term(other: Entry) -> None:
    """The first entries of the term are compacted."""
    request = append_entries(term=2, prev=(6, 2), entries=[other])
    assert leaves_over(compacted([write(1)]), request)


def test_entries_of_a_second_leader_replace_those_without_commands() -> None:
    """Taking them for the same entries would skip the leader's command."""
    core = holding([downtime(1.5), Entry(2, 0.0, OpenSession('id'))], commit=1)
    entries = [downtime(7.25), write(1)]
    core.ask(append_entries(term=2, prev=(1, 1), entries=entries))
    assert (core.role, core.entries[1:]) == ('follower', entries)


def test_copy_with_rounded_times_and_reformatted_parameters_is_the_same_entry() -> None:
    """A user's transport or storage may change them."""
    own = [replace(downtime(1.5), time=0.123456), Entry(2, 0.2, Command(1, 1, 0, 'act', '[1,2]'))]
    copies = [replace(downtime(1.5), time=0.12), Entry(2, 0.2, Command(1, 1, 0, 'act', '[1, 2]'))]
    core = holding(own, commit=3)
    core.ask(append_entries(term=2, prev=(1, 1), entries=copies))
    assert (core.role, core.entries[1:]) == ('follower', own)


def test_downtime_that_a_storage_has_reformatted_is_the_same_entry() -> None:
    """A column of the type JSON in SQLite returns 2 for the text '2.0'."""
    own = [downtime(2), write(1)]
    core = holding(own, commit=3)
    core.ask(append_entries(term=2, prev=(1, 1), entries=[downtime(2.0), write(1)]))
    assert (core.role, core.entries[1:]) == ('follower', own)


# The leader's snapshot


def test_node_leaves_if_a_snapshot_contradicts_a_committed_entry() -> None:
    """The histories may part before the snapshot's last entry, so earlier commands count too."""
    core = holding([write(1), Entry(2, 0.0, NoOp())], commit=3)
    assert leaves_over(core, snapshot_up_to(3, last_term=3))


def test_node_leaves_if_a_snapshot_contradicts_its_own() -> None:
    assert leaves_over(compacted(), snapshot_up_to(4, last_term=3))


@pytest.mark.parametrize(('index', 'last_term'), [(4, 1), (6, 2), (9, 3)])
def test_snapshot_of_the_same_history_is_accepted(index: int, last_term: int) -> None:
    core = compacted()
    core.ask(snapshot_up_to(index, last_term))
    assert (core.role, core.state.commit_index) == ('follower', max(index, 6))
