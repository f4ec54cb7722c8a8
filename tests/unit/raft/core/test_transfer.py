"""The rules of a leadership transfer that thesis §3.10 leaves open (docs/design.md §4)."""

from consensual.raft.core.events import RequestFailed
from consensual.raft.core.messages import Accepted, AppendEntries, Reason, Refused, TimeoutNow
from consensual.raft.core.progress import LARGE
from tests.support.core import leader_core, settled_leader
from tests.support.core_values import ELECTION_TIMEOUT, HEARTBEAT, acknowledge, configuration, route

# The choice of the successor.


def test_replica_is_no_successor():
    """It could not campaign, although it has more of the log than any voter."""
    members = configuration('abc', replicas='r')
    core = leader_core([1, 1], configurations={2: members})
    core.acknowledge_all('b')
    core.propose('x')
    core.acknowledge_all('r')
    assert core.transfer('r').reason == 'UnknownMember'
    assert core.transfer() == Accepted(core.to_itself(), node='b')


def test_leader_does_not_choose_a_silent_voter():
    core = settled_leader()
    core.clock.now += HEARTBEAT / 2
    core.read()
    core.acknowledge_all('b', 'c')
    core.send_heartbeats(ELECTION_TIMEOUT - HEARTBEAT, 'c')
    core.clock.now = core.deadline
    assert core.transfer() == Accepted(core.to_itself(), node='c')


def test_second_attempt_chooses_another_voter_if_the_first_has_stopped():
    """A leader that is shutting down cannot wait for its next heartbeat to find that out."""
    core = settled_leader()
    stopped = core.transfer().node
    core.step(*map(RequestFailed, core.drain(to=stopped)))
    assert {stopped, core.transfer().node} == {'b', 'c'}


def test_transfer_is_refused_if_no_voter_is_reachable():
    core = settled_leader()
    core.time_out()
    core.step(*map(RequestFailed, core.drain()))
    assert core.transfer().reason == 'TransferFailed'


# Events during a transfer.


def test_request_without_a_target_joins_the_transfer_in_progress():
    core = settled_leader()
    core.transfer('c')
    assert core.transfer() == Accepted(core.to_itself(), node='c')


def test_timeout_now_waits_for_the_disk_of_a_leader_whose_vote_is_needed():
    """With a hanging disk, the leader could not vote, and the cluster would have no leader."""
    core = settled_leader('ab')
    core.is_disk_slow = True
    core.propose('x')
    core.transfer('b')
    core.acknowledge_all('b')
    assert core.drain(TimeoutNow) == []
    core.persist()
    assert core.drain(TimeoutNow) == [TimeoutNow(route('a', 'b'), term=2)]


def test_leader_with_a_hanging_disk_hands_over_once_the_others_have_committed_its_log():
    core = settled_leader()
    core.is_disk_slow = True
    core.propose('x')
    core.transfer('b')
    core.acknowledge_all('b', 'c')
    assert core.drain(TimeoutNow) == [TimeoutNow(route('a', 'b'), term=2)]


def test_transfer_ends_if_its_target_is_removed():
    core = settled_leader()
    core.detach('c')
    core.transfer('c')
    core.acknowledge_all('b')
    assert core.propose('x') == Accepted(core.to_itself())


def test_failure_of_timeout_now_is_ignored_after_the_leader_has_stepped_down():
    core = settled_leader()
    core.transfer('b')
    core.send_heartbeats(ELECTION_TIMEOUT)
    core.step(RequestFailed(core.sent(TimeoutNow, 'b')))
    assert (core.role, core.state.current_term) == ('follower', 2)


def test_failure_of_timeout_now_does_not_cancel_a_transfer_of_a_later_term():
    core = settled_leader()
    core.transfer('b')
    earlier = core.sent(TimeoutNow, 'b')
    core.send_heartbeats(ELECTION_TIMEOUT)
    core.win('b').acknowledge_all('b', 'c')
    core.transfer('b')
    core.step(RequestFailed(earlier))
    assert core.propose('x') == Refused(Reason.BUSY)


def test_failure_of_timeout_now_does_not_cancel_a_later_transfer_that_has_sent_none():
    core = settled_leader()
    core.transfer('b')
    earlier = core.sent(TimeoutNow, 'b')
    core.send_heartbeats(ELECTION_TIMEOUT + HEARTBEAT, 'b', 'c')
    core.propose('x')
    core.transfer('b')
    core.step(RequestFailed(earlier))
    core.acknowledge_all('b')
    assert core.drain(TimeoutNow) == [TimeoutNow(route('a', 'b'), term=2)]


def test_removed_leader_commits_its_last_command_before_it_hands_over():
    """The next leader will send it nothing, so its caller would never learn the outcome."""
    core = settled_leader()
    core.begin_to_detach('a')
    for request in core.drain(AppendEntries):  # C_old,new
        core.reply(request, acknowledge(request))
    new_configuration = core.drain(AppendEntries)
    core.propose('x' * LARGE)
    slow = core.sent(AppendEntries, 'c')  # heartbeats overtake this large message
    core.requests[:0] = new_configuration
    core.acknowledge_all('b', 'c')
    core.send_heartbeats(HEARTBEAT, 'b', 'c')
    assert core.drain(TimeoutNow) == []
    core.reply(slow, acknowledge(slow))
    assert core.applied[-1][1] == slow.entries[-1]
    assert core.drain(TimeoutNow)
