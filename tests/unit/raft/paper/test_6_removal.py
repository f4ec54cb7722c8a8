"""§6 and thesis §4.2.2: removed leaders and other removed nodes.

In a request for votes, `last` is the index and the term of the sender's last entry, and `position`
is the term and the index of its latest configuration; by default, that is entry 1, of term 1.
"""

import pytest

from consensual.raft.core.events import ResetRequested
from consensual.raft.core.messages import (
    Accepted,
    AppendEntries,
    ChangeMembership,
    Inquire,
    Reason,
    Refused,
    RequestPreVote,
    TimeoutNow,
)
from tests.support.core import Core, follower_core, settled_leader
from tests.support.core_cluster import CoreCluster
from tests.support.core_values import (
    ELECTION_TIMEOUT,
    acknowledge,
    address,
    append_entries,
    configuration,
    request_pre_vote,
    request_vote,
    route,
)


def removed_leader() -> Core:
    """Return core a, a leader that has committed C_new, which consists of b and c.

    It leads until b and c know that C_new is committed.
    """
    core = settled_leader()
    core.begin_to_detach('a')
    for _ in range(2):  # C_old,new and C_new are acknowledged
        for request in core.drain(AppendEntries):
            core.reply(request, acknowledge(request))
    assert core.state.commit_index == core.state.log.last_index
    assert (core.role, core.state.configuration) == ('leader', configuration('bc'))
    return core


def deliver_entries(cluster: CoreCluster, sender: str) -> None:
    """Deliver the AppendEntries that this node has sent, and the replies to them."""
    for request in cluster[sender].drain(AppendEntries):
        cluster[sender].reply(request, cluster[request.route.receiver].ask(request))


def deliver_without_replies(cluster: CoreCluster, sender: str, to: str) -> None:
    """Deliver the requests of this node to some others. The replies are lost."""
    for request in cluster[sender].drain():
        if request.route.receiver in to:
            cluster[request.route.receiver].ask(request)


def test_removed_leader_does_not_count_itself_in_the_new_majority():
    """A leader that is not in C_new does not count towards its majority (§6)."""
    core = settled_leader()
    core.begin_to_detach('a')
    joint = core.state.log.last_index
    # Take both requests out, so that c replies after b.
    to_b, to_c = (core.sent(AppendEntries, id_) for id_ in 'bc')
    core.requests.append(to_b)
    core.acknowledge_all('b')
    assert core.state.commit_index == joint - 1
    core.requests.append(to_c)
    core.acknowledge_all('c')
    assert core.state.commit_index == joint
    assert core.state.configuration == configuration('bc')


def test_removed_leader_leads_until_the_new_configuration_is_committed():
    """It does not step down as soon as C_new is appended (§6)."""
    core = settled_leader()
    core.begin_to_detach('a')
    for id_ in 'bc':
        request = core.sent(AppendEntries, id_)
        core.reply(request, acknowledge(request))
    assert core.state.configuration == configuration('bc')
    assert core.role == 'leader'
    core.acknowledge_all('b')
    assert core.state.commit_index < core.state.log.last_index
    assert core.role == 'leader'
    core.acknowledge_all('b', 'c')
    assert core.state.commit_index == core.state.log.last_index


def test_removed_leader_transfers_its_leadership():
    """When the others know that C_new is committed, it sends TimeoutNow (§6, thesis §3.10)."""
    core = settled_leader()
    core.detach('a')
    core.acknowledge_all('b', 'c')
    (request,) = core.drain(TimeoutNow)
    assert request.route.receiver in 'bc'
    assert request.term == core.state.current_term
    assert core.propose('x') == Refused(Reason.BUSY), 'it accepts no commands during the transfer'


def test_removed_leader_detaches_and_another_node_leads():
    """The removed leader keeps its log (§6)."""
    cluster = CoreCluster({'a': [1], 'b': [1], 'c': [1]})
    old = cluster.elect('a')
    old.propose('kept')
    cluster.settle()
    old.detach('a')
    cluster.settle()
    assert cluster.roles()['a'] == 'detached'
    assert sorted(cluster.roles().values()) == ['detached', 'follower', 'leader']
    assert cluster.voters('b') == cluster.voters('c') == 'bc'
    assert len(old.entries) >= 4
    assert (old.disk.hard_state.is_attached, old.deadline) == (False, None)


def test_removed_leader_of_two_nodes_is_replaced_by_the_other():
    """The remaining node is a majority of C_new by itself."""
    cluster = CoreCluster({'a': [1], 'b': [1]})
    cluster.elect('a').detach('a')
    cluster.run(ELECTION_TIMEOUT)
    assert cluster.roles() == {'a': 'detached', 'b': 'leader'}
    assert cluster['b'].state.configuration == configuration('b')


