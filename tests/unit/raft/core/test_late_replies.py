"""Late replies to an earlier cluster, incarnation or term change nothing (docs/design.md §4).

An incarnation is the id of a node's data. After a reset, node a is a2 instead of a1.
"""

import pytest
from msgspec.structs import replace

from consensual.raft.core.epochs import TERMS as EPOCH
from consensual.raft.core.events import RequestFailed, ResetRequested, SoloRequested
from consensual.raft.core.messages import (
    Accepted,
    AppendEntries,
    Inquire,
    InquireReply,
    Reason,
    Refused,
    RequestPreVote,
    RequestVote,
    Route,
    TimeoutNow,
)
from tests.support.core import Core, follower_core, leader_core, settled_leader
from tests.support.core_values import (
    ELECTION_TIMEOUT,
    acknowledge,
    append_entries,
    configuration,
    log_of,
    member,
    reject,
    vote,
)


def core_asking_for(
    kind: type,
) -> tuple[Core, RequestVote | RequestPreVote, RequestVote | RequestPreVote]:
    """Return core a, and its requests to b and c for votes or pre-votes."""
    core = follower_core([1])
    if kind is RequestVote:
        core.become_candidate()
    else:
        core.time_out()
    return core, core.sent(kind, 'b'), core.sent(kind, 'c')


def empty_node_reply(request: Inquire, life: int = 1) -> InquireReply:
    """Return the reply of an empty node. `life` is the number of its incarnation."""
    id_, back = request.route.receiver, request.route.reply_route()
    return InquireReply(
        Route(back.cluster_id, id_, f'{id_}{life}', back.receiver, back.receiver_incarnation),
        is_empty=True,
    )


@pytest.mark.parametrize('kind', [RequestPreVote, RequestVote])
def test_detached_node_ignores_late_votes(kind):
    """Node a detaches when b replies that a was removed. It ignores the later term of c."""
    core, to_b, to_c = core_asking_for(kind)
    core.reply(to_b, Refused(Reason.REMOVED))
    term = core.state.current_term
    core.reply(to_c, vote(to_c, granted=False, term=9))
    assert (core.role, core.deadline, core.state.current_term) == ('detached', None, term)


@pytest.mark.parametrize('kind', [RequestPreVote, RequestVote])
def test_reset_node_ignores_late_votes(kind):
    """A reset node has term 0. With a later term it would depose the next leader that it joins."""
    core, to_b, to_c = core_asking_for(kind)
    core.reply(to_b, Refused(Reason.REMOVED))
    core.step(ResetRequested())
    core.reply(to_c, vote(to_c, granted=False, term=9))
    assert (core.role, core.state.current_term) == ('detached', 0)
    request = append_entries(term=3, prev=(0, 0), entries=log_of([3]))
    way = replace(request.route, cluster_id='new', receiver_incarnation=core.state.incarnation)
    reply = core.ask(replace(request, route=way))
    assert (reply.success, reply.term, core.state.cluster_id) == (True, 3, 'new')


@pytest.mark.parametrize('kind', [RequestPreVote, RequestVote])
def test_solo_node_ignores_votes_of_its_former_cluster(kind):
    """After `SoloRequested`, the node leads a new cluster of its own.

    A later term of the former cluster does not make it step down.
    """
    core, to_b, _ = core_asking_for(kind)
    core.step(SoloRequested())
    term = core.state.current_term
    core.reply(to_b, vote(to_b, granted=False, term=50))
    assert (core.role, core.state.current_term) == ('leader', term)


def test_solo_leader_ignores_replies_to_append_entries_of_its_former_cluster():
    core = leader_core([1])
    old = core.drain(AppendEntries)
    core.step(SoloRequested())
    core.reply(old[0], acknowledge(old[0]))
    core.reply(old[1], reject(old[1], hint=(0, 0), term=50))
    assert core.role == 'leader'
    assert core.state.current_term % EPOCH == 0  # a new cluster begins an epoch
    assert core.leader.peers == {}


def test_reply_to_a_request_of_an_earlier_term_is_ignored():
    """The node was a leader in that term, too."""
    core = leader_core([1])
    old = core.sent(AppendEntries, 'b')
    core.ask(append_entries(term=5, prev=(1, 1), sender='c', entries=log_of([1, 5])[1:]))
    core.drain()
    core.win('b', 'c')
    assert core.state.current_term == 6
    core.reply(old, acknowledge(old))
    assert core.leader.peers['b1'].match_index == 0


def test_second_reply_to_the_same_request_is_ignored():
    core = leader_core([1, 1, 1])
    request = core.sent(AppendEntries, 'b')
    core.reply(request, reject(request, hint=(2, 1)))
    assert len(core.drain(AppendEntries, 'b')) == 1
    core.reply(request, reject(request, hint=(1, 1)))
    assert core.drain(AppendEntries, 'b') == []


