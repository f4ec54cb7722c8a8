"""How the leader queries new voters, and handles several learners at once (docs/design.md §4)."""

import pytest

from consensual.raft.core.events import ReplyReceived
from consensual.raft.core.membership import peer_urls, peer_urls_key
from consensual.raft.core.messages import (
    Accepted,
    AppendEntries,
    ChangeMembership,
    Inquire,
    InquireReply,
    Reason,
    Refused,
    Reply,
)
from tests.support.core import Core, leader_core, settled_leader
from tests.support.core_values import (
    ATTACH_TIMEOUT,
    ELECTION_TIMEOUT,
    HEARTBEAT,
    acknowledge,
    address,
    configuration,
    member,
    reject,
    route,
)

# Before a node is in the log.


@pytest.mark.parametrize(
    'change', [{'attach': [address('e')]}, {'detach': ['c']}], ids=['attach', 'detach']
)
def test_non_member_cannot_attach_or_detach_other_nodes(change):
    core = settled_leader()
    assert core.ask(ChangeMembership(route('d', 'a'), 'change', **change)) == Refused(
        Reason.REMOVED
    )


def test_driver_is_told_to_forget_the_url_of_a_failed_attachment():
    """Otherwise a second attempt with a corrected scheme or path would go to the wrong URL."""
    core = settled_leader()
    core.attach('d')
    key = peer_urls_key(core.state)
    core.reply(core.sent(Inquire, 'd'), Refused(Reason.MISROUTED, 'e'))
    assert 'd' not in peer_urls(core.state)
    assert peer_urls_key(core.state) != key


def test_new_node_is_asked_again_if_it_was_restarting():
    core = settled_leader()
    core.attach('d')
    core.reply(core.sent(Inquire, 'd'), Refused('NodeStopped'))
    core.send_heartbeats(HEARTBEAT, 'b', 'c')
    core.answer_inquire('d')
    assert core.state.configuration == configuration('abc', learners='d')


# Attachments that run side by side.


def test_nodes_that_reply_together_are_added_one_configuration_at_a_time():
    """A configuration is appended only once its predecessor is committed (§6)."""
    core = settled_leader()
    replies = []
    for id_ in 'de':
        core.attach(id_, request=id_)
        empty = InquireReply(route(id_, 'a'), is_empty=True)
        replies.append(ReplyReceived(core.sent(Inquire, id_), empty))
    core.step(*replies)
    assert len(core.state.configuration.learners) == 1
    core.acknowledge_all('b')
    assert {*core.state.configuration.learners} == {member('d'), member('e')}


@pytest.mark.parametrize(('order', 'added'), [('odef', 'o'), ('doef', 'de')])
def test_only_nodes_that_join_by_themselves_share_a_configuration(order, added):
    """An operator attaches o, and looks for that request in the log. Node f replies late."""
    core = settled_leader()
    replies = {}
    for id_ in order:
        core.ask(ChangeMembership(route('a' if id_ == 'o' else id_, 'a'), id_, [address(id_)]))
        empty = InquireReply(route(id_, 'a'), is_empty=True)
        replies[id_] = ReplyReceived(core.sent(Inquire, id_), empty)
    late = replies.pop('f')
    core.step(*replies.values())
    assert {it.id for it in core.state.configuration.learners} == {*added}
    core.step(late)
    core.acknowledge_all('b')
    assert sorted(it.id for it in core.state.configuration.learners) == sorted(order)


def test_silent_node_delays_neither_the_addition_nor_the_promotion_of_another():
    core = settled_leader()
    for id_ in 'de':
        core.attach(id_, request=id_)
    core.answer_inquire('e')
    core.acknowledge_all(*'bce')
    assert core.state.configuration == configuration('abce')


def attach_d(core: Core, sender: str, request: str) -> Reply | None:
    """Ask for d to be attached: as an operator on the member a, or as d itself."""
    return core.ask(ChangeMembership(route(sender, 'a'), request, attach=[address('d')]))


@pytest.mark.parametrize(('first', 'second'), [('a', 'a'), ('a', 'd'), ('d', 'd')])
def test_pending_attachment_blocks_another_of_the_same_node(first, second):
    """Otherwise each would restart the other, and a slow node would never join."""
    core = settled_leader()
    attach_d(core, first, 'first')
    assert attach_d(core, second, 'second').reason == 'MembershipChangeInProgress'


