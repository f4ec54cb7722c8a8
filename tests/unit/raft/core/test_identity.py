"""Cluster id and incarnations of a message are checked before its term (docs/design.md §4).

An incarnation is the id of a node's data: 'a1' is the first one of node a. If the data are lost or
erased, the node gets a new one.
"""

from collections.abc import Sequence

import pytest
from msgspec.structs import replace

from consensual.raft.core.effects import HardState, Stored
from consensual.raft.core.events import LeaveRequested, ResetRequested, SoloRequested
from consensual.raft.core.messages import (
    AppendEntries,
    ChangeMembership,
    Inquire,
    InquireReply,
    Propose,
    ReadIndex,
    Reason,
    Refused,
    RequestPreVote,
    RequestVote,
    TimeoutNow,
    TransferLeadership,
)
from consensual.raft.core.routing import WAS_REPLICA
from consensual.raft.core.state import Settings
from tests.support.core import Core, follower_core, leader_core, settled_leader
from tests.support.core_cluster import CoreCluster
from tests.support.core_values import (
    ATTACH_TIMEOUT,
    ELECTION_TIMEOUT,
    HEARTBEAT,
    append_entries,
    configuration,
    log_of,
    request_pre_vote,
    request_vote,
    route,
    vote,
)

TO_A = route('b', 'a')
# The first three have a later term than node a, which must not adopt it from a refused message.
REQUESTS = [
    append_entries(term=9, prev=(1, 1), entries=log_of([1, 9])[1:], commit=2),
    request_vote(term=9, last=(9, 8), is_transfer=True),
    request_pre_vote(term=9, last=(9, 8)),
    TimeoutNow(TO_A, term=1),
    Propose(TO_A, []),
    ReadIndex(TO_A),
    ChangeMembership(TO_A, request='change', detach=['c']),
    TransferLeadership(TO_A),
]
each_request = pytest.mark.parametrize('request_', REQUESTS, ids=lambda item: type(item).__name__)


def inquire_from(
    sender: str, *, to: str, cluster_id: str = 'cluster', previous_incarnations: Sequence[str] = ()
) -> Inquire:
    """Return the message by which a leader asks a node for its incarnation.

    previous_incarnations: those with which the node was a member before.
    """
    way = replace(route(sender, to), cluster_id=cluster_id, receiver_incarnation='')
    return Inquire(way, request='a change', previous_incarnations=[*previous_incarnations])


def state_of(core: Core) -> tuple:
    """Return everything that a refused message must not change."""
    state = core.state
    return (
        core.role,
        core.deadline,
        core.disk,
        core.entries,
        state.hard_state,
        state.commit_index,
        state.leader,
    )


@each_request
@pytest.mark.parametrize(
    ('wrong', 'refusal'),
    [
        ({'cluster_id': 'another'}, Refused(Reason.CLUSTER, 'cluster')),
        ({'receiver_incarnation': 'a0'}, Refused(Reason.INCARNATION, 'a1')),
        ({'receiver': 'x'}, Refused(Reason.MISROUTED, 'a')),
        (
            {'cluster_id': 'another', 'receiver_incarnation': 'a0'},
            Refused(Reason.CLUSTER, 'cluster'),
        ),
    ],
    ids=['cluster', 'incarnation', 'receiver', 'cluster before incarnation'],
)
def test_message_for_another_cluster_or_incarnation_changes_nothing(request_, wrong, refusal):
    """Design §4: the ids of node and cluster are checked first, then incarnation and term."""
    core = follower_core([1])
    before = state_of(core)
    misaddressed = replace(request_, route=replace(request_.route, **wrong))
    assert core.ask(misaddressed) == refusal
    assert state_of(core) == before


@each_request
def test_detached_node_with_data_refuses_all_requests(request_):
    """It left its cluster, but still has its log. Only an empty node can join."""
    core = follower_core([1], voters='a')
    core.step(LeaveRequested())
    before = state_of(core)
    assert core.ask(request_) == Refused(Reason.DETACHED)
    assert state_of(core) == before


def test_empty_node_joins_by_append_entries_and_grants_no_vote_before():
    """The leader sends AppendEntries only after it has learned the incarnation of the node."""
    core = Core('a', Stored(HardState('a1')))
    assert core.ask(request_vote(term=9, last=(9, 8))) == Refused(Reason.DETACHED)
    assert core.role == 'detached'
    assert core.ask(append_entries(term=3, prev=(0, 0), entries=log_of([3]))).success
    assert (core.role, core.state.cluster_id, core.state.leader) == ('follower', 'cluster', 'b')
    # It follows b in term 3, so it must not vote for another node in that term.
    assert core.disk.hard_state == HardState(
        'a1',
        cluster_id='cluster',
        is_attached=True,
        current_term=3,
        voted_for='b',
        voted_incarnation='b1',
        node_id='a',
    )


