"""Replication over a network that loses, delays, repeats and reorders messages (§5.3)."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from consensual.raft.core.events import (
    MemberProgram,
    ProgramsReported,
    ReplyReceived,
    RequestFailed,
    WatchChanged,
)
from consensual.raft.core.log import Entry, Reconfiguration, payload_size
from consensual.raft.core.messages import (
    Accepted,
    AppendEntries,
    InstallSnapshot,
    Propose,
    Reason,
    Refused,
)
from consensual.raft.core.state import Settings
from consensual.raft.core.versions import Program
from tests.support.core import Core, follower_core, leader_core, settled_leader
from tests.support.core_cluster import CoreCluster
from tests.support.core_snapshots import TEN, SnapshotCore
from tests.support.core_values import (
    ATTACH_TIMEOUT,
    ELECTION_TIMEOUT,
    HEARTBEAT,
    SETTINGS,
    acknowledge,
    append_entries,
    command,
    configuration,
    log_of,
    reject,
    route,
    stored,
)

LOG = [1, 1, 2, 2, 2, 3, 3, 4]
"""The terms of the entries in a leader's log. `[0, *LOG][index]` is the term at an index."""


def pipelining_leader(**limits: int) -> Core:
    """Return core a, a leader with these limits. b acknowledges its log, and c does not answer."""
    settings = Settings(HEARTBEAT, ELECTION_TIMEOUT, ATTACH_TIMEOUT, **limits)
    core = leader_core([1], settings=settings)
    core.acknowledge_all('b')
    return core


def leader_with_silent_c() -> Core:
    """Return core a, a leader that b answers. c has not answered for an election timeout."""
    core = settled_leader()
    core.send_heartbeats(ELECTION_TIMEOUT, 'b')
    core.drain()
    return core


# The follower.


@given(
    st.lists(
        st.tuples(st.integers(0, 8), st.integers(0, 8), st.integers(0, 8)),
        min_size=1,
        max_size=15,
    )
)
def test_reordered_messages_never_move_log_or_commit_index_back(messages):
    """The messages of one leader are delayed, repeated and reordered."""
    core, leader_log = follower_core([1]), log_of(LOG)
    for prev, count, commit in messages:
        before, committed = core.entries, core.state.commit_index
        request = append_entries(
            term=4,
            prev=(prev, ([0, *LOG])[prev]),
            entries=leader_log[prev : prev + count],
            commit=commit,
        )
        reply = core.ask(request)
        proven = min(prev + count, len(LOG))
        assert core.entries[: len(before)] == before
        assert core.entries == leader_log[: len(core.entries)]
        assert reply.success is (prev <= len(before))
        if reply.success:
            assert core.state.commit_index == max(committed, min(commit, proven))
        else:
            assert core.state.commit_index == committed


@given(st.lists(st.integers(1, 4), max_size=8).map(sorted), st.integers(0, 8))
def test_hint_of_a_rejection_skips_no_entry_that_may_match(terms, prev):
    """The hint is the follower's last entry that may be in the leader's log (§5.3)."""
    core = follower_core([1, *terms])
    prev_term = ([0, *LOG])[prev]
    reply = core.ask(append_entries(term=9, prev=(prev, prev_term)))
    if reply.success:
        return
    assert reply.hint_index <= min(prev, len(core.entries))
    assert reply.hint_term == core.state.log.term_at(reply.hint_index) <= prev_term
    later = core.terms[reply.hint_index : min(prev, len(core.terms))]
    assert all(term > prev_term for term in later)


# The leader.


