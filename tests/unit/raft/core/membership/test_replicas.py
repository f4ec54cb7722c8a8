"""How replicas join, leave and return (docs/design.md §4).

The voters are a, b and c. An incarnation is the id of a node's data: r1 is the first one of the
replica r, and r2 the next.
"""

from collections.abc import Sequence

import pytest
from msgspec.structs import replace

from consensual.raft.core.configuration import REPLICA_LIMIT
from consensual.raft.core.events import (
    CompactionChanged,
    DeadlineReached,
    ReplyReceived,
    RequestFailed,
    RequestReceived,
)
from consensual.raft.core.log import Entry, Reconfiguration
from consensual.raft.core.messages import (
    Accepted,
    AppendEntries,
    ChangeMembership,
    Inquire,
    InquireReply,
    Pressure,
    Reason,
    Refused,
    Reply,
    Route,
    WriteInProgress,
)
from consensual.raft.core.versions import Program
from tests.support.core import Core, follower_core
from tests.support.core_values import (
    CLUSTER,
    ELECTION_TIMEOUT,
    HEARTBEAT,
    SETTINGS,
    acknowledge,
    address,
    append_entries,
    configuration,
    member,
    route,
    stored,
)

PROGRAM = Program()
REPLICA_TIMEOUT = 4 * ELECTION_TIMEOUT


def leader_with_replicas(ids: Sequence[str] = '') -> Core:
    """Return core a, a leader whose whole log all members have acknowledged."""
    change = Reconfiguration(configuration('abc', replicas=ids), program=PROGRAM)
    disk = replace(stored('a'), entries=[Entry(1, 0.0, change)])
    settings = replace(SETTINGS, program=PROGRAM, replica_timeout=REPLICA_TIMEOUT)
    core = Core('a', disk, settings=settings).win('b')
    core.acknowledge_all('b', 'c', *ids)
    return core


def attach_replicas(core: Core, ids: str, request: str = 'replicas') -> Reply | None:
    """Ask as an operator for replicas to be attached. A repeated request returns its error."""
    return core.ask(ChangeMembership(core.to_itself(), request, replicas=[*map(address, ids)]))


def empty_reply(id_: str) -> InquireReply:
    """Return the reply of an empty node in its first incarnation."""
    return InquireReply(route(id_, 'a'), is_empty=True, program=PROGRAM)


# Joining.


def test_new_replica_has_several_heartbeats_to_reply():
    core = leader_with_replicas()
    attach_replicas(core, 'r')
    core.send_heartbeats(ELECTION_TIMEOUT, 'b', 'c')
    core.answer_inquire('r', program=PROGRAM)
    assert core.state.configuration == configuration('abc', replicas='r')


def test_new_replica_is_asked_again_while_it_restarts():
    core = leader_with_replicas()
    attach_replicas(core, 'r')
    core.reply(core.sent(Inquire, 'r'), Refused('NodeStopped'))
    core.send_heartbeats(HEARTBEAT, 'b', 'c')
    core.step(RequestFailed(core.sent(Inquire, 'r')))
    core.send_heartbeats(HEARTBEAT, 'b', 'c')
    core.answer_inquire('r', program=PROGRAM)
    assert core.state.configuration == configuration('abc', replicas='r')


def test_replica_that_has_replied_waits_for_a_slow_change_without_timing_out():
    core = leader_with_replicas()
    core.is_disk_slow = True  # c is silent, so nothing is committed without the leader's disk
    for id_ in 'rs':
        attach_replicas(core, id_, request=id_)
        core.answer_inquire(id_, program=PROGRAM)
    core.send_heartbeats(3 * ELECTION_TIMEOUT, 'b', 'r')
    assert core.state.configuration == configuration('abc', replicas='r')
    core.persist()
    assert core.state.configuration == configuration('abc', replicas='rs')


