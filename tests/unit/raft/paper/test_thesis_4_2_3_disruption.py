"""Thesis §4.2.3: voters keep a live leader. Thesis §6.2: a leader without a quorum steps down.

The tested voter is node a, and `append_entries` is a message of the leader b. `prev` and `last` are
the index and the term of an entry.
"""

import pytest

from consensual.raft.core.messages import AppendEntries, Reason, Refused
from tests.support.core import Core, follower_core, leader_core, settled_leader
from tests.support.core_cluster import CoreCluster
from tests.support.core_values import (
    ELECTION_TIMEOUT,
    HEARTBEAT,
    acknowledge,
    append_entries,
    configuration,
    reject,
    request_pre_vote,
    request_vote,
)


@pytest.mark.parametrize('make_request', [request_vote, request_pre_vote])
def test_voter_refuses_to_vote_while_the_leader_is_alive(make_request):
    """It heard from the leader within an election timeout. It does not adopt the later term."""
    core = follower_core([1])
    core.ask(append_entries(term=1, prev=(1, 1)))
    core.clock.now += 0.99 * ELECTION_TIMEOUT
    deadline = core.deadline
    assert core.ask(make_request(sender='c', term=9, last=(9, 8))) == Refused(Reason.LEADER_ALIVE)
    assert (core.state.current_term, core.state.voted_for) == (1, ('b', 'b1'))
    assert (core.state.leader, core.deadline) == ('b', deadline)


@pytest.mark.parametrize('make_request', [request_vote, request_pre_vote])
def test_voter_votes_after_an_election_timeout_without_a_leader(make_request):
    core = follower_core([1])
    core.ask(append_entries(term=1, prev=(1, 1)))
    core.clock.now += ELECTION_TIMEOUT
    assert core.ask(make_request(sender='c', term=9, last=(9, 8))).granted


@pytest.mark.parametrize('make_request', [request_vote, request_pre_vote])
def test_leader_with_a_quorum_refuses_to_vote(make_request):
    """It does not adopt the later term."""
    core = settled_leader()
    assert core.ask(make_request(sender='c', term=9, last=(9, 8))) == Refused(Reason.LEADER_ALIVE)
    assert (core.role, core.state.current_term) == ('leader', 2)


def test_voter_votes_during_a_transfer_although_the_leader_is_alive():
    """The leader itself started this election by TimeoutNow (thesis §3.10)."""
    core = follower_core([1])
    core.ask(append_entries(term=1, prev=(1, 1)))
    request = request_vote(sender='c', term=2, last=(1, 1), is_transfer=True)
    assert core.ask(request).granted
    assert core.state.voted_for == ('c', 'c1')


def test_voter_votes_directly_after_a_restart():
    """The time when it heard from the leader is not stored."""
    core = follower_core([1])
    core.ask(append_entries(term=1, prev=(1, 1)))
    again = Core('a', core.disk, clock=core.clock)
    assert again.ask(request_vote(sender='c', term=2, last=(1, 1))).granted


def test_removed_node_does_not_depose_the_leader():
    """It does not know of its removal, and repeatedly asks for pre-votes (§6)."""
    cluster = CoreCluster({'a': [1], 'b': [1], 'c': [1], 'd': [1]})
    leader = cluster.elect('a')
    cluster.isolate('d')
    leader.detach('d')
    cluster.run(6 * ELECTION_TIMEOUT)
    assert cluster['d'].role == 'pre_candidate'
    cluster.heal()
    # d reaches the other voters again, but not the leader.
    cluster.cut |= {('d', 'a'), ('a', 'd')}
    cluster.run(10 * ELECTION_TIMEOUT)
    assert (leader.role, leader.state.current_term) == ('leader', 2)


# Thesis §6.2: check quorum.


def test_leader_without_a_quorum_steps_down_after_an_election_timeout():
    cluster = CoreCluster({'a': [1], 'b': [1], 'c': [1]})
    leader = cluster.elect('a')
    cluster.isolate('a')
    cluster.run(0.9 * ELECTION_TIMEOUT)
    assert leader.role == 'leader'
    cluster.run(0.1 * ELECTION_TIMEOUT + 2 * HEARTBEAT)
    assert leader.role != 'leader'
    assert leader.state.current_term == 2


def test_leader_with_a_quorum_keeps_its_leadership():
    """Two of five nodes are unreachable."""
    cluster = CoreCluster({'a': [1], 'b': [1], 'c': [1], 'd': [1], 'e': [1]})
    leader = cluster.elect('a')
    cluster.isolate('de')
    cluster.run(10 * ELECTION_TIMEOUT)
    assert (leader.role, leader.state.current_term) == ('leader', 2)


def test_rejections_count_as_contact():
    """The log of the follower does not match yet, but it follows the leader."""
    core = leader_core([1, 1, 1])
    for _ in range(3 * int(ELECTION_TIMEOUT / HEARTBEAT)):
        for request in core.drain(AppendEntries, 'b'):
            core.reply(request, reject(request, hint=(0, 0)))
        core.time_out()
    assert core.role == 'leader'


def test_only_voter_is_its_own_quorum():
    core = leader_core([1], voters='a')
    for _ in range(20):
        core.time_out()
    assert core.role == 'leader'


def test_leader_needs_contact_with_both_majorities_while_joint():
    """Only a majority of C_old answers, so the leader steps down (§6)."""
    joint = {2: configuration('ade', outgoing='abc')}
    core = follower_core([1, 1], configurations=joint).win(*'bcde')
    begun = core.clock.now
    while core.role == 'leader' and core.clock.now < begun + 4 * ELECTION_TIMEOUT:
        for request in core.drain(AppendEntries):
            if request.route.receiver in 'bc':
                core.reply(request, acknowledge(request))
        core.time_out()
    assert core.role != 'leader'