@given(
    st.lists(st.sampled_from([1, 2]), max_size=6).map(sorted),
    st.lists(st.sampled_from([4, 6, 8]), max_size=15).map(sorted),
    st.lists(st.sampled_from([3, 5, 7]), max_size=15).map(sorted),
)
def test_finding_the_last_common_entry_takes_one_message_per_term(common, leaders, followers):
    """The number of messages does not depend on the number of entries (§5.3, docs/design.md §4).

    After the common entries, no entry of the leader has the same term as one of the follower.
    """
    logs = {'a': [1, *common, *leaders], 'b': [1, *common, *followers], 'c': [1]}
    cluster = CoreCluster(logs, terms=dict.fromkeys('abc', 8))
    cluster.isolate('b')
    leader = cluster.elect('a')
    cluster.heal()
    cluster.trace.clear()
    leader.time_out()
    cluster.settle()
    sent = cluster.all_sent(AppendEntries, 'b')
    assert cluster['b'].entries == leader.entries
    assert len(sent) <= 3 + min(len(set(leaders)), len(set(followers)))


def test_thousand_conflicting_entries_are_replaced_in_three_messages():
    """The leader skips all entries of a term at once (§5.3)."""
    cluster = CoreCluster({'a': [1] + [2] * 1000, 'b': [1] * 1000, 'c': [1]})
    cluster.elect('a')
    sent = cluster.all_sent(AppendEntries, 'b')
    assert cluster['b'].terms == [1] + [2] * 1000 + [3]
    assert len(sent) <= 3


def test_messages_are_pipelined():
    """The next entries are sent before the previous ones are acknowledged (thesis §10.2.1)."""
    core = pipelining_leader()
    for text in 'xyz':
        core.propose(text)
    assert [len(request.entries) for request in core.drain(AppendEntries, 'b')] == [1, 1, 1]


def test_in_flight_limit_bounds_the_unanswered_messages():
    """Each reply allows one more message."""
    core = pipelining_leader(in_flight_limit=3)
    for number in range(10):
        core.propose(f'{number}')
    under_way = core.drain(AppendEntries, 'b')
    assert [request.prev_log_index for request in under_way] == [2, 3, 4]
    core.reply(under_way[0], acknowledge(under_way[0]))
    (more,) = core.drain(AppendEntries, 'b')
    assert (more.prev_log_index, len(more.entries)) == (5, 7)


def test_message_limit_bounds_the_bytes_of_a_message():
    """A message contains at least one entry, however large it is."""
    size = payload_size(log_of([1, 1])[1].payload)
    core = pipelining_leader(message_limit=3 * size + 10)
    core.propose(*(f'1.{number}' for number in range(8)))  # each has this size
    assert [len(request.entries) for request in core.drain(AppendEntries, 'b')] == [3, 3, 2]
    core.propose('x' * 1000, 'y' * 1000)
    assert [len(request.entries) for request in core.drain(AppendEntries, 'b')] == [1, 1]


def test_peer_gets_one_message_at_a_time_until_its_log_matches():
    """Until then, it would reject all further entries."""
    core = pipelining_leader()
    core.drain(AppendEntries, 'c')
    for text in 'xyz':
        core.propose(text)
    assert core.drain(AppendEntries, 'c') == []


def test_failed_messages_are_followed_by_one_probe_at_the_next_heartbeat():
    core = pipelining_leader()
    core.propose('x')
    core.propose('y')
    core.step(*map(RequestFailed, core.drain(AppendEntries, 'b')))
    assert core.drain(AppendEntries, 'b') == []
    core.time_out()
    (probe,) = core.drain(AppendEntries, 'b')
    assert (probe.prev_log_index, len(probe.entries)) == (2, 2)


def test_unreachable_peer_gets_only_heartbeats_when_the_in_flight_limit_is_reached():
    """New commands cause no further messages."""
    core = pipelining_leader(in_flight_limit=4)
    core.acknowledge_all('c')
    for number in range(50):
        core.propose(f'{number}')
        core.acknowledge_all('b')
        if number % 5 == 0:
            core.time_out()
            core.acknowledge_all('b')
    requests = core.drain(AppendEntries, 'c')
    assert sum(bool(request.entries) for request in requests) <= 4
    assert len(requests) <= 4 + 10  # the leader sent ten heartbeats
    assert sum(len(request.entries) for request in requests[-6:]) == 0