@pytest.mark.parametrize(
    ('reply', 'error'),
    [
        (Refused(Reason.MISROUTED, 'x'), 'InvalidAddress'),
        (replace(empty_reply('r'), program=None), 'ProgramOutdated'),
        (
            replace(empty_reply('r'), is_empty=False, cluster_id='other', awaits_readmission=True),
            'NodeNotEmpty',
        ),
    ],
    ids=['another id', 'an earlier release', 'data of another cluster'],
)
def test_unfit_node_is_not_attached_as_a_replica(reply, error):
    core = leader_with_replicas()
    attach_replicas(core, 'r')
    core.reply(core.sent(Inquire, 'r'), reply)
    assert attach_replicas(core, 'r').reason == error
    assert core.state.configuration == configuration('abc')


def test_outdated_replica_that_asks_to_join_is_added():
    """The log will stop it with an error. If the leader refused, it would keep asking for ever."""
    core = leader_with_replicas()
    core.ask(ChangeMembership(route('r', 'a'), 'join', replicas=[address('r')]))
    core.answer_inquire('r', program=None)
    assert core.state.configuration == configuration('abc', replicas='r')


def test_replica_is_not_added_during_a_leadership_transfer():
    """The successor needs the whole log, so the log must stop growing (thesis §3.10)."""
    core = leader_with_replicas()
    attach_replicas(core, 'r')
    core.propose('x')
    core.transfer('c')  # it lacks the command, so the leader waits for it
    core.answer_inquire('r', program=PROGRAM)
    assert core.state.configuration == configuration('abc')
    core.send_heartbeats(2 * ELECTION_TIMEOUT, 'b')  # the transfer times out
    assert core.state.configuration == configuration('abc', replicas='r')


def test_replica_joins_while_another_node_is_being_attached_as_a_voter():
    core = leader_with_replicas()
    core.attach('d')
    attach_replicas(core, 'r')
    core.answer_inquire('r', program=PROGRAM)
    assert core.state.configuration == configuration('abc', replicas='r')


def test_second_attachment_of_a_replica_waits_for_the_first():
    core = leader_with_replicas()
    attach_replicas(core, 'r')
    assert attach_replicas(core, 'r', request='second') == Refused(Reason.BUSY)


def test_late_reply_of_a_replica_does_not_replace_its_newer_incarnation():
    """The caller repeats its request after an election, and r has been restarted in between."""
    core = leader_with_replicas()
    attach_replicas(core, 'rs')
    old = core.sent(Inquire, 'r')
    core.ask(append_entries(term=5, prev=(2, 2)))
    core.drain()
    core.win('b').acknowledge_all('b', 'c')
    attach_replicas(core, 'rs')
    core.answer_inquire('r', life=2, program=PROGRAM)
    core.reply(old, empty_reply('r'))
    core.answer_inquire('s', program=PROGRAM)
    assert core.state.configuration.replicas == (member('r', life=2), member('s'))


def leader_with_room_for_one_replica() -> Core:
    return leader_with_replicas([f'r{number}-' for number in range(REPLICA_LIMIT - 1)])


def test_pending_demotion_counts_towards_the_limit_of_replicas():
    core = leader_with_room_for_one_replica()
    core.ask(ChangeMembership(core.to_itself(), 'demote', demote=['c']))
    assert attach_replicas(core, 's').reason == 'TooLarge'


def test_pending_detachment_does_not_count_towards_the_limit_of_replicas():
    core = leader_with_room_for_one_replica()
    core.detach('c')
    assert isinstance(attach_replicas(core, 's'), Accepted)


def leader_attaching_in_both_roles() -> tuple[Core, Inquire]:
    """Return a leader that attaches d as a voter and as a replica, and the latter's Inquire."""
    core = leader_with_replicas()
    attach_replicas(core, 'd')
    as_replica = core.sent(Inquire, 'd')
    core.attach('d')
    return core, as_replica