@pytest.mark.parametrize(
    'change', [{'attach': [address('d')]}, {'detach': ['c']}], ids=['attach', 'detach']
)
def test_removed_leader_refuses_membership_changes(change):
    """§6: a leader outside C_new refuses further changes, because it could not complete them."""
    core = removed_leader()
    last = core.state.log.last_index
    request = ChangeMembership(route('b', 'a'), request='another', **change)
    assert core.ask(request) == Refused(Reason.BUSY)
    assert (core.drain(Inquire), core.state.log.last_index) == ([], last)


def test_removed_leader_that_cannot_reach_the_others_stops_leading():
    """The others elect a leader without its help."""
    cluster = CoreCluster({'a': [1], 'b': [1], 'c': [1]})
    old = cluster.elect('a')
    old.detach('a')
    for _ in range(3):  # a no-op, C_old,new and C_new are acknowledged, TimeoutNow is lost
        deliver_entries(cluster, 'a')
    cluster.isolate('a')
    cluster.run(8 * ELECTION_TIMEOUT)
    assert 'leader' in (cluster['b'].role, cluster['c'].role)
    assert old.role != 'leader'


@pytest.mark.parametrize('reason', ['a later term', 'silence'])
def test_removed_leader_that_loses_its_leadership_detaches(reason):
    """§6: no other node has to inform it, because it knows that C_new is committed."""
    core = removed_leader()
    if reason == 'silence':
        begun = core.clock.now
        while core.clock.now < begun + 4 * ELECTION_TIMEOUT and core.role == 'leader':
            core.time_out()
    else:
        core.ask(request_vote(term=9, last=(9, 2), is_transfer=True))
    assert (core.role, core.deadline) == ('detached', None)


def test_removed_follower_detaches_and_keeps_its_log():
    """The leader informs it that C_new is committed."""
    cluster = CoreCluster({'a': [1], 'b': [1], 'c': [1]})
    leader = cluster.elect('a')
    leader.detach('c')
    cluster.settle()
    removed = cluster['c']
    assert (removed.role, removed.deadline) == ('detached', None)
    assert removed.entries == leader.entries
    assert list(leader.leader.peers) == ['b1']


def test_messages_to_a_removed_node_say_so_once_the_removal_is_committed():
    """Until then the cluster may still need the node, so no other cluster may use its address."""
    core = settled_leader()
    core.begin_to_detach('c')
    for is_committed in False, False, True:  # C_old,new; C_new; C_new is committed
        core.time_out()
        assert (core.drain(AppendEntries, to='c')[-1].is_removed is True) == is_committed
        for request in core.drain(AppendEntries, to='b'):
            core.reply(request, acknowledge(request))


def test_removed_node_that_was_unreachable_is_informed_when_it_asks_for_votes():
    """It does not disturb the cluster, and the term stays the same (§6)."""
    cluster = CoreCluster({'a': [1], 'b': [1], 'c': [1]})
    leader = cluster.elect('a')
    cluster.isolate('c')
    leader.detach('c')
    cluster.run(6 * ELECTION_TIMEOUT)
    term = leader.state.current_term
    assert cluster['c'].role == 'pre_candidate'
    cluster.heal()
    cluster.run(4 * ELECTION_TIMEOUT)
    assert cluster.roles() == {'a': 'leader', 'b': 'follower', 'c': 'detached'}
    assert {cluster[id_].state.current_term for id_ in 'abc'} == {term}


def test_non_member_is_refused_if_the_voters_committed_configuration_is_newer():
    """The voter replies that the candidate was removed. It does not adopt the later term (§6)."""
    core = follower_core(
        [1, 1, 1],
        voters='abc',
        configurations={2: configuration('ab', outgoing='abc'), 3: configuration('ab')},
        commit_index=3,
    )
    for request in (
        request_pre_vote(sender='c', term=9, last=(9, 8)),
        request_vote(sender='c', term=9, last=(9, 8), is_transfer=True),
    ):
        assert core.ask(request) == Refused(Reason.REMOVED)
    assert (core.state.current_term, core.state.voted_for) == (1, None)


def test_non_member_with_a_newer_configuration_may_be_elected():
    """It may have been added by an entry that the voter lacks (§6)."""
    core = follower_core([1, 1], voters='ab', commit_index=2)
    request = request_vote(sender='c', term=5, last=(9, 4), position=(4, 8))
    assert core.ask(request).granted