def test_request_of_an_operator_replaces_that_of_the_node():
    """If both went on, the same incarnation could become a voter, and then a learner as well."""
    core = settled_leader()
    attach_d(core, 'd', 'own')
    late = core.sent(Inquire, 'd')
    assert isinstance(attach_d(core, 'a', 'operator'), Accepted)
    core.answer_inquire('d')
    core.acknowledge_all(*'bcd')
    core.reply(late, InquireReply(route('d', 'a'), is_empty=True))
    assert core.state.configuration == configuration('abcd')


def test_members_that_lost_their_data_are_queried_together_and_each_only_once():
    core = settled_leader('abcde')
    for _ in range(4):
        core.send_heartbeats(HEARTBEAT, 'b', 'c')
        for request in core.drain(AppendEntries):
            core.reply(request, Refused(Reason.INCARNATION, f'{request.route.receiver}2'))
    assert sorted(it.incarnation_to_replace for it in core.drain(Inquire)) == ['d2', 'e2']


# Learners.


def leader_of_learners(ids: str) -> Core:
    """Return core a, the new leader of b and c. Its learners have not replied to it yet."""
    core = leader_core([1, 1], configurations={2: configuration('abc', learners=ids)})
    core.acknowledge_all('b', 'c')
    return core


def test_silent_learner_is_not_dropped_in_the_step_that_promotes_another():
    """That configuration would end joint consensus before C_old,new is committed (§6)."""
    core = leader_of_learners('de')
    core.send_heartbeats(ATTACH_TIMEOUT - HEARTBEAT, 'b', 'c')
    core.propose('x')
    first = core.drain(AppendEntries, 'd')[0]
    core.reply(first, acknowledge(first))
    core.clock.now += HEARTBEAT  # d catches up just as e has been silent for too long
    core.step(*(ReplyReceived(it, acknowledge(it)) for it in core.drain(AppendEntries, 'd')))
    assert core.state.configuration == configuration('abcd', outgoing='abc', learners='e')


def test_silent_learner_is_not_dropped_in_the_step_that_adds_another():
    """A configuration is appended only once its predecessor is committed (§6)."""
    core = leader_of_learners('e')
    core.send_heartbeats(ATTACH_TIMEOUT - HEARTBEAT, 'b', 'c')
    core.attach('d')
    core.clock.now += HEARTBEAT
    core.answer_inquire('d')
    assert core.state.configuration == configuration('abc', learners='ed')
    core.acknowledge_all('b', 'c')
    assert core.state.configuration == configuration('abc', learners='d')


def test_timeout_of_a_request_drops_only_its_own_learners():
    core = leader_of_learners('d')
    core.ask(ChangeMembership(core.to_itself(), 'timed', attach=[address('e')], timeout=HEARTBEAT))
    core.answer_inquire('e')
    core.send_heartbeats(2 * HEARTBEAT, 'b', 'c')
    assert core.state.configuration == configuration('abc', learners='d')


def test_slow_learner_does_not_block_the_promotion_of_another():
    core = leader_of_learners('de')
    for _ in range(round(2 * ELECTION_TIMEOUT / HEARTBEAT)):
        core.send_heartbeats(HEARTBEAT, 'b', 'c')
        for request in core.drain(AppendEntries, 'd'):
            core.reply(request, reject(request, hint=(0, 0)))
    core.send_heartbeats(HEARTBEAT, 'b', 'c', 'e')
    assert core.state.configuration == configuration('abce', learners='d')


def test_learners_that_catch_up_a_moment_apart_are_promoted_together():
    """Four voters would tolerate no more failures than three."""
    core = leader_of_learners('de')
    for id_ in 'de':
        core.clock.now += HEARTBEAT / 4
        core.acknowledge_all(id_)
    assert core.state.configuration == configuration('abcde', outgoing='abc')


def test_new_incarnation_of_a_learner_replaces_the_old_one():
    """If both were promoted, the node would count as two voters."""
    core = leader_of_learners('d')
    core.reply(core.sent(AppendEntries, 'd'), Refused(Reason.INCARNATION, 'd2'))
    core.send_heartbeats(HEARTBEAT, 'b', 'c')
    core.answer_inquire('d', life=2)
    assert core.state.configuration.learners == (member('d', life=2),)