def test_node_that_is_being_attached_as_a_voter_does_not_become_a_replica():
    core, as_replica = leader_attaching_in_both_roles()
    core.reply(as_replica, empty_reply('d'))
    core.answer_inquire('d', program=PROGRAM)
    core.acknowledge_all('b', 'c')
    assert core.state.configuration == configuration('abc', learners='d')


def test_learner_does_not_also_become_a_replica_with_another_incarnation():
    core, as_replica = leader_attaching_in_both_roles()
    core.answer_inquire('d', life=2, program=PROGRAM)
    core.acknowledge_all('b', 'c')
    core.reply(as_replica, empty_reply('d'))
    assert core.state.configuration.select(['d']) == [member('d', life=2)]


def test_removed_incarnation_does_not_join_again_as_a_replica():
    """It would find its removal in the log, and leave."""
    core, as_replica = leader_attaching_in_both_roles()
    core.answer_inquire('d', program=PROGRAM)
    core.acknowledge_all('b', 'c')
    core.detach('d')
    core.acknowledge_all('b', 'c')
    core.reply(as_replica, empty_reply('d'))
    assert core.state.configuration == configuration('abc')


# Staying and leaving.


def test_only_the_silent_replica_is_removed():
    core = leader_with_replicas('rs')
    core.send_heartbeats(REPLICA_TIMEOUT - HEARTBEAT, 'b', 'c', 'r')
    assert core.state.configuration == configuration('abc', replicas='rs')
    core.send_heartbeats(2 * HEARTBEAT, 'b', 'c', 'r')
    assert core.state.configuration == configuration('abc', replicas='r')


def test_replica_is_not_removed_for_a_stall_of_the_leader():
    core = leader_with_replicas('r')
    core.clock.now += 2 * REPLICA_TIMEOUT
    core.step(DeadlineReached())
    core.send_heartbeats(HEARTBEAT, 'b', 'c', 'r')
    assert core.state.configuration == configuration('abc', replicas='r')


def test_healthy_replica_gets_no_inquiries():
    core = leader_with_replicas('r')
    core.send_heartbeats(ELECTION_TIMEOUT, 'b', 'c', 'r')
    assert core.drain(Inquire) == []


def test_replica_reports_a_stalled_disk_even_if_messages_keep_arriving():
    """The stall is measured from the start of the write, not from the latest event."""
    changes = {2: configuration('abc', replicas='r')}
    core = follower_core([1, 1], id_='r', configurations=changes, is_disk_slow=True)
    for number in range(1, 6):
        reply = core.ask(append_entries('r', term=2, prev=(2, 1), number=number))
        core.clock.now += HEARTBEAT / 2
    assert isinstance(reply, WriteInProgress)


def test_replica_reports_a_full_log_only_while_it_can_take_snapshots():
    """The leader then pauses. Without a snapshot to shorten the log, it would pause for ever."""
    settings = replace(SETTINGS, log_limit=100)
    changes = {2: configuration('abc', replicas='r')}
    core = follower_core([1] * 50, id_='r', configurations=changes, settings=settings)
    heartbeat = append_entries('r', term=1, prev=(50, 1), commit=50)
    core.step(CompactionChanged(can_compact=True))
    assert core.ask(heartbeat).pressure is Pressure.FULL
    core.step(CompactionChanged(can_compact=False))
    assert core.ask(heartbeat).pressure is Pressure.LOW


def test_leader_keeps_sending_heartbeats_during_its_own_demotion():
    core = leader_with_replicas()
    core.ask(ChangeMembership(core.to_itself(), 'demote', demote=['a']))
    for request in core.drain(AppendEntries):
        core.reply(request, acknowledge(request))
    assert core.state.configuration.replicas == (member('a'),)
    core.drain()
    core.time_out()
    assert {request.route.receiver for request in core.drain(AppendEntries)} == {'b', 'c'}


