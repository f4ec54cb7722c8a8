"""The leader removes a voter that has been silent for `remove_after` (docs/design.md §4).

The leader is node a. Its cluster should have three voters, and has more.
"""

from msgspec.structs import replace

from consensual.raft.core.events import DeadlineReached
from consensual.raft.core.log import Entry, Founding, Reconfiguration
from consensual.raft.core.messages import TimeoutNow
from tests.support.core import Core, leader_core
from tests.support.core_values import (
    ELECTION_TIMEOUT,
    HEARTBEAT,
    SETTINGS,
    address,
    configuration,
    member,
    stored,
)

REMOVE_AFTER = 4 * ELECTION_TIMEOUT
REMOVING = replace(SETTINGS, expected_voters=3, remove_after=REMOVE_AFTER)


def leader_before_removal(responding: str = 'bc') -> Core:
    """Return a leader whose voter d will have been silent for too long at the next heartbeat."""
    core = leader_core([1], voters=f'a{responding}d', settings=REMOVING)
    core.send_heartbeats(REMOVE_AFTER - HEARTBEAT, *responding)
    return core


def test_silent_voter_is_removed_only_after_fresh_replies_of_the_others():
    """Their earlier replies do not show that they are still running."""
    core = leader_before_removal()
    core.time_out()
    assert core.state.configuration == configuration('abcd')
    core.acknowledge_all('b', 'c')
    assert core.state.configuration == configuration('abc')


def test_no_change_begins_while_all_voters_reply():
    core = leader_core([1], voters='abcd', settings=REMOVING)
    before = core.entries
    core.send_heartbeats(REMOVE_AFTER + HEARTBEAT, *'bcd')
    assert core.entries == before


def test_voters_get_time_to_reply_after_a_long_stall_of_the_leader():
    """The silence was the leader's own, so no healthy voter is removed for it."""
    core = leader_core([1], voters='abcd', settings=REMOVING)
    core.acknowledge_all(*'bcd')
    core.clock.now += 2 * REMOVE_AFTER
    core.step(DeadlineReached())
    core.acknowledge_all('b', 'c')
    core.send_heartbeats(HEARTBEAT, 'b', 'c')
    assert core.state.configuration == configuration('abcd')


def test_removal_does_not_displace_the_detachment_of_an_operator():
    core = leader_before_removal('bce')
    core.detach('e')
    core.send_heartbeats(HEARTBEAT, *'bce')
    assert core.state.configuration == configuration('abcd')


def test_removal_does_not_begin_during_another_change():
    """Node d replies again before the promotion of e is complete, so it stays a voter."""
    changes = {2: configuration('abcd', learners='e')}
    core = leader_core([1, 1], voters='abcd', configurations=changes, settings=REMOVING)
    core.send_heartbeats(REMOVE_AFTER - HEARTBEAT, 'b', 'c')
    core.acknowledge_all('e')
    assert core.state.configuration.is_joint
    core.time_out()
    core.acknowledge_all(*'dbce')
    assert core.state.configuration == configuration('abcde')


def test_removal_does_not_begin_during_a_transfer():
    """The successor needs the whole log, so the leader stops extending it (thesis §3.10)."""
    core = leader_before_removal()
    core.propose('x')
    core.transfer('b')
    before = core.entries
    core.send_heartbeats(HEARTBEAT, 'b', 'c')
    assert core.drain(TimeoutNow, 'b')
    assert core.entries == before


def test_voter_is_not_removed_while_its_new_incarnation_catches_up():
    """Node d has lost its data, so d1 is silent. The removal would drop the learner d2, too."""
    returning = replace(configuration('abcd'), learners=(member('d', 2),))
    core = leader_core([1, 1], voters='abcd', configurations={2: returning}, settings=REMOVING)
    core.send_heartbeats(REMOVE_AFTER + HEARTBEAT, 'b', 'c')
    assert core.state.configuration == returning


def test_silent_replica_is_not_removed_like_a_voter():
    """Replicas have their own timeout."""
    members = configuration('abcd', replicas='r')
    core = leader_core([1, 1], voters='abcd', configurations={2: members}, settings=REMOVING)
    core.send_heartbeats(REMOVE_AFTER + HEARTBEAT, *'bcd')
    assert core.state.configuration == members


def test_no_voter_is_removed_while_the_cluster_is_forming():
    """A bootstrap waits for all its nodes."""
    change = Reconfiguration(
        configuration('abcd'), founding=Founding(tuple(map(address, 'abcd')), is_founded=True)
    )
    disk = replace(stored('a'), entries=[Entry(1, 0.0, change)])
    core = Core('a', disk, settings=REMOVING).win('b', 'c')
    core.send_heartbeats(REMOVE_AFTER + HEARTBEAT, 'b', 'c')
    assert core.state.configuration == configuration('abcd')
