"""Replies and messages wait until the data they reveal are durable (Figure 2, thesis §10.2.1).

A log is written as the terms of its entries. `prev` and `last` are the index and the term of an
entry. Entry 1 is the configuration, and a new leader appends a no-op.
"""

import pytest

from consensual.raft.core.durability import Durability
from consensual.raft.core.effects import Effects, HardState
from consensual.raft.core.events import RequestReceived, WriteCompleted
from consensual.raft.core.log import Log
from consensual.raft.core.messages import (
    AppendEntries,
    AppendEntriesReply,
    Reason,
    Refused,
    RequestPreVote,
    RequestVote,
    VoteReply,
    WriteInProgress,
)
from consensual.raft.errors import InvariantViolated
from tests.support.core import Core, follower_core, leader_core, settled_leader
from tests.support.core_values import (
    ELECTION_TIMEOUT,
    acknowledge,
    append_entries,
    log_of,
    request_vote,
    route,
    vote,
)


def slow_core(terms=(1,), **options) -> Core:
    """Return core a, whose writes are durable only after a call of `persist`."""
    return follower_core(terms, is_disk_slow=True, **options)


def test_vote_is_withheld_until_it_is_durable():
    """A voter that forgot its vote could vote twice in a term (Figure 2)."""
    core = slow_core()
    call = core.call(request_vote(term=2, last=(1, 1)))
    assert core.answers == {}
    assert (core.write.hard_state.current_term, core.write.hard_state.voted_for) == (2, 'b')
    core.persist()
    assert core.answers == {call: VoteReply(route('a', 'b'), term=2, granted=True)}


def test_reply_to_repeated_vote_request_waits_for_the_same_write():
    core = slow_core()
    calls = [core.call(request_vote(term=2, last=(1, 1))) for _ in range(2)]
    assert core.answers == {}
    core.persist()
    assert list(core.answers) == calls


def test_refusal_that_reveals_a_new_term_waits_until_the_term_is_durable():
    """The candidate's log is too short for a vote, but the voter adopts the candidate's term."""
    core = slow_core([1, 1])
    call = core.call(request_vote(term=2, last=(1, 1)))
    assert core.answers == {}
    core.persist()
    assert core.answers == {call: VoteReply(route('a', 'b'), term=2, granted=False)}


def test_acknowledgement_is_withheld_until_the_entries_are_durable():
    """The leader counts acknowledged entries for commitment, so they must not be lost (§5.3)."""
    core = slow_core()
    entries = log_of([1, 1])[1:]
    call = core.call(append_entries(term=1, prev=(1, 1), entries=entries))
    assert core.answers == {}
    assert (core.write.first_index, core.write.entries) == (2, entries)
    core.persist()
    assert core.answers == {
        call: AppendEntriesReply(route('a', 'b'), term=1, number=1, success=True)
    }


def test_entries_erased_before_they_are_durable_are_not_acknowledged():
    """The node is reset before the write of the entries begins.

    The next write erases the entries, so its completion must not release the acknowledgement.
    """
    durability = Durability(durable_index=0)
    durability.log_changed(first_index=1)
    acknowledgement = AppendEntriesReply(route('a', 'b'), term=1, number=1, success=True)
    durability.reply_when_durable(call=7, reply=acknowledgement)
    durability.log_erased()
    assert durability.begin_write(Log(), HardState('a2'), snapshot=None) is not None
    durability.complete_write(number=1)
    effects = Effects()
    durability.release(effects)
    assert effects.replies == [(7, Refused(Reason.DETACHED))]


def test_acknowledgement_waits_for_the_write_that_contains_its_entries():
    """The second request arrives during a write that does not contain its entries."""
    core = slow_core()
    log = log_of([1, 1, 1])
    first = core.call(append_entries(term=1, prev=(1, 1), entries=log[1:2]))
    second = core.call(append_entries(term=1, prev=(2, 1), entries=log[2:], number=2))
    core.persist()
    assert list(core.answers) == [first]
    assert (core.write.first_index, core.write.entries) == (3, log[2:])
    core.persist()
    assert list(core.answers) == [first, second]


def test_duplicate_request_is_acknowledged_only_when_its_entries_are_durable():
    """The entries are in the log already, but not on the disk."""
    core = slow_core()
    request = append_entries(term=1, prev=(1, 1), entries=log_of([1, 1])[1:])
    core.call(request)
    core.call(request)
    assert core.answers == {}
    core.persist()
    assert len(core.answers) == 2