def test_append_entries_for_an_earlier_incarnation_is_refused():
    """The message was sent before the node was reset."""
    core = Core('a', Stored(HardState('a2')))
    request = append_entries(term=3, prev=(0, 0), entries=log_of([3]))
    assert core.ask(request) == Refused(Reason.INCARNATION, 'a2')
    assert (core.role, core.terms) == ('detached', [])


def test_reset_erases_all_data_and_draws_a_new_incarnation():
    core = follower_core([1, 1], voters='a', term=5, voted_for='a')
    core.step(LeaveRequested())
    core.step(ResetRequested())
    assert (core.terms, core.resets, core.role) == ([], 1, 'detached')
    assert core.disk == Stored(HardState(core.state.incarnation, node_id='a'), [])
    assert core.state.incarnation not in ('', 'a1')


def test_inquire_needs_no_incarnation():
    """The leader sends Inquire to learn the incarnation of a new node."""
    core = Core('d')
    reply = core.ask(inquire_from('a', to='d'))
    back = replace(route('d', 'a'), sender_incarnation=core.state.incarnation)
    assert reply == InquireReply(back, is_empty=True, cluster_id='')


@pytest.mark.parametrize('cluster_id', ['cluster', 'another'])
def test_member_answers_inquire_as_not_empty(cluster_id):
    """Only an empty node can be attached, because another log could contradict the cluster's."""
    core = follower_core([1])
    reply = core.ask(inquire_from('x', to='a', cluster_id=cluster_id))
    assert (reply.is_empty, reply.cluster_id) == (False, 'cluster')


def test_reply_to_inquire_waits_until_the_incarnation_is_durable():
    """A new node that forgot its incarnation would come back as another one."""
    core = Core('d', is_disk_slow=True)
    call = core.call(inquire_from('a', to='d'))
    assert core.answers == {}
    core.persist()
    assert core.answers[call].is_empty
    assert core.disk.hard_state.incarnation == core.answers[call].route.sender_incarnation


def test_empty_node_that_was_attached_before_draws_a_new_incarnation():
    """docs/design.md §4: an empty node whose incarnation was a member before takes a new one.

    Otherwise the new member would get messages that were sent to the former one.
    """
    core = Core('d')
    used = core.state.incarnation
    request = inquire_from('a', to='d', previous_incarnations=[used])
    reply = core.ask(request)
    assert reply.route.sender_incarnation not in ('', used)
    assert core.disk == Stored(HardState(reply.route.sender_incarnation, node_id='d'), [])
    assert core.ask(request) == reply


def test_node_with_data_keeps_its_incarnation_when_it_answers_inquire():
    """Design §4: a node that has data keeps its incarnation, because it may still be a member."""
    core = follower_core([1])
    reply = core.ask(inquire_from('x', to='a', previous_incarnations=['a1']))
    assert (reply.is_empty, reply.route.sender_incarnation) == (False, 'a1')
    assert core.state.incarnation == 'a1'


def test_node_is_attached_with_a_new_incarnation_after_a_failed_attachment():
    """docs/design.md §4: a node whose attachment failed is attached again with a new incarnation.

    Old entries remove its first incarnation. They must not make the second one leave.
    """
    # With this limit in bytes, the node gets the old entries in an earlier message than the latest.
    settings = Settings(HEARTBEAT, ELECTION_TIMEOUT, ATTACH_TIMEOUT, message_limit=2000)
    cluster = CoreCluster({'a': [1], 'b': [1], 'c': [1]}, settings=settings)
    leader = cluster.elect('a')
    cluster.add('d')
    first_incarnation = cluster['d'].state.incarnation
    leader.attach('d', request='first')
    request = leader.sent(Inquire, 'd')
    reply = cluster['d'].ask(request)
    cluster.isolate('d')
    leader.reply(request, reply)
    cluster.run(1.5 * ATTACH_TIMEOUT)
    assert leader.state.latest_configuration.change.failure.startswith('d did not')
    for number in range(60):
        leader.propose(f'command {number}')
        cluster.settle()
    cluster.heal()
    leader.attach('d', request='second')
    cluster.run(4 * ELECTION_TIMEOUT)
    assert cluster['d'].state.incarnation != first_incarnation
    assert (cluster['d'].resets, cluster.voters('d')) == (0, 'abcd')
    assert cluster['d'].entries == leader.entries


