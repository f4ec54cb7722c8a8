"""Thesis §6.4: linearizable reads by ReadIndex.

`leader_core([1])` is node a. Its log has a configuration, of term 1, and its no-op, of term 2.
That of `settled_leader()` is committed.
"""

import pytest

from consensual.raft.core.events import ReplyReceived, RequestFailed, RequestReceived
from consensual.raft.core.messages import AppendEntries, ReadIndex, ReadIndexReply, Reason, Refused
from tests.support.core import Core, follower_core, leader_core, settled_leader
from tests.support.core_values import (
    ELECTION_TIMEOUT,
    HEARTBEAT,
    acknowledge,
    append_entries,
    configuration,
    reject,
    request_vote,
    route,
)


def read_index_reply(core: Core, index: int) -> ReadIndexReply:
    """Return the reply that the node's own callers get."""
    return ReadIndexReply(core.to_itself(), index=index)


def test_read_waits_for_a_commit_in_the_leaders_own_term():
    """Step 1: until then, a new leader does not know which entries are committed."""
    core = leader_core([1, 1, 1])
    call = core.read()
    # These replies confirm the leader, but acknowledge no entry. So nothing is committed.
    for request in core.drain(AppendEntries):
        core.reply(request, reject(request, hint=(1, 1)))
    assert core.answers == {}
    core.acknowledge_all('b', 'c')
    core.time_out()
    core.acknowledge_all('b', 'c')
    assert core.answers[call] == read_index_reply(core, 4)


def test_read_in_a_cluster_of_one_waits_for_a_commit_in_the_leaders_own_term():
    """Step 1: its own no-op must be durable first."""
    core = follower_core([1, 1], voters='a', is_disk_slow=True)
    core.time_out()
    core.persist()
    call = core.read()
    assert (core.role, core.answers) == ('leader', {})
    core.persist()
    assert core.answers[call] == read_index_reply(core, 3)


def test_read_index_is_the_commit_index_at_the_time_of_the_request():
    """Step 2: the read does not wait for entries that are committed later."""
    core = settled_leader()
    call = core.read()
    core.propose('later')
    core.acknowledge_all('b', 'c')
    assert core.state.commit_index == 3
    assert core.answers[call] == read_index_reply(core, 2)


def test_read_index_does_not_include_uncommitted_entries():
    """Step 2: these entries may still be lost."""
    core = settled_leader('abcde')
    core.propose('not committed')
    core.drain()
    call = core.read()
    for request in core.drain(AppendEntries):
        core.reply(request, reject(request, hint=(2, 2)))
    assert core.answers[call] == read_index_reply(core, 2)


def test_read_waits_for_replies_to_messages_sent_after_it():
    """Step 3: only these replies confirm that the node is still the leader."""
    core = settled_leader()
    core.time_out()
    earlier = core.drain(AppendEntries)
    call = core.read()
    for request in earlier:
        core.reply(request, acknowledge(request))
    assert core.answers == {}
    core.acknowledge_all('c')
    assert core.answers[call] == read_index_reply(core, 2)


def test_read_is_confirmed_by_a_majority():
    """Step 3: the leader of five voters needs the replies of two others."""
    core = settled_leader('abcde')
    call = core.read()
    core.acknowledge_all('b')
    assert core.answers == {}
    core.acknowledge_all('d')
    assert core.answers[call] == read_index_reply(core, 2)


def test_leader_sends_messages_for_a_read_at_once():
    """The read does not wait for the next heartbeat."""
    core = settled_leader()
    core.drain()
    core.read()
    assert [request.route.receiver for request in core.drain(AppendEntries)] == ['b', 'c']


def test_many_reads_share_one_message_per_peer():
    core = settled_leader()
    core.drain()
    request = ReadIndex(core.to_itself())
    core.step(*[RequestReceived(call=1000 + number, request=request) for number in range(50)])
    assert len(core.drain(AppendEntries, 'b')) == 1
    core.acknowledge_all('c')
    assert core.answers == {1000 + number: read_index_reply(core, 2) for number in range(50)}


def test_rejection_confirms_a_read_as_well():
    """The log of the follower does not match, but it follows this leader."""
    core = settled_leader()
    core.drain()
    call = core.read()
    request = core.sent(AppendEntries, 'b')
    core.reply(request, reject(request, hint=(1, 1)))
    assert core.answers[call] == read_index_reply(core, 2)


def test_failed_message_does_not_confirm_a_read():
    """The reply to the next heartbeat confirms it."""
    core = settled_leader()
    core.drain()
    call = core.read()
    core.step(*map(RequestFailed, core.drain(AppendEntries)))
    assert call not in core.answers
    core.time_out()
    core.acknowledge_all('b')
    assert core.answers[call] == read_index_reply(core, 2)


def test_read_is_refused_when_leadership_is_lost():
    """The next leader may have committed more entries."""
    core = settled_leader()
    call = core.read()
    core.ask(append_entries(term=9, prev=(2, 2)))
    assert core.answers[call].detail != 'a', 'the caller would send the read to the same node again'
    assert core.answers[call].reason == Reason.NOT_LEADER