def test_request_to_leave_does_not_outlast_a_promotion():
    """The replica restarts just as it is promoted. A later demotion must not remove it."""
    core = leader_with_replicas('r')
    core.ask(ChangeMembership(core.to_itself(), 'promote', promote=['r']))
    replies = [ReplyReceived(it, acknowledge(it)) for it in core.drain(AppendEntries)]
    leave = ChangeMembership(route('r', 'a'), 'leave', is_leaving=True)
    core.step(*replies, RequestReceived(0, leave))
    core.acknowledge_all('b', 'c', 'r')
    assert core.state.configuration == configuration('abcr')
    core.ask(ChangeMembership(core.to_itself(), 'demote', demote=['r']))
    core.acknowledge_all('b', 'c', 'r')
    assert core.state.configuration == configuration('abc', replicas='r')


# Returning.


def leader_refused_by_r2() -> Core:
    """Return a leader whose replica r has lost its data, and has been sent Inquire."""
    core = leader_with_replicas('r')
    core.time_out()
    core.reply(core.sent(AppendEntries, 'r'), Refused(Reason.INCARNATION, 'r2'))
    core.clock.now += HEARTBEAT / 2
    core.acknowledge_all('b', 'c')  # these replies would start the readmission of a voter
    core.send_heartbeats(0, 'b', 'c')
    return core


def test_replica_that_lost_its_data_replaces_its_old_incarnation_and_gets_no_vote():
    core = leader_refused_by_r2()
    core.answer_inquire('r', life=2, program=PROGRAM)
    assert core.state.configuration == replace(
        configuration('abc'), replicas=(member('r', life=2),)
    )


def test_replica_that_is_detached_while_it_returns_stays_detached():
    core = leader_refused_by_r2()
    core.detach('r')
    core.acknowledge_all('b', 'c')
    core.answer_inquire('r', life=2, program=PROGRAM)
    assert core.state.configuration == configuration('abc')


def dropped_replica() -> Core:
    """Return core r, which has learned in term 2 that it was dropped, and waits to return."""
    changes = {2: configuration('abc', replicas='r'), 3: configuration('abc')}
    return follower_core([1, 1, 2], id_='r', configurations=changes, commit_index=3)


@pytest.mark.parametrize('was_added', [False, True])
def test_returning_replica_renews_its_incarnation_only_if_that_was_a_member(was_added):
    """No incarnation joins twice. But a repeated Inquire must not invalidate an earlier reply."""
    core = dropped_replica()
    before = core.state.incarnation
    previous = ['r1', before] if was_added else ['r1']
    reply = core.ask(Inquire(Route(CLUSTER, 'a', 'a1', 'r', ''), 'return', previous))
    assert reply.route.sender_incarnation == core.disk.hard_state.incarnation
    assert (reply.route.sender_incarnation != before) == was_added
    assert core.terms == [1, 1, 2]


def test_dropped_replica_returns_with_its_log_in_the_same_term():
    core = dropped_replica()
    request = append_entries('r', term=2, prev=(3, 2))
    to_new = replace(request.route, receiver_incarnation=core.state.incarnation)
    assert core.ask(replace(request, route=to_new)).success
    assert (core.role, core.terms) == ('follower', [1, 1, 2])
    hard_state = core.disk.hard_state
    assert (hard_state.is_attached, hard_state.awaits_readmission) == (True, False)


def test_delayed_removal_applies_to_a_replica_that_has_found_its_disk_again():
    """The leader must forget r2, or it would tell the caller that a new node has replaced r1."""
    core = leader_refused_by_r2()
    core.answer_inquire('r', is_empty=False, cluster_id=CLUSTER, program=PROGRAM)
    core.send_heartbeats(HEARTBEAT, 'b', 'c', 'r')
    removal = ChangeMembership(core.to_itself(), 'detach', detach=['r'], incarnations=['r1'])
    assert isinstance(core.ask(removal), Accepted)
    core.acknowledge_all('b', 'c', 'r')
    assert core.state.configuration == configuration('abc')
