"""Thesis §3.10: transfer of leadership.

`settled_leader()` is node a, the leader of term 2. Its log has a configuration and a no-op.
"""

import pytest

from consensual.raft.core.events import RequestFailed
from consensual.raft.core.messages import (
    Accepted,
    AppendEntries,
    Reason,
    Refused,
    RequestVote,
    TimeoutNow,
    TransferLeadership,
)
from tests.support.core import follower_core, settled_leader
from tests.support.core_cluster import CoreCluster
from tests.support.core_values import (
    ELECTION_TIMEOUT,
    HEARTBEAT,
    acknowledge,
    append_entries,
    configuration,
    request_vote,
    route,
)


def test_target_with_a_complete_log_gets_timeout_now_at_once():
    """Steps 2 and 3: the target's log matches the leader's."""
    core = settled_leader()
    assert core.transfer('b') == Accepted(core.to_itself(), node='b')
    assert core.drain(TimeoutNow) == [TimeoutNow(route('a', 'b'), term=2)]


def test_target_gets_missing_entries_before_timeout_now():
    """Step 2: the target's log must match the leader's."""
    core = settled_leader()
    core.propose('x')
    core.transfer('b')
    assert core.drain(TimeoutNow) == []
    core.acknowledge_all('b')
    assert core.drain(TimeoutNow) == [TimeoutNow(route('a', 'b'), term=2)]


def test_leader_refuses_commands_during_a_transfer():
    """Step 1: it stops accepting client requests."""
    core = settled_leader()
    core.transfer('b')
    before = core.entries
    assert core.propose('x') == Refused(Reason.BUSY)
    assert core.entries == before


def test_leader_refuses_membership_changes_during_a_transfer():
    """Step 1: a membership change would append an entry, too."""
    core = settled_leader()
    core.transfer('b')
    assert core.detach('c') == Refused(Reason.BUSY)


def test_timeout_now_starts_an_election_at_once():
    """Step 3: the target starts the election without a pre-vote."""
    core = follower_core([1], term=2)
    core.ask(append_entries(term=2, prev=(1, 1)))
    assert core.ask(TimeoutNow(route('b', 'a'), term=2)) == Accepted(route('a', 'b'))
    assert (core.role, core.state.current_term) == ('candidate', 3)
    requests = core.drain(RequestVote)
    assert [(request.term, request.is_transfer) for request in requests] == [(3, True)] * 2


def test_timeout_now_starts_an_election_during_a_pre_vote():
    """Step 3: the target had timed out before the message arrived."""
    core = follower_core([1], term=2)
    core.time_out()
    assert core.role == 'pre_candidate'
    core.ask(TimeoutNow(route('b', 'a'), term=2))
    assert (core.role, core.state.current_term) == ('candidate', 3)


def test_timeout_now_of_an_earlier_term_is_ignored():
    core = follower_core([1], term=3)
    core.ask(TimeoutNow(route('b', 'a'), term=2))
    assert (core.role, core.state.current_term, core.requests) == ('follower', 3, [])


def test_leadership_moves_to_the_target():
    """The target wins the election, and the old leader follows it."""
    cluster = CoreCluster({'a': [1], 'b': [1], 'c': [1]})
    leader = cluster.elect('a')
    leader.propose('x')
    cluster.settle()
    leader.transfer('c')
    cluster.settle()
    assert cluster.roles() == {'a': 'follower', 'b': 'follower', 'c': 'leader'}
    assert {core.state.current_term for core in cluster.cores.values()} == {3}
    assert cluster['c'].entries[:3] == leader.entries[:3]


def test_leader_cancels_the_transfer_after_an_election_timeout():
    """The target was not elected in that time. The leader accepts commands again."""
    core = settled_leader()
    core.transfer('b')
    core.drain(TimeoutNow)
    begun = core.clock.now
    while core.clock.now < begun + ELECTION_TIMEOUT:
        assert core.propose('x') == Refused(Reason.BUSY)
        core.time_out()
        core.acknowledge_all('b', 'c')
    assert core.propose('x') == Accepted(core.to_itself())


@pytest.mark.parametrize('is_reached', [True, False])
def test_leader_cancels_the_transfer_if_timeout_now_is_refused_or_lost(is_reached):
    """It accepts commands again."""
    core = settled_leader()
    core.transfer('b')
    request = core.sent(TimeoutNow, 'b')
    if is_reached:
        core.reply(request, Refused(Reason.INCARNATION))
    else:
        core.step(RequestFailed(request))
    assert core.propose('x') == Accepted(core.to_itself())