def test_new_commands_cause_no_messages_to_a_silent_peer():
    """Thesis §10.2.1: a peer that seems to be down gets heartbeats only."""
    core = leader_with_silent_c()
    for text in 'xyz':
        core.propose(text)
    assert core.drain(AppendEntries, 'c') == []
    core.time_out()
    assert [request.entries for request in core.drain(AppendEntries, 'c')] == [[]]


def test_silent_peer_gets_all_entries_after_it_answers_a_heartbeat():
    """§5.3: the leader retries until the follower has stored all entries."""
    core = leader_with_silent_c()
    core.propose('x')
    core.time_out()
    core.acknowledge_all('c')
    assert core.leader.peers['c1'].match_index == core.state.log.last_index


def test_unreachable_peer_does_not_delay_the_others():
    """The limit for messages in flight applies to each peer by itself."""
    core = pipelining_leader(in_flight_limit=2)
    for number in range(20):
        core.propose(f'{number}')
        core.acknowledge_all('b')
    assert core.state.commit_index == 22  # the configuration, the no-op and all commands


def test_peer_that_returns_gets_all_missed_entries_after_its_first_reply():
    """They do not wait for the next heartbeat."""
    core = pipelining_leader()
    for number in range(12):
        core.propose(f'{number}')
        core.acknowledge_all('b')
        core.step(*map(RequestFailed, core.drain(AppendEntries, 'c')))
        core.time_out()
        core.acknowledge_all('b')
    (heartbeat,) = core.drain(AppendEntries, 'c')
    assert heartbeat.entries == []
    core.reply(heartbeat, acknowledge(heartbeat))
    # The no-op and twelve commands.
    assert sum(len(request.entries) for request in core.drain(AppendEntries, 'c')) == 13


@pytest.mark.parametrize('order', [(0, 1), (1, 0)])
def test_reordered_messages_are_not_mistaken_for_lost_data(order):
    """The follower rejects a message that arrives before the previous one.

    order: in which the two replies arrive. 0 is the reply to the earlier message.
    """
    core = pipelining_leader()
    core.notices.clear()
    follower = follower_core([1], id_='b', term=2)
    follower.ask(append_entries('b', sender='a', term=2, prev=(1, 1), entries=core.entries[1:]))
    core.propose('x')
    core.propose('y')
    earlier, later = core.drain(AppendEntries, 'b')
    rejection = follower.ask(later)  # this message arrives first
    replies = [(earlier, follower.ask(earlier)), (later, rejection)]
    assert [reply.success for _, reply in replies] == [True, False]
    for place in order:
        core.reply(*replies[place])
    core.time_out()
    for _ in range(4):
        for request in core.drain(AppendEntries, 'b'):
            core.reply(request, follower.ask(request))
    assert follower.entries == core.entries
    assert core.notices == []


def test_late_success_does_not_move_match_index_back():
    """match_index increases monotonically (Figure 2)."""
    core = pipelining_leader()
    core.propose('x')
    core.propose('y')
    earlier, later = core.drain(AppendEntries, 'b')
    core.reply(later, acknowledge(later))
    core.reply(earlier, acknowledge(earlier))
    progress = core.leader.peers['b1']
    assert (progress.match_index, progress.next_index) == (4, 5)


def test_leader_refuses_commands_when_too_much_is_uncommitted():
    """`uncommitted_limit` is a number of bytes."""
    core = pipelining_leader(uncommitted_limit=1000)
    core.propose('x' * 2000)
    assert core.propose('y') == Refused(Reason.BUSY)
    core.acknowledge_all('b')
    assert core.propose('y') == Accepted(core.to_itself())


def test_follower_that_proposed_a_command_learns_of_the_commit_at_once():
    """The other follower learns of it with the next heartbeat."""
    cluster = CoreCluster({'a': [1], 'b': [1], 'c': [1]})
    leader = cluster.elect('a')
    leader.ask(Propose(route('b', 'a'), [command('x')]))
    cluster.settle()
    assert cluster['b'].state.commit_index == 3
    assert cluster['c'].state.commit_index < 3