def test_member_that_lost_its_data_does_not_count_towards_commitment():
    """Node c is cut off, so the leader needs b for a majority."""
    cluster = CoreCluster({'a': [1], 'b': [1], 'c': [1]})
    leader = cluster.elect('a')
    cluster.restart('b', is_disk_lost=True)
    cluster.isolate('c')
    leader.propose('x')
    cluster.settle()
    assert leader.state.commit_index == 2
    assert cluster['b'].terms == []


def test_leader_logs_once_that_a_member_lost_its_data():
    """The message is not repeated with every heartbeat."""
    cluster = CoreCluster({'a': [1], 'b': [1], 'c': [1]})
    leader = cluster.elect('a')
    cluster.restart('b', is_disk_lost=True)
    cluster.run(10 * ELECTION_TIMEOUT)
    assert leader.role == 'leader'
    assert len([text for text in leader.notices if 'b lost its data' in text]) == 1


def test_refusal_by_another_incarnation_does_not_count_as_contact():
    """The leader does not step down at the first refusal, but after an election timeout."""
    core = leader_core([1])
    for request in core.drain(AppendEntries):
        core.reply(request, Refused(Reason.INCARNATION, 'b2'))
    assert (core.role, core.state.commit_index) == ('leader', 0)
    begun = core.clock.now
    while core.role == 'leader' and core.clock.now < begun + 4 * ELECTION_TIMEOUT:
        core.time_out()
        for request in core.drain(AppendEntries):
            core.reply(request, Refused(Reason.INCARNATION, 'b2'))
    assert core.role == 'follower'


def test_vote_is_not_repeated_for_another_incarnation_of_the_candidate():
    """The voter has voted for b1. So b2, which is b after it lost its data, gets no vote."""
    core = follower_core([1], term=3, voted_for='b')
    request = request_vote(term=3, last=(1, 1))
    request = replace(request, route=replace(request.route, sender_incarnation='b2'))
    assert not core.ask(request).granted


@pytest.mark.parametrize('kind', [Propose, ReadIndex, TransferLeadership])
def test_leader_refuses_requests_by_another_incarnation_of_a_member(kind):
    """Only members may propose commands, read, and transfer leadership."""
    core = settled_leader()
    wrong_route = replace(route('b', 'a'), sender_incarnation='b2')
    request = Propose(wrong_route, []) if kind is Propose else kind(wrong_route)
    assert core.ask(request) == Refused(Reason.REMOVED)


def test_node_that_has_joined_is_not_empty_even_before_its_first_entry():
    """Otherwise a second cluster could add the same incarnation."""
    core = Core('a', Stored(HardState('a1')))
    core.ask(append_entries(term=1, prev=(0, 0)))
    assert not core.ask(inquire_from('x', to='a', cluster_id='another')).is_empty


def test_late_reply_from_the_former_cluster_changes_nothing():
    """That cluster's terms mean nothing here, even if they have overtaken the new epoch."""
    core = follower_core([1], term=999_998).become_candidate()
    request = core.sent(RequestVote, 'b')
    core.step(SoloRequested())
    before = state_of(core)
    core.reply(request, vote(request, granted=False, term=1_000_001))
    assert state_of(core) == before


def test_late_reply_to_the_former_incarnation_changes_nothing():
    """After its request, the node learns that it has lost data, and is readmitted."""
    core = follower_core([1]).become_candidate()
    request = core.sent(RequestVote, 'c')
    core.ask(replace(append_entries(term=2, prev=(2, 2)), acknowledged_index=2))
    inquiry = replace(inquire_from('b', to='a'), incarnation_to_replace=core.state.incarnation)
    to_new = core.ask(inquiry).route.reply_route()
    assert core.ask(replace(append_entries(term=2, prev=(0, 0)), route=to_new)).success
    before = state_of(core)
    core.reply(request, vote(request, granted=False, term=3))
    assert state_of(core) == before


def test_new_learner_does_not_inherit_the_role_of_a_former_replica_with_its_id():
    """The entry that added it was lost. It starts again as an empty node that wants to vote."""
    core = follower_core([1, 1], voters='bc', configurations={2: configuration('bc', learners='a')})
    core.time_out()
    core.reply(core.sent(RequestPreVote, 'b'), Refused(Reason.REMOVED, WAS_REPLICA))
    reply = core.ask(inquire_from('b', to='a'))
    assert (reply.is_empty, reply.is_replica) == (True, False)


def test_node_is_no_member_if_an_older_entry_was_committed_in_place_of_its_configuration():
    """Entry 2 of term 3 added d, but the leader of term 4 has committed entry 2 of term 2."""
    core = follower_core([1], term=4)
    core.ask(append_entries(term=4, prev=(1, 1), entries=log_of([1, 2])[1:], commit=3))
    request = request_pre_vote(sender='d', term=4, last=(2, 3), position=(3, 2))
    assert core.ask(request) == Refused(Reason.REMOVED)