def test_truncation_during_a_write_is_written_next():
    """Entries that are truncated while they are written do not count as durable."""
    core = slow_core()
    core.call(append_entries(term=1, prev=(1, 1), entries=log_of([1, 1, 1])[1:]))
    call = core.call(append_entries(term=2, prev=(1, 1), entries=log_of([1, 2])[1:], sender='c'))
    core.persist()
    assert call not in core.answers
    assert core.state.durability.durable_index == 1
    core.persist()
    assert call in core.answers
    assert list(core.disk.entries) == log_of([1, 2])
    assert core.state.durability.durable_index == 2


def test_truncation_before_unwritten_entries_reaches_the_disk():
    """Entry 3 is waiting for the next write when a new leader replaces entry 2 (§5.3)."""
    core = slow_core()
    old = log_of([1, 1, 1])
    core.call(append_entries(term=1, prev=(1, 1), entries=old[1:2]))
    core.call(append_entries(term=1, prev=(2, 1), entries=old[2:], number=2))
    core.call(append_entries(term=2, prev=(1, 1), entries=log_of([1, 2])[1:], sender='c'))
    core.persist()
    core.persist()
    assert list(core.disk.entries) == log_of([1, 2])


def test_truncation_reduces_the_durable_index():
    """The entries that replace the truncated ones are durable only after they are written."""
    core = slow_core([1, 1, 1])
    core.call(append_entries(term=2, prev=(1, 1), entries=log_of([1, 2])[1:]))
    assert core.state.durability.durable_index == 1
    core.persist()
    assert core.state.durability.durable_index == 2


def test_vote_requests_are_withheld_until_term_and_vote_are_durable():
    """A candidate that forgot its own vote could vote for another candidate (Figure 2)."""
    core = slow_core()
    core.time_out()
    for request in core.drain(RequestPreVote):
        core.reply(request, vote(request))
    assert (core.role, core.drain(RequestVote)) == ('candidate', [])
    core.persist()
    assert [request.term for request in core.drain(RequestVote)] == [2, 2]


def test_pre_vote_requests_wait_until_the_log_they_describe_is_durable():
    """A pre-vote depends on the sender's last entry, which a crash must not remove (§5.4.1)."""
    core = slow_core()
    core.call(append_entries(term=1, prev=(1, 1), entries=log_of([1, 1])[1:]))
    core.call(append_entries(term=1, prev=(2, 1), entries=log_of([1, 1, 1])[2:], number=2))
    core.time_out()
    assert core.drain() == []
    core.persist()  # the first entry
    core.persist()  # the second one, which arrived during the first write
    assert [request.last_log_index for request in core.drain(RequestPreVote)] == [3, 3]


def test_pre_vote_requests_are_sent_without_a_write():
    """A pre-vote changes neither the term nor the vote."""
    core = slow_core()
    core.time_out()
    assert (len(core.drain(RequestPreVote)), core.write) == (2, None)


def test_leader_sends_entries_while_it_writes_them():
    """Leader and followers write at the same time (thesis §10.2.1)."""
    core = settled_leader()
    core.is_disk_slow = True
    core.propose('x')
    assert core.write.entries == core.entries[2:]
    assert [request.entries for request in core.drain(AppendEntries)] == [core.entries[2:]] * 2


def test_append_entries_waits_until_the_leaders_term_is_durable():
    """A leader that forgot its term could vote for another leader of the same term."""
    durability, log = Durability(durable_index=1), Log(log_of([1]))
    durability.hard_state_changed()
    request = append_entries(term=2, prev=(1, 1))
    durability.send_during_write(request)
    write = durability.begin_write(log, HardState('a1'), snapshot=None)
    early, late = Effects(), Effects()
    durability.release(early)
    durability.complete_write(write.number)
    durability.release(late)
    assert (early.requests, late.requests) == ([], [request])


def test_leader_counts_itself_only_when_its_write_is_durable():
    """Of two voters, the follower's acknowledgement alone is not a majority (thesis §10.2.1)."""
    core = leader_core(voters='ab')
    core.acknowledge_all('b')
    core.is_disk_slow = True
    core.propose('x')
    core.acknowledge_all('b')
    assert core.state.commit_index == 2
    core.persist()
    assert core.state.commit_index == 3


def test_entry_is_committed_by_a_majority_without_the_leaders_own_write():
    """Thesis §10.2.1: the entry is committed before the leader has written it."""
    core = settled_leader()
    core.is_disk_slow = True
    core.propose('x')
    core.acknowledge_all('b', 'c')
    assert core.state.commit_index == 3


