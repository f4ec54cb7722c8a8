"""Figure 2, rules for servers: all servers, followers and candidates.

The tested server is node a. `follower_core([1, 1, 2])` has a log of three entries with these terms.
`prev` and `last` are the index and the term of an entry.
"""

import pytest

from consensual.raft.core.events import DeadlineReached
from consensual.raft.core.messages import AppendEntries, AppendEntriesReply, RequestVote, VoteReply
from tests.support.core import Core, follower_core, leader_core
from tests.support.core_values import (
    ELECTION_TIMEOUT,
    append_entries,
    log_of,
    reject,
    request_vote,
    route,
    vote,
)


def candidate_core(terms=(1,), **options) -> Core:
    """Return core a as a candidate that has won its pre-vote."""
    return follower_core(terms, **options).become_candidate()


# All servers.


def test_committed_entries_are_applied_once_and_in_order():
    """If commitIndex > lastApplied, the entries in between are applied (§5.3)."""
    core = follower_core([1, 1, 1, 1])
    for commit in (2, 2, 4):
        core.ask(append_entries(term=1, prev=(4, 1), commit=commit, number=commit))
    assert core.applied == list(enumerate(log_of([1, 1, 1, 1]), 1))


@pytest.mark.parametrize('role', ['follower', 'candidate', 'leader'])
@pytest.mark.parametrize(
    'request_of_later_term',
    [append_entries(term=9, prev=(1, 1)), request_vote(term=9, last=(1, 1), is_transfer=True)],
)
def test_server_becomes_a_follower_if_a_request_has_a_later_term(role, request_of_later_term):
    """All servers adopt the later term (§5.1)."""
    make = {'follower': follower_core, 'candidate': candidate_core, 'leader': leader_core}
    core = make[role]()
    core.ask(request_of_later_term)
    assert (core.role, core.state.current_term) == ('follower', 9)
    assert core.disk.hard_state.current_term == 9


def test_candidate_becomes_a_follower_if_a_reply_has_a_later_term():
    """All servers adopt the later term (§5.1)."""
    core = candidate_core()
    request = core.sent(RequestVote, 'b')
    core.reply(request, VoteReply(request.route.reply_route(), term=9, granted=False))
    assert (core.role, core.state.current_term, core.state.voted_for) == ('follower', 9, None)


def test_leader_becomes_a_follower_if_a_reply_has_a_later_term():
    """All servers adopt the later term (§5.1)."""
    core = leader_core()
    request = core.sent(AppendEntries, 'b')
    core.reply(request, reject(request, hint=(0, 0), term=9))
    assert (core.role, core.state.current_term, core.state.voted_for) == ('follower', 9, None)


# Followers (§5.2).


def test_server_starts_as_a_follower():
    """It keeps its current term after a restart (§5.2)."""
    core = follower_core([1], term=4)
    assert (core.role, core.state.current_term, core.state.leader) == ('follower', 4, None)
    assert core.requests == []


def test_follower_sends_no_requests():
    """A follower only replies to requests (§5.1)."""
    core = follower_core([1])
    core.ask(append_entries(term=1, prev=(1, 1)))
    core.ask(request_vote(term=2, last=(1, 1)))
    core.step(DeadlineReached())  # too early: no time has passed
    assert core.requests == []


def test_follower_starts_a_pre_vote_after_the_election_timeout():
    """It received no message from a leader, and granted no vote (§5.2, thesis §9.6)."""
    core = follower_core([1], term=4)
    core.time_out()
    assert core.role == 'pre_candidate'
    assert [request.route for request in core.requests] == [route('a', 'b'), route('a', 'c')]
    assert {request.term for request in core.requests} == {5}


# Candidates (§5.2).


def test_candidate_starts_an_election():
    """It increments its term, votes for itself, resets its timeout and sends RequestVote (§5.2)."""
    core = candidate_core([1, 1, 2], term=4)
    assert core.state.current_term == 5
    assert core.state.voted_for == ('a', 'a1')  # itself; a1 is the id of its data
    assert (
        core.clock.now + ELECTION_TIMEOUT <= core.deadline < core.clock.now + 2 * ELECTION_TIMEOUT
    )
    assert core.drain(RequestVote) == [
        RequestVote(
            route('a', id_),
            term=5,
            last_log_index=3,
            last_log_term=2,
            configuration_term=1,
            configuration_index=1,
        )
        for id_ in 'bc'
    ]


def test_candidate_with_a_majority_of_votes_becomes_the_leader():
    """Its own vote counts (§5.2)."""
    core = candidate_core()
    request = core.sent(RequestVote, 'c')
    core.reply(request, vote(request))
    assert (core.role, core.state.current_term) == ('leader', 2)


def test_candidate_with_half_of_the_votes_does_not_become_the_leader():
    """More than half of the votes are needed (§5.2)."""
    core = candidate_core(voters='abcd')
    request = core.sent(RequestVote, 'b')
    core.reply(request, vote(request))
    assert core.role == 'candidate'


def test_repeated_vote_of_one_server_counts_once():
    """Each server has one vote in a term (§5.2)."""
    core = candidate_core(voters='abcde')
    request = core.sent(RequestVote, 'b')
    core.reply(request, vote(request))
    core.reply(request, vote(request))
    assert core.role == 'candidate'


def test_refused_votes_do_not_count():
    core = candidate_core()
    for request in core.drain(RequestVote):
        core.reply(request, vote(request, granted=False))
    assert core.role == 'candidate'


def test_vote_of_an_earlier_term_does_not_count():
    """The candidate has started another election in the meantime (§5.2)."""
    core = candidate_core()
    late = core.sent(RequestVote, 'b')
    core.become_candidate()
    assert (core.role, core.state.current_term) == ('candidate', 3)
    core.reply(late, vote(late))
    assert core.role == 'candidate'


@pytest.mark.parametrize('later', [0, 1])
def test_candidate_becomes_a_follower_when_it_hears_from_the_leader(later):
    """The leader's term is the candidate's term or a later one (§5.2)."""
    core = candidate_core()
    term = core.state.current_term + later
    reply = core.ask(append_entries(term=term, prev=(1, 1)))
    assert reply == AppendEntriesReply(route('a', 'b'), term=term, number=1, success=True)
    assert (core.role, core.state.leader) == ('follower', 'b')
    # In a later term it has not voted yet, and so votes for the leader.
    assert core.state.voted_for == (('b', 'b1') if later else ('a', 'a1'))


def test_candidate_refuses_append_entries_of_an_earlier_term():
    """It remains a candidate (§5.2)."""
    core = candidate_core([1], term=4)
    reply = core.ask(append_entries(term=4, prev=(1, 1)))
    assert reply == AppendEntriesReply(route('a', 'b'), term=5, number=1, success=False)
    assert (core.role, core.state.current_term) == ('candidate', 5)


def test_candidate_starts_another_election_after_its_timeout():
    """The new election has a new term (§5.2)."""
    core = candidate_core()
    core.drain()
    core.become_candidate()
    assert (core.role, core.state.current_term) == ('candidate', 3)
    assert {request.term for request in core.drain(RequestVote)} == {3}


def test_only_voter_elects_itself():
    """Its vote is a majority of one. It counts when it is durable."""
    core = follower_core([1], voters='a', is_disk_slow=True)
    core.time_out()
    assert core.role == 'candidate'
    core.persist()
    assert (core.role, core.state.current_term) == ('leader', 2)