def test_candidate_gets_votes_while_its_removal_is_uncommitted():
    """An uncommitted removal may still be rolled back (§6)."""
    core = follower_core(
        [1, 1, 1],
        configurations={2: configuration('ab', outgoing='abc'), 3: configuration('ab')},
        commit_index=2,
    )
    assert core.ask(request_vote(sender='c', term=9, last=(9, 8))).granted


def test_node_detaches_when_a_voter_replies_that_it_was_removed():
    """It keeps its log."""
    core = follower_core([1])
    core.time_out()
    request = core.sent(RequestPreVote, 'b')
    core.reply(request, Refused(Reason.REMOVED))
    assert (core.role, core.terms) == ('detached', [1])
    assert not core.disk.hard_state.is_attached


def test_late_reply_about_a_removal_is_ignored_after_a_newer_configuration():
    """The reply refers to the configuration in the request. The node has a newer one by now."""
    core = follower_core([1])
    core.time_out()
    request = core.sent(RequestPreVote, 'b')
    # The same node, after it has learned of a later configuration.
    newer = follower_core([1, 1], configurations={2: configuration('abd')})
    newer.time_out()
    newer.reply(request, Refused(Reason.REMOVED))
    assert newer.role == 'pre_candidate'


def test_removed_node_can_be_attached_again_only_after_a_reset():
    """The reset makes it an empty node, with a new incarnation, which is the id of its data."""
    cluster = CoreCluster({'a': [1], 'b': [1], 'c': [1]})
    leader = cluster.elect('a')
    leader.detach('c')
    cluster.settle()
    old_incarnation = cluster['c'].state.incarnation
    assert isinstance(leader.attach('c', request='too early'), Accepted)
    cluster.settle()  # the leader learns that c has data, and keeps this error for the next call
    assert leader.attach('c', request='too early').reason == 'NodeNotEmpty'
    cluster['c'].step(ResetRequested())
    assert cluster['c'].state.incarnation != old_incarnation
    leader.attach('c', request='again')
    cluster.run(4 * ELECTION_TIMEOUT)
    assert cluster['c'].entries == leader.entries
    assert cluster.voters('b') == 'abc'


# A node that an uncommitted configuration removes may still campaign (thesis §4.2.2).


@pytest.mark.parametrize('is_restarted', [False, True])
def test_leader_removed_by_an_uncommitted_configuration_may_campaign_again(is_restarted):
    """Thesis §4.2.2: a removed leader may campaign until C_new is committed.

    Only its log has C_new, so only it can be elected here.
    """
    cluster = CoreCluster({'a': [1], 'b': [1]})
    leader = cluster.elect('a')
    leader.detach('a')
    deliver_entries(cluster, 'a')  # a no-op
    deliver_entries(cluster, 'a')
    assert leader.state.configuration == configuration('b')
    assert cluster['b'].state.configuration == configuration('b', outgoing='ab')
    cluster.isolate('a')
    cluster.run(3 * ELECTION_TIMEOUT)
    assert cluster['a'].role != 'leader'
    if is_restarted:
        cluster.restart('a')
    cluster.heal()
    cluster.run(20 * ELECTION_TIMEOUT)
    assert cluster.roles() == {'a': 'detached', 'b': 'leader'}
    assert cluster['b'].state.configuration == configuration('b')


@pytest.mark.parametrize('is_restarted', [False, True])
def test_follower_removed_by_an_uncommitted_configuration_may_campaign(is_restarted):
    """Thesis §4.2.2: a removed follower may campaign until C_new is committed.

    The leader has crashed, and no other log in the majority of C_old is as long as the follower's.
    """
    cluster = CoreCluster({id_: [1] for id_ in 'abcd'})
    leader = cluster.elect('a')
    leader.detach('b')
    deliver_entries(cluster, 'a')  # a no-op
    deliver_entries(cluster, 'a')
    deliver_without_replies(cluster, 'a', 'b')
    assert cluster['b'].state.configuration == configuration('acd')
    assert cluster['c'].state.configuration == configuration('acd', outgoing='abcd')
    cluster.isolate('a')
    if is_restarted:
        cluster.restart('b')
    cluster.run(40 * ELECTION_TIMEOUT)
    del cluster.cores['a']  # it is still cut off, so its role does not matter
    assert sorted(cluster.roles().values()) == ['detached', 'follower', 'leader']
    assert (cluster['b'].role, cluster.voters('c'), cluster.voters('d')) == (
        'detached',
        'acd',
        'acd',
    )