def test_follower_with_watches_learns_of_every_commit_at_once():
    cluster = CoreCluster({'a': [1], 'b': [1], 'c': [1]})
    leader = cluster.elect('a')
    cluster['b'].step(WatchChanged(is_watched=True))
    leader.propose('x')
    cluster.settle()
    assert cluster['b'].state.commit_index == 3


def test_reply_to_another_message_confirms_neither_entries_nor_reads():
    """The transport has mixed up two replies."""
    core = pipelining_leader()
    core.time_out()
    heartbeat = core.sent(AppendEntries, 'b')
    core.propose('x')
    core.read()
    for request in core.drain(AppendEntries, 'b'):
        core.reply(request, acknowledge(heartbeat))
    assert (core.state.commit_index, core.answers) == (2, {})


@pytest.mark.parametrize('is_compacted', [False, True])
def test_outdated_hint_does_not_take_the_leader_back_before_acknowledged_entries(is_compacted):
    """match_index increases monotonically (Figure 2), and the peer needs no snapshot.

    The last message overtakes the others. Its rejection arrives after b has acknowledged entry 13.
    """
    core = SnapshotCore('a', stored('a')).win('b')
    core.propose(*TEN)
    core.acknowledge_all('c')
    snapshot = core.capture()  # of the entries up to 12
    no_op = core.sent(AppendEntries, 'b')
    core.reply(no_op, acknowledge(no_op))
    for text in 'xyz':
        core.propose(text)
    *acknowledged, _, last = core.drain(AppendEntries, 'b')
    for request in acknowledged:
        core.reply(request, acknowledge(request))
    if is_compacted:
        core.step(snapshot)
    core.reply(last, reject(last, hint=(2, 2)))
    assert core.drain(InstallSnapshot) == []
    assert core.sent(AppendEntries, 'b').prev_log_index == 13


def test_new_leader_goes_back_only_as_far_as_the_hint():
    core = leader_core([1, 1, 1, 1])
    probe = core.sent(AppendEntries, 'b')
    core.reply(probe, reject(probe, hint=(3, 1)))
    assert core.sent(AppendEntries, 'b').prev_log_index == 3


def test_removed_leader_refuses_commands_while_it_informs_the_others():
    """It hands over when its whole log is committed, which new commands would keep delaying."""
    core = settled_leader()
    core.begin_to_detach('a')
    for _ in range(2):  # C_old,new and C_new
        core.step(*(ReplyReceived(it, acknowledge(it)) for it in core.drain(AppendEntries)))
    assert core.applied[-1][1].payload.configuration == configuration('bc')
    assert core.ask(Propose(route('b', 'a'), [command('x')])) == Refused(Reason.BUSY)


# Silent members. Only a silent replica may be left behind by an upgrade.


def upgraded_leader() -> Core:
    """Return core a, which leads b, c and the replica r. It has a flag that is not active yet."""
    members = configuration('abc', replicas='r')
    entry = Entry(1, 0.0, Reconfiguration(members, program=Program()))
    settings = replace(SETTINGS, program=Program(changes=('flag',)))
    core = Core('a', replace(stored('a'), entries=[entry]), settings=settings).win('b')
    core.acknowledge_all(*'bcr')
    return core


def report_flag(core: Core, ids: str) -> bool:
    """Report that these members have the leader's flag; return whether the leader activates it."""
    report = MemberProgram(core.state.settings.program, is_held=False)
    core.step(ProgramsReported(configuration_index=1, reports={f'{it}1': report for it in ids}))
    return isinstance(core.entries[-1].payload, Reconfiguration)


def test_silent_voter_does_not_count_as_a_silent_replica():
    core = upgraded_leader()
    core.send_heartbeats(2 * ELECTION_TIMEOUT, 'b')
    assert not report_flag(core, 'ab')
    assert report_flag(core, 'abc')


def test_replica_does_not_count_as_silent_after_a_stall_of_the_leader():
    """Its replies may still be unread."""
    core = upgraded_leader()
    core.clock.now += 2 * ELECTION_TIMEOUT
    assert not report_flag(core, 'abc')
    assert report_flag(core, 'abcr')