def test_read_is_refused_when_leadership_is_lost_before_the_no_op_is_committed():
    core = leader_core([1])
    call = core.read()
    core.ask(request_vote(term=9, last=(9, 8), is_transfer=True))
    assert core.answers[call].reason == Reason.NOT_LEADER


def test_leader_without_a_quorum_refuses_the_read_when_it_steps_down():
    """The others may have elected another leader."""
    core = settled_leader()
    core.drain()
    call = core.read()
    begun = core.clock.now
    while core.clock.now < begun + ELECTION_TIMEOUT + 2 * HEARTBEAT:
        core.step(*map(RequestFailed, core.drain(AppendEntries)))
        core.time_out()
    assert core.answers[call].reason == Reason.NOT_LEADER


def test_follower_refuses_a_read_and_names_the_leader():
    core = follower_core([1])
    core.ask(append_entries(term=1, prev=(1, 1)))
    assert core.ask(ReadIndex(route('c', 'a'))) == Refused(Reason.NOT_LEADER, 'b')


def test_member_gets_the_read_index_from_the_leader():
    """The reply of b is enough to confirm the leader. c, which asks, need not reply as well."""
    core = leader_core([1])
    core.acknowledge_all('b')
    call = core.call(ReadIndex(route('c', 'a')))
    core.acknowledge_all('b')
    assert core.answers[call] == ReadIndexReply(route('a', 'c'), index=2)


def test_read_by_a_non_member_is_refused():
    core = settled_leader()
    assert core.ask(ReadIndex(route('x', 'a'))) == Refused(Reason.REMOVED)


def test_read_appends_no_entry():
    core = settled_leader()
    before = core.entries
    core.read()
    core.acknowledge_all('b', 'c')
    assert core.entries == before


# A departure from the thesis: the request itself is its sender's confirmation (design §4).


def read_of(sender: str, core: Core, term: int) -> int:
    """Deliver the request of a member that was in that term; return the number of the call."""
    return core.call(ReadIndex(route(sender, 'a'), sender_term=term))


def test_follower_among_three_voters_confirms_its_own_read():
    core = settled_leader()
    core.time_out()
    core.acknowledge_all('b', 'c')  # so they know the commit index
    call = read_of('c', core, term=2)
    assert core.answers == {call: ReadIndexReply(route('a', 'c'), index=2)}
    assert core.drain() == []


@pytest.mark.parametrize('term', [0, 1, 3])
def test_request_of_another_term_confirms_nothing(term):
    """Earlier releases name no term, which is read as 0."""
    core = settled_leader()
    call = read_of('c', core, term)
    assert core.answers == {}
    core.acknowledge_all('b')
    assert core.answers == {call: ReadIndexReply(route('a', 'c'), index=2)}


def test_follower_and_leader_are_no_quorum_of_five():
    core = settled_leader('abcde')
    call = read_of('c', core, term=2)
    assert core.answers == {}
    core.acknowledge_all('b', 'c')
    assert core.answers == {call: ReadIndexReply(route('a', 'c'), index=2)}


def test_request_of_a_replica_confirms_nothing():
    members = configuration('abd', replicas='c')
    core = follower_core(configurations={1: members}).win('b')
    core.acknowledge_all('b', 'c', 'd')
    call = read_of('c', core, term=2)
    core.acknowledge_all('c')
    assert core.answers == {}
    core.acknowledge_all('d')
    assert core.answers == {call: ReadIndexReply(route('a', 'c'), index=2)}


def test_follower_and_leader_must_be_a_quorum_of_both_groups():
    core = settled_leader()
    core.begin_to_detach('c')
    assert core.state.configuration == configuration('ab', outgoing='abc')
    call_of_b = read_of('b', core, term=2)
    read_of('c', core, term=2)
    assert [*core.answers] == [call_of_b]


def test_confirmed_read_still_waits_for_a_commit_in_the_leaders_own_term():
    core = leader_core([1, 1, 1])
    call = read_of('c', core, term=2)
    assert core.answers == {}
    core.acknowledge_all('b')
    assert core.answers == {call: ReadIndexReply(route('a', 'c'), index=4)}


def test_reader_is_sent_a_commit_that_came_after_its_request():
    """Otherwise it could apply the entry with its read index only after the next heartbeat."""
    core = settled_leader()
    core.time_out()
    core.acknowledge_all('b', 'c')
    core.propose('x')
    entries = core.sent(AppendEntries, 'c')
    core.step(
        RequestReceived(1000, ReadIndex(route('c', 'a'), sender_term=2)),
        ReplyReceived(entries, acknowledge(entries)),
    )
    assert core.answers == {1000: ReadIndexReply(route('a', 'c'), index=3)}
    assert core.sent(AppendEntries, 'c').leader_commit == 3