def test_voter_of_the_committed_configuration_may_campaign():
    """Thesis §4.2.2: a later configuration without the node is in force, but not committed.

    It does not count yet, because it may be rolled back.
    """
    without_a = {2: configuration('bc', outgoing='abc'), 3: configuration('bc')}
    for committed in (1, 2):
        core = follower_core([1, 1, 1], configurations=without_a, commit_index=committed)
        core.time_out()
        assert core.role == 'pre_candidate'


# A removed node that asks for votes is informed of its removal (§6).


@pytest.mark.parametrize('kind', [request_pre_vote, request_vote])
def test_candidate_with_the_committed_configuration_is_informed_of_its_removal(kind):
    """§6: it has C_new in its log, but does not know that C_new is committed."""
    without_c = {2: configuration('ab', outgoing='abc'), 3: configuration('ab')}
    core = follower_core([1, 1, 1], configurations=without_c, commit_index=3)
    request = kind(sender='c', term=9, last=(3, 1), position=(1, 3))
    assert core.ask(request) == Refused(Reason.REMOVED)


@pytest.mark.parametrize('removed', ['e', 'a'])
def test_removed_node_detaches_although_the_leader_crashed(removed):
    """§6: the node has C_new, but does not know that it is committed.

    Another member informs it.
    """
    cluster = CoreCluster({id_: [1] for id_ in 'abcde'})
    cluster.elect('a').detach(removed)
    deliver_entries(cluster, 'a')
    deliver_without_replies(cluster, 'a', 'bcde')
    if removed == 'a':
        cluster.restart('a')
    else:
        cluster.isolate('a')
    cluster.run(40 * ELECTION_TIMEOUT)
    assert cluster[removed].role == 'detached'
    assert [role for id_, role in cluster.roles().items() if id_ in 'bcd'].count('leader') == 1


def test_detached_node_informs_other_removed_nodes():
    """§6: a detached node, too, replies to removed nodes that they were removed.

    When all members were replaced at once, a removed node knows only nodes that are detached.
    """
    replaced = {2: configuration('de', outgoing='abc'), 3: configuration('de')}
    core = follower_core([1, 1, 1], configurations=replaced)
    core.ask(append_entries(sender='d', term=1, prev=(3, 1), commit=3))
    assert core.role == 'detached'
    for kind in (request_pre_vote, request_vote):
        request_of_removed_node = kind(sender='c', term=9, last=(1, 1))
        request_of_member = kind(sender='d', term=9, last=(3, 1), position=(1, 3))
        assert core.ask(request_of_removed_node) == Refused(Reason.REMOVED)
        assert core.ask(request_of_member) == Refused(Reason.DETACHED)


def test_node_that_was_cut_off_while_all_members_were_replaced_detaches():
    """§6: all nodes that it knows are detached by then. They inform it."""
    cluster = CoreCluster({'a': [1], 'b': [1], 'c': [1]})
    leader = cluster.elect('a')
    cluster.add('def')
    cluster.isolate('c')
    leader.attach('def')
    cluster.run(4 * ELECTION_TIMEOUT)
    leader.detach('abc')
    cluster.run(20 * ELECTION_TIMEOUT)
    assert (cluster['a'].role, cluster['b'].role) == ('detached', 'detached')
    cluster.heal()
    cluster.run(10 * ELECTION_TIMEOUT)
    assert cluster['c'].role == 'detached'
    assert cluster['c'].terms == [1, 2]


def test_candidate_whose_configuration_was_overwritten_is_informed_of_its_removal():
    """§5.4, §6: the entry that added the candidate was overwritten, so it was never a member.

    Another entry is committed at the index of that configuration.
    """
    core = follower_core([1, 3], voters='abc', commit_index=2)
    for kind in (request_pre_vote, request_vote):
        overwritten = kind(sender='d', term=9, last=(2, 2), position=(2, 2))
        assert core.ask(overwritten) == Refused(Reason.REMOVED)
    later = request_vote(sender='d', term=9, last=(3, 4), position=(4, 3))
    assert core.ask(later).granted


def test_candidate_whose_configuration_can_never_be_committed_is_informed():
    """§5.3, §6: the entry that added it has an earlier term than a committed entry before it.

    Terms never decrease along a log, so no entry of term 2 can follow a committed one of term 3.
    The cluster may be idle, so the voter does not wait for another entry at that index.
    """
    core = follower_core([1, 3], voters='abc', commit_index=2)
    for kind in (request_pre_vote, request_vote):
        superseded = kind(sender='d', term=9, last=(3, 2), position=(2, 3))
        assert core.ask(superseded) == Refused(Reason.REMOVED)
    possible = request_vote(sender='d', term=9, last=(3, 3), position=(3, 3))
    assert core.ask(possible).granted
