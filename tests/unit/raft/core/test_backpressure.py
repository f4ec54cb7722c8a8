"""The log of each member stays bounded, without stopping the cluster (docs/design.md §4)."""

import pytest
from msgspec.structs import replace

from consensual.raft.core.events import CompactionChanged, SnapshotTaken
from consensual.raft.core.log import Entry
from consensual.raft.core.messages import (
    Accepted,
    AppendEntries,
    Pressure,
    Propose,
    Reason,
    Refused,
    WriteInProgress,
)
from tests.support.core import Core, leader_core, settled_leader
from tests.support.core_snapshots import SnapshotCore, pieces_of, snapshot_of
from tests.support.core_values import (
    HEARTBEAT,
    SETTINGS,
    acknowledge,
    append_entries,
    command,
    configuration,
    route,
    stored,
)

LIMITED = replace(SETTINGS, log_limit=1000)

TEXT = 'x' * 3 * LIMITED.log_limit
"""A command that fills the log."""


def compacting_core(*, is_disk_slow: bool = False) -> SnapshotCore:
    """Return core a, a follower with little memory whose driver takes snapshots."""
    disk = stored('a', voted_for='b')
    core = SnapshotCore('a', disk, settings=LIMITED, is_disk_slow=is_disk_slow)
    core.step(CompactionChanged(can_compact=True))
    return core


def reply_as_full(core: Core, id_: str) -> list[Entry]:
    """Let a peer with a full log acknowledge all messages; return the entries that it got."""
    entries = []
    for _ in range(20):
        requests = core.drain(AppendEntries, id_)
        if not requests:
            return entries
        for request in requests:
            entries += request.entries
            core.reply(request, replace(acknowledge(request), pressure=Pressure.FULL))
    raise AssertionError('the leader answers each reply with another message')


# A member's own log.


def test_leader_with_a_full_log_refuses_commands_until_it_takes_a_snapshot():
    """The entries that it then keeps for the slow follower c do not count."""
    core = compacting_core().win('b')
    core.acknowledge_all('b', 'c')
    core.propose(TEXT)
    core.acknowledge_all('b')
    assert core.propose('x') == Refused(Reason.BUSY)
    core.compact()
    assert core.entries[-1].payload == command(TEXT)
    assert core.propose('x') == Accepted(core.to_itself())


def test_log_that_cannot_be_compacted_is_never_full():
    """No snapshot would ever make room."""
    core = leader_core(settings=LIMITED)
    core.propose(TEXT)
    core.acknowledge_all('b')
    assert core.propose('x') == Accepted(core.to_itself())


def test_leader_with_little_memory_bounds_the_entries_that_wait_for_a_full_follower():
    core = leader_core(voters='ab', settings=LIMITED)
    reply_as_full(core, 'b')
    assert core.propose(TEXT) == Accepted(core.to_itself(), pressure=Pressure.HIGH)
    assert core.propose('x') == Refused(Reason.BUSY)


def test_snapshot_makes_no_room_while_its_entries_are_not_durable():
    core = compacting_core(is_disk_slow=True)
    core.call(append_entries(term=1, prev=(1, 1), entries=[Entry(1, 0.0, command(TEXT))], commit=2))
    core.step(SnapshotTaken('a1', index=2, data=b'', checksum=0))
    core.clock.now += 1.5 * HEARTBEAT
    assert core.ask(append_entries(term=1, prev=(2, 1))).pressure is Pressure.FULL


def test_follower_reports_its_pressure_while_it_stores_the_leaders_snapshot():
    """Its last durable entry is no longer in its log."""
    core = compacting_core(is_disk_slow=True)
    for piece in pieces_of(snapshot_of(index=5), term=1):
        core.call(piece)
    core.clock.now += 1.5 * HEARTBEAT
    request = append_entries(term=1, prev=(5, 1), entries=[Entry(1, 0.0, command(TEXT))], commit=6)
    assert core.ask(request).pressure is Pressure.FULL


# The logs of the leader's peers.


def test_full_follower_with_a_stalled_disk_gets_no_entries():
    core = leader_core()
    core.acknowledge_all('b')
    request = core.sent(AppendEntries, 'c')
    core.reply(request, WriteInProgress(route('c', 'a'), request.number, 2, pressure=Pressure.FULL))
    core.propose('x')
    assert core.drain(AppendEntries, 'c') == []


def test_full_follower_is_not_flooded_with_a_commit_that_it_cannot_use():
    """It waits for its own command, but does not get that entry."""
    core = leader_core()
    reply_as_full(core, 'c')
    core.ask(Propose(route('c', 'a'), [command('x')]))
    core.acknowledge_all('b')
    assert reply_as_full(core, 'c') == []


def test_full_voter_gets_the_entries_of_a_membership_change_but_no_later_command():
    """Otherwise the dead voter c could not be removed. Commands wait until b has room."""
    core = leader_core()
    reply_as_full(core, 'b')
    core.detach('c')
    reply_as_full(core, 'b')
    assert core.applied[-1][1].payload.configuration == configuration('ab')
    core.propose('x')
    assert reply_as_full(core, 'b') == []
    core.send_heartbeats(HEARTBEAT, 'b')
    assert core.applied[-1][1].payload == command('x')


def test_full_voter_gets_no_entries_for_its_own_removal():
    core = settled_leader()
    core.time_out()
    reply_as_full(core, 'c')
    assert isinstance(core.detach('c'), Accepted)
    assert reply_as_full(core, 'c') == []


def test_full_replica_gets_no_entries_for_a_membership_change():
    """No majority depends on it."""
    core = leader_core(configurations={1: configuration('abc', replicas='r')})
    core.acknowledge_all('b', 'c')
    reply_as_full(core, 'r')
    assert isinstance(core.detach('c'), Accepted)
    assert reply_as_full(core, 'r') == []


@pytest.mark.parametrize(('removed', 'remaining'), [('b', 'a'), ('a', 'b')])
def test_voter_of_either_group_gets_the_entries_of_a_change_despite_a_full_log(removed, remaining):
    """C_old,new cannot be committed without b, so the change would never end."""
    core = settled_leader('ab')
    core.time_out()
    request = core.sent(AppendEntries, 'b')
    core.reply(request, replace(acknowledge(request), pressure=Pressure.FULL))
    core.detach(removed)
    core.acknowledge_all('b')
    assert core.state.configuration == configuration(remaining)