def test_leader_chooses_the_voter_with_the_most_complete_log():
    """The request for the transfer names no target."""
    core = settled_leader()
    core.propose('x')
    request = core.sent(AppendEntries, 'c')
    core.reply(request, acknowledge(request))
    assert core.transfer() == Accepted(core.to_itself(), node='c')


def test_transfer_to_the_leader_itself_does_nothing():
    core = settled_leader()
    assert core.transfer('a') == Accepted(core.to_itself(), node='a')
    assert core.drain(TimeoutNow) == []


def test_transfer_to_a_non_member_is_refused():
    core = settled_leader()
    assert core.transfer('x').reason == 'UnknownMember'


def test_transfer_without_another_voter_is_refused():
    core = settled_leader('a')
    assert core.transfer().reason == 'TransferFailed'


def test_transfer_to_the_leader_itself_is_refused_during_another_one():
    """Otherwise the caller would see a success, and then another leader."""
    core = settled_leader()
    core.transfer('b')
    assert isinstance(core.transfer('a'), Refused)


def test_second_transfer_to_another_target_is_refused():
    """A repeated request for the same target is accepted."""
    core = settled_leader()
    core.transfer('b')
    assert core.transfer('c').reason == 'TransferFailed'
    assert core.transfer('b') == Accepted(core.to_itself(), node='b')


def test_follower_refuses_a_transfer_and_names_the_leader():
    core = follower_core([1])
    core.ask(append_entries(term=1, prev=(1, 1)))
    reply = core.ask(TransferLeadership(route('c', 'a'), target='c'))
    assert reply == Refused(Reason.NOT_LEADER, 'b')


def test_leader_votes_for_the_target_of_its_transfer():
    """Thesis §4.2.3: voters normally refuse to vote while the leader is alive."""
    core = settled_leader()
    core.transfer('b')
    request = request_vote(sender='b', term=3, last=(2, 2), is_transfer=True)
    assert core.ask(request).granted
    assert (core.role, core.state.current_term) == ('follower', 3)


def test_leader_appends_no_configuration_after_timeout_now():
    """The target would lack that entry, and could lose its election."""
    core = settled_leader()
    core.attach('e', request='learner')
    core.answer_inquire('e')
    core.acknowledge_all('b', 'c')
    core.attach('d')
    core.transfer('b')
    assert core.drain(TimeoutNow) == [TimeoutNow(route('a', 'b'), term=2)]
    before = core.entries
    core.answer_inquire('d')  # d could become a learner
    core.acknowledge_all('e')  # and e a voter
    assert core.entries == before


def test_change_continues_after_a_transfer_has_failed():
    core = settled_leader()
    core.attach('d')
    core.transfer('b')
    core.answer_inquire('d')
    core.step(RequestFailed(core.sent(TimeoutNow, 'b')))
    assert core.state.configuration == configuration('abc', learners='d')


def test_leader_completes_a_joint_configuration_before_timeout_now():
    """The old majority may need this leader, which may be about to stop."""
    core = settled_leader('abcd')
    core.begin_to_detach('d')
    core.transfer('b')
    core.acknowledge_all('b')
    assert core.state.configuration.is_joint
    assert core.drain(TimeoutNow) == []
    core.acknowledge_all('c', 'b')
    assert core.state.configuration == configuration('abc')
    assert core.drain(TimeoutNow) == [TimeoutNow(route('a', 'b'), term=2)]


def test_slow_joint_configuration_is_left_to_the_successor():
    """The leader's own links may be what delays the commit."""
    core = settled_leader('abcd')
    core.begin_to_detach('d')
    core.transfer('b')
    core.acknowledge_all('b')
    core.send_heartbeats(ELECTION_TIMEOUT / 2, 'b')
    assert core.drain(TimeoutNow) == [TimeoutNow(route('a', 'b'), term=2)]
    before = core.entries
    core.acknowledge_all('c')
    assert (core.state.commit_index, core.entries) == (core.state.log.last_index, before)


def test_repeated_request_does_not_extend_the_transfer():
    """Otherwise retries could keep the leader from ever accepting commands again."""
    core = settled_leader()
    core.transfer('b')
    core.send_heartbeats(ELECTION_TIMEOUT - HEARTBEAT, 'b', 'c')
    core.transfer('b')
    core.send_heartbeats(2 * HEARTBEAT, 'b', 'c')
    assert core.propose('x') == Accepted(core.to_itself())


def test_leader_still_refuses_commands_after_the_target_has_accepted_timeout_now():
    """The target would lack them, and could lose its election."""
    core = settled_leader()
    core.transfer('b')
    core.reply(core.sent(TimeoutNow, 'b'), Accepted(route('b', 'a')))
    assert core.propose('x') == Refused(Reason.BUSY)
