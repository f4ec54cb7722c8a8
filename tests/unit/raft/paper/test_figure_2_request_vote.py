"""Figure 2, RequestVote RPC: the steps of the receiver.

The receiver is node a. `follower_core([1, 1, 2])` has a log of three entries with these terms.
`last` is lastLogIndex and lastLogTerm.
"""

import pytest

from consensual.raft.core.messages import VoteReply
from tests.support.core import Core, follower_core
from tests.support.core_values import ELECTION_TIMEOUT, request_vote, route


def test_vote_is_refused_if_the_candidates_term_is_earlier():
    """Step 1: the reply contains the current term (§5.1)."""
    core = follower_core([1], term=3)
    assert core.ask(request_vote(term=2, last=(9, 1))) == VoteReply(
        route('a', 'b'), term=3, granted=False
    )
    assert (core.state.current_term, core.state.voted_for) == (3, None)


def test_vote_is_granted_if_the_voter_has_not_voted_in_the_term():
    """Step 2: the candidate's log must also be as up-to-date as the voter's (§5.2, §5.4)."""
    core = follower_core([1, 1], term=3)
    assert core.ask(request_vote(term=3, last=(2, 1))) == VoteReply(
        route('a', 'b'), term=3, granted=True
    )
    assert core.state.voted_for == ('b', 'b1')  # the candidate and its incarnation
    assert core.disk.hard_state.voted_for == 'b'


def test_vote_is_granted_again_to_the_same_candidate():
    """Step 2: votedFor is the candidate already."""
    core = follower_core([1], term=3, voted_for='b')
    assert core.ask(request_vote(term=3, last=(1, 1))) == VoteReply(
        route('a', 'b'), term=3, granted=True
    )


def test_vote_is_refused_to_a_second_candidate_of_the_term():
    """Step 2: a server votes for at most one candidate in a term (§5.2)."""
    core = follower_core([1], term=3, voted_for='b')
    request = request_vote(sender='c', term=3, last=(9, 3))
    assert core.ask(request) == VoteReply(route('a', 'c'), term=3, granted=False)
    assert core.state.voted_for == ('b', 'b1')


def test_vote_survives_a_restart():
    """The vote is persistent state, so that a server cannot vote twice in a term."""
    core = follower_core([1], term=2)
    core.ask(request_vote(term=3, last=(1, 1)))
    again = Core('a', core.disk)
    reply = again.ask(request_vote(sender='c', term=3, last=(1, 1)))
    assert reply == VoteReply(route('a', 'c'), term=3, granted=False)


def test_voter_can_vote_again_in_a_later_term():
    core = follower_core([1], term=3, voted_for='b')
    request = request_vote(sender='c', term=4, last=(1, 1))
    assert core.ask(request) == VoteReply(route('a', 'c'), term=4, granted=True)
    assert core.state.voted_for == ('c', 'c1')


@pytest.mark.parametrize(
    ('own_log', 'last', 'granted'),
    [
        ([1, 1, 2], (3, 2), True),
        ([1, 1, 2], (4, 2), True),
        ([1, 1, 2], (2, 2), False),
        ([1, 1, 2], (9, 1), False),
        ([1, 1, 2], (1, 3), True),
        ([], (0, 0), True),
        ([1], (0, 0), False),
    ],
)
def test_vote_is_granted_only_to_a_log_that_is_at_least_as_up_to_date(own_log, last, granted):
    """Step 2: the last terms are compared first, then the lengths (§5.4.1)."""
    core = follower_core(own_log, term=5)
    assert core.ask(request_vote(term=6, last=last)) == VoteReply(
        route('a', 'b'), term=6, granted=granted
    )
    assert core.state.voted_for == (('b', 'b1') if granted else None)


def test_later_term_is_adopted_even_if_the_vote_is_refused():
    """All servers adopt a later term in any request (§5.1)."""
    core = follower_core([1, 2], term=2)
    assert core.ask(request_vote(term=7, last=(1, 1))) == VoteReply(
        route('a', 'b'), term=7, granted=False
    )
    assert core.disk.hard_state.current_term == 7


def test_granting_a_vote_restarts_the_election_timeout():
    """A follower becomes a candidate only if it has not granted a vote for an election timeout."""
    core = follower_core([1])
    core.clock.now += 0.9 * ELECTION_TIMEOUT
    core.ask(request_vote(term=1, last=(1, 1)))
    assert core.deadline >= core.clock.now + ELECTION_TIMEOUT


def test_refusing_a_vote_does_not_restart_the_election_timeout():
    """Only a granted vote or a message from the leader restarts it."""
    core = follower_core([1, 1])
    before = core.deadline
    core.clock.now += 0.9 * ELECTION_TIMEOUT
    core.ask(request_vote(term=1, last=(1, 1)))
    assert core.deadline == before
