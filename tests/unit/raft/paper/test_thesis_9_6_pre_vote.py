"""Thesis §9.6: pre-vote. A server increments its term only if it can win the election.

The tested server is node a. `follower_core([1, 1, 2])` has a log of three entries with these terms.
`prev` and `last` are the index and the term of an entry.
"""

import pytest

from consensual.raft.core.messages import Reason, Refused, RequestPreVote, RequestVote, VoteReply
from tests.support.core import follower_core
from tests.support.core_cluster import CoreCluster
from tests.support.core_values import (
    ELECTION_TIMEOUT,
    append_entries,
    request_pre_vote,
    request_vote,
    route,
    vote,
)


def test_pre_vote_does_not_change_the_term():
    """After its election timeout, a server asks for pre-votes for the next term."""
    core = follower_core([1, 1, 2], term=4)
    before = core.disk
    core.time_out()
    assert core.drain() == [
        RequestPreVote(
            route('a', id_),
            term=5,
            round=1,
            last_log_index=3,
            last_log_term=2,
            configuration_term=1,
            configuration_index=1,
        )
        for id_ in 'bc'
    ]
    assert (core.state.current_term, core.state.voted_for) == (4, None)
    assert core.disk == before


def test_majority_of_pre_votes_starts_the_election():
    """The server increments its term only then."""
    core = follower_core([1], term=4)
    core.time_out()
    request = core.drain(RequestPreVote)[0]
    core.reply(request, vote(request))
    assert (core.role, core.state.current_term) == ('candidate', 5)
    assert {request.term for request in core.drain(RequestVote)} == {5}


def test_pre_votes_without_a_majority_start_no_election():
    """Two of five voters are not a majority. The second reply is a repeated one."""
    core = follower_core([1], voters='abcde')
    core.time_out()
    request = core.drain(RequestPreVote)[0]
    core.reply(request, vote(request))
    core.reply(request, vote(request))
    assert (core.role, core.state.current_term) == ('pre_candidate', 1)


def test_granting_a_pre_vote_changes_nothing():
    """Neither the term, the vote, the role nor the election timeout."""
    core = follower_core([1], term=3, voted_for='b')
    before = (core.disk, core.role, core.deadline, core.state.current_term)
    request = request_pre_vote(sender='c', term=4, last=(1, 1))
    assert core.ask(request) == VoteReply(route('a', 'c'), term=3, granted=True)
    assert (core.disk, core.role, core.deadline, core.state.current_term) == before


def test_pre_votes_are_granted_to_several_candidates():
    """Unlike a vote, a pre-vote binds the voter to nothing."""
    core = follower_core([1])
    for sender in 'bc':
        assert core.ask(request_pre_vote(sender=sender, term=2, last=(1, 1))).granted


@pytest.mark.parametrize(
    ('last', 'granted'), [((2, 2), True), ((3, 2), True), ((1, 2), False), ((9, 1), False)]
)
def test_pre_vote_needs_a_log_at_least_as_up_to_date(last, granted):
    """The condition is the same as for a vote (§5.4.1)."""
    core = follower_core([1, 2], term=3)
    reply = core.ask(request_pre_vote(term=9, last=last))
    assert reply == VoteReply(route('a', 'b'), term=3, granted=granted)


@pytest.mark.parametrize(('term', 'granted'), [(5, True), (4, False), (3, False)])
def test_pre_vote_needs_a_later_term_than_the_voters(term, granted):
    """The reply contains the voter's term."""
    core = follower_core([1], term=4)
    reply = core.ask(request_pre_vote(term=term, last=(1, 1)))
    assert reply == VoteReply(route('a', 'b'), term=4, granted=granted)


def test_pre_candidate_adopts_the_later_term_of_a_refusal():
    """Otherwise, it could never win, and would refuse its vote to servers with shorter logs."""
    core = follower_core([1, 1, 1], term=1)
    core.time_out()
    request = core.drain(RequestPreVote)[0]
    core.reply(request, vote(request, granted=False, term=6))
    assert (core.role, core.state.current_term) == ('follower', 6)
    assert core.disk.hard_state.current_term == 6


def test_longer_log_with_a_lower_term_is_elected_in_the_end():
    """It adopts the higher term of the voter, and wins the next election."""
    cluster = CoreCluster({'a': [1, 2, 2], 'b': [1], 'c': [1]}, terms={'b': 7, 'c': 6})
    cluster.isolate('c')
    cluster.run(12 * ELECTION_TIMEOUT)
    assert cluster['a'].role == 'leader'
    assert cluster['b'].terms[:3] == [1, 2, 2]


def test_node_that_was_cut_off_does_not_raise_the_term():
    """It gets no majority of pre-votes, and follows the leader again when it is back."""
    cluster = CoreCluster({'a': [1], 'b': [1], 'c': [1]})
    leader = cluster.elect('a')
    cluster.isolate('c')
    cluster.run(20 * ELECTION_TIMEOUT)
    assert (cluster['c'].role, cluster['c'].state.current_term) == ('pre_candidate', 2)
    cluster.heal()
    cluster.run(4 * ELECTION_TIMEOUT)
    assert cluster.roles() == {'a': 'leader', 'b': 'follower', 'c': 'follower'}
    assert {core.state.current_term for core in cluster.cores.values()} == {2}
    assert leader.state.leader == cluster['c'].state.leader


def test_pre_vote_of_an_earlier_round_does_not_count():
    """The server has timed out again since it sent the request."""
    core = follower_core([1])
    core.time_out()
    late = core.drain(RequestPreVote)[0]
    core.time_out()
    core.reply(late, vote(late))
    assert (core.role, core.state.current_term) == ('pre_candidate', 1)


def test_pre_candidate_becomes_a_follower_when_it_hears_from_the_leader():
    core = follower_core([1])
    core.time_out()
    core.ask(append_entries(term=1, prev=(1, 1)))
    assert (core.role, core.state.leader, core.state.current_term) == ('follower', 'b', 1)


def test_late_pre_vote_does_not_make_a_follower_start_an_election():
    """The server follows a leader again."""
    core = follower_core([1])
    core.time_out()
    request = core.drain(RequestPreVote)[0]
    core.ask(append_entries(term=1, prev=(1, 1)))
    core.reply(request, vote(request))
    assert (core.role, core.state.current_term) == ('follower', 1)


def test_pre_candidate_grants_votes_and_pre_votes():
    """It does not hear from a leader either."""
    core = follower_core([1])
    core.time_out()
    assert core.ask(request_pre_vote(term=2, last=(1, 1))).granted
    assert core.ask(request_vote(term=2, last=(1, 1))).granted
    assert core.role == 'follower'


def test_refusal_because_of_a_live_leader_contains_no_term():
    """Thesis §4.2.3: so the sender does not adopt the voter's term."""
    core = follower_core([1], term=5)
    core.ask(append_entries(term=5, prev=(1, 1)))
    reply = core.ask(request_pre_vote(sender='c', term=2, last=(1, 1)))
    assert reply == Refused(Reason.LEADER_ALIVE)