@pytest.mark.parametrize('outcome', ['failed', 'refused'])
def test_late_reply_to_timeout_now_of_an_earlier_term_does_not_end_a_transfer(outcome):
    """The node has lost its leadership and has been elected again in between."""
    core = settled_leader()
    core.transfer('b')
    old = core.sent(TimeoutNow, 'b')
    core.ask(append_entries(term=5, prev=(2, 2), sender='c'))
    core.win('b', 'c')
    core.acknowledge_all('b', 'c')
    core.transfer('c')
    if outcome == 'failed':
        core.step(RequestFailed(old))
    else:
        core.reply(old, Refused(Reason.DETACHED))
    assert core.propose('x') == Refused(Reason.BUSY)


@pytest.mark.parametrize(
    'is_sent', [False, True], ids=['before the next TimeoutNow', 'after the next TimeoutNow']
)
def test_late_failure_of_timeout_now_does_not_end_a_transfer_to_another_node(is_sent):
    """Thesis §3.10: a transfer fails only if TimeoutNow cannot be delivered to its own target.

    Here the TimeoutNow that fails was sent to the target of an earlier transfer.
    """
    core = settled_leader()
    core.transfer('b')
    old = core.sent(TimeoutNow, 'b')
    # Wait until the leader gives up the transfer to b, and accepts this command. A transfer to c
    # then sends TimeoutNow only after c has acknowledged the command.
    while core.propose('x') == Refused(Reason.BUSY):
        core.time_out()
        core.acknowledge_all('b', 'c')
    assert core.transfer('c') == Accepted(core.to_itself(), node='c')
    if is_sent:
        core.acknowledge_all('c')
    core.step(RequestFailed(old))
    assert core.propose('y') == Refused(Reason.BUSY)
    core.acknowledge_all('c')
    assert core.sent(TimeoutNow, 'c').term == core.state.current_term


@pytest.mark.parametrize('outcome', ['failed', 'accepted'])
def test_late_reply_to_timeout_now_does_not_make_a_removed_leader_detach(outcome):
    """§6: a removed leader first sends the commit index of C_new, then hands over leadership.

    A late answer to the TimeoutNow of an earlier transfer does not make it detach before that.
    """
    core = settled_leader()
    core.begin_to_detach('a')
    core.transfer('b')
    for _ in range(2):  # b acknowledges C_old,new and C_new
        for request in core.drain(AppendEntries, 'b'):
            core.reply(request, acknowledge(request))
        if core.state.configuration.is_joint:
            request = core.sent(AppendEntries, 'c')
            core.reply(request, acknowledge(request))
    old = core.sent(TimeoutNow, 'b')
    for request in core.drain(AppendEntries, 'c'):
        core.reply(request, acknowledge(request))
    assert core.state.commit_index == core.state.latest_configuration.index
    if outcome == 'failed':
        core.step(RequestFailed(old))
    else:
        core.reply(old, Accepted(old.route.reply_route()))
    assert core.role == 'leader'
    core.acknowledge_all('b', 'c')
    assert len(core.drain(TimeoutNow)) == 1


def test_late_reply_to_inquire_of_an_earlier_attachment_is_ignored():
    """Thesis §4.2.1: only a reply to the present attachment gives the incarnation of the new node.

    The node may have been reset since it replied to an earlier one.
    """
    core = settled_leader()
    core.attach('d', request='one')
    old = core.sent(Inquire, 'd')
    core.send_heartbeats(3 * ELECTION_TIMEOUT, 'b', 'c')  # the first attachment times out
    core.attach('d', request='two')
    new = core.sent(Inquire, 'd')
    core.reply(old, empty_node_reply(old, life=1))
    assert core.state.configuration == configuration('abc')
    core.reply(new, empty_node_reply(new, life=2))
    assert core.state.configuration.learners == (member('d', life=2),)


def test_deposed_leader_ignores_a_reply_to_inquire():
    core = settled_leader()
    core.attach('d')
    core.ask(append_entries(term=5, prev=(2, 2)))
    core.answer_inquire('d')
    assert (core.role, core.state.configuration) == ('follower', configuration('abc'))


def test_late_reply_to_inquire_does_not_replace_a_newer_incarnation():
    """The caller repeats its request after an election, and d has been reset in between."""
    core = settled_leader()
    core.attach('de')
    old = core.sent(Inquire, 'd')
    core.ask(append_entries(term=5, prev=(2, 2)))
    core.drain()
    core.win('b').acknowledge_all('b', 'c')
    core.attach('de')
    core.answer_inquire('d', life=2)
    core.reply(old, empty_node_reply(old, life=1))
    core.answer_inquire('e')
    assert core.state.configuration.learners == (member('d', life=2), member('e'))