def test_only_voter_commits_when_its_write_is_durable():
    core = leader_core(voters='a')
    core.is_disk_slow = True
    core.propose('x')
    assert core.state.commit_index == 2
    core.persist()
    assert [index for index, _ in core.applied] == [1, 2, 3]


def test_entries_that_arrive_during_a_write_go_into_the_next_write():
    """There is only one write at a time, and the next one contains all changes (group commit)."""
    core = leader_core(voters='a')
    core.is_disk_slow = True
    for text in 'xyz':
        core.propose(text)
    first = core.write
    assert first.entries == core.entries[2:3]
    core.persist()
    assert core.write.entries == core.entries[3:]
    assert core.write.number == first.number + 1


def test_events_that_are_processed_together_share_a_write():
    """The core gets both events before it returns the next write."""
    core = slow_core()
    log = log_of([1, 1, 1])
    core.step(
        RequestReceived(call=1, request=append_entries(term=1, prev=(1, 1), entries=log[1:2])),
        RequestReceived(
            call=2, request=append_entries(term=1, prev=(2, 1), entries=log[2:], number=2)
        ),
    )
    assert core.write.entries == log[1:]
    core.persist()
    assert (list(core.answers), core.write) == ([1, 2], None)


def test_write_contains_the_hard_state_only_if_it_changed():
    """The hard state is the term, the vote and the identity of the node."""
    core = slow_core(voted_for='b')  # otherwise it would vote for its leader b now
    core.call(append_entries(term=1, prev=(1, 1), entries=log_of([1, 1])[1:]))
    assert core.write.hard_state is None


def test_completion_of_a_write_that_was_not_requested_is_an_error():
    core = slow_core()
    with pytest.raises(InvariantViolated):
        core.step(WriteCompleted(1))


@pytest.mark.parametrize('is_writing', [False, True])
def test_second_completion_of_a_write_is_an_error(is_writing):
    """It must not make the entries of the next write count as durable."""
    core = leader_core(voters='a')
    core.is_disk_slow = True
    core.propose('x')
    completed = WriteCompleted(core.write.number)
    core.persist()
    if is_writing:
        core.propose('y')
    with pytest.raises(InvariantViolated):
        core.step(completed)


def test_voter_that_crashes_before_its_vote_is_durable_may_vote_again():
    """The first vote was never sent, so the node still votes only once in the term."""
    core = slow_core()
    core.call(request_vote(term=2, last=(1, 1)))
    again = Core('a', core.disk)
    assert (again.state.current_term, again.state.voted_for) == (1, None)
    reply = again.ask(request_vote(sender='c', term=2, last=(1, 1)))
    assert reply == VoteReply(route('a', 'c'), term=2, granted=True)


def test_reply_that_reveals_nothing_new_is_sent_without_a_write():
    """Term, vote and log are durable already."""
    core = slow_core(voted_for='b')
    assert core.ask(append_entries(term=1, prev=(5, 1))).success is False
    assert core.ask(append_entries(term=1, prev=(1, 1))) == acknowledge(
        append_entries(term=1, prev=(1, 1))
    )


def test_stalled_disk_of_a_learner_does_not_block_the_promotion_of_another():
    """After a stall of its own, the leader waits for a sign of life from d, but not for a write."""
    core = settled_leader()
    core.attach('de')
    for id_ in 'de':
        core.answer_inquire(id_)
    core.acknowledge_all('b', 'c', 'd')
    assert len(core.state.configuration.learners) == 2
    durable = core.state.log.last_index
    core.propose('x')
    core.clock.now += 2 * ELECTION_TIMEOUT
    for _ in range(20):
        core.send_heartbeats(0, 'b', 'c', 'e')
        for request in core.drain(AppendEntries, 'd'):
            reply = WriteInProgress(request.route.reply_route(), request.number, durable)
            core.reply(request, reply)
    assert 'e' in {voter.id for voter in core.state.configuration.voters}


@pytest.mark.parametrize(
    'change',
    [Durability.hard_state_changed, Durability.snapshot_taken, lambda it: it.log_changed(1)],
)
def test_every_change_is_durable_after_the_next_write(change):
    durability = Durability(durable_index=0)
    for number in 1, 2:
        change(durability)
        assert (durability.barrier, durability.is_write_due) == (number, True)
        assert durability.begin_write(Log(), None, snapshot=None).number == number
        durability.complete_write(number)
        assert not durability.is_write_due
