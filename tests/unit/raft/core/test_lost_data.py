"""A node that runs with old data stops voting, and is readmitted (docs/design.md §4).

Its write-ahead log was cut off, or an old copy of its files was restored. The node itself cannot
recognise this, but the leader knows which entries the node has acknowledged.

An incarnation is the id of a node's data: b1 is the first one of node b. A node that notices
the loss takes a new one. When it is readmitted, it gets all entries from the leader.
"""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from consensual.raft.core.configuration import Configuration
from consensual.raft.core.effects import HardState, Stored
from consensual.raft.core.events import ConnectionLost, SoloRequested
from consensual.raft.core.messages import (
    AppendEntries,
    Inquire,
    Reason,
    Refused,
    RequestPreVote,
    RequestVote,
)
from consensual.raft.core.routing import is_joining
from tests.support.core import Core, follower_core
from tests.support.core_snapshots import (
    TEN,
    SnapshotCluster,
    cluster_with_commands,
    voter_incarnations,
)
from tests.support.core_values import (
    ATTACH_TIMEOUT,
    ELECTION_TIMEOUT,
    HEARTBEAT,
    append_entries,
    log_of,
    member,
    request_vote,
    route,
    vote,
)


def without_last_entries(disk: Stored, entries: int = 3) -> Stored:
    """Return a copy of the stored data without the last entries."""
    return replace(disk, entries=disk.entries[:-entries])


@pytest.mark.parametrize(
    ('terms', 'term', 'prev', 'acknowledged', 'is_lost'),
    [
        ([1, 1, 1], 1, (2, 1), 2, False),
        ([1, 1, 1], 1, (5, 1), 3, False),  # entries 4 and 5 are on their way
        ([1, 1, 1], 1, (4, 1), 4, True),  # entry 4 was acknowledged, and is missing
        ([1, 1, 1], 1, (9, 1), 4, True),
        ([1, 1, 1], 3, (3, 2), 3, True),  # entry 3 was acknowledged, and has another term
        ([1, 1, 1], 3, (3, 2), 2, False),  # a normal conflict: entry 3 was not acknowledged
        ([1, 1, 1], 3, (3, 2), 0, False),
    ],
)
def test_node_that_lacks_an_acknowledged_entry_awaits_readmission(
    terms, term, prev, acknowledged, is_lost
):
    """AppendEntries names the last entry that the receiver had acknowledged when it was sent.

    terms: of the entries in the receiver's log.
    term: the current term.
    prev: index and term of the previous entry in the message.
    """
    core = follower_core(terms, term=term)
    request = replace(append_entries(term=term, prev=prev), acknowledged_index=acknowledged)
    answer = core.ask(request)
    assert (answer == Refused(Reason.INCARNATION, core.state.incarnation)) is is_lost
    assert core.state.awaits_readmission is is_lost
    assert (core.state.incarnation != 'a1') is is_lost
    assert core.role == ('detached' if is_lost else 'follower')


def test_node_that_forgot_the_term_of_its_acknowledgement_awaits_readmission():
    """Its log is complete, but it may have forgotten its vote in that term (§5.2)."""
    core = follower_core([1, 1], term=1)
    core.ask(replace(append_entries(term=2, prev=(2, 1)), acknowledged_index=2))
    assert core.state.awaits_readmission


def test_node_that_awaits_readmission_does_not_vote():
    """It may have forgotten its vote, so a term could have two leaders (§5.2)."""
    core = follower_core([1, 1], term=1)
    core.ask(replace(append_entries(term=1, prev=(3, 1)), acknowledged_index=3))
    again = Core('a', core.disk)
    for node in (core, again):
        answer = node.ask(request_vote(term=9, last=(9, 8), is_transfer=True))
        assert answer == Refused(Reason.INCARNATION, core.state.incarnation)
        assert node.deadline is None


def test_reply_waits_until_the_need_for_readmission_is_durable():
    """Otherwise the node could forget it in a crash, and vote (Figure 2)."""
    core = follower_core([1, 1], term=1, is_disk_slow=True)
    call = core.call(replace(append_entries(term=1, prev=(3, 1)), acknowledged_index=3))
    assert core.answers == {}
    core.persist()
    assert core.disk.hard_state.awaits_readmission
    assert core.answers[call].reason == Reason.INCARNATION


@pytest.mark.more
@given(st.randoms(use_true_random=True))
def test_late_and_repeated_messages_cause_no_readmission(random):
    """A message names only an entry that was acknowledged before the message was sent."""
    cluster = SnapshotCluster({id_: [1] for id_ in 'abc'})
    kept: list[AppendEntries] = []  # all that were sent; some are delivered again

    def mail(requests: list) -> list:
        kept.extend(item for item in requests if isinstance(item, AppendEntries))
        random.shuffle(requests)
        again = random.sample(kept, min(len(kept), random.randrange(3)))
        for request in again:
            cluster[request.route.receiver].ask(request)
        return requests

    cluster.select_requests = mail
    for _ in range(6):
        cluster.run(4 * ELECTION_TIMEOUT * random.random())
        for core in [*cluster.cores.values()]:
            if core.role == 'leader':
                core.propose(*random.choices(TEN, k=random.randrange(5)))
        if random.random() < 0.3:
            cluster.restart(random.choice('abc'))
    assert not any(core.state.awaits_readmission for core in cluster.cores.values())


@pytest.mark.parametrize('lost', range(1, 10))
def test_node_with_a_cut_off_log_is_readmitted(lost):
    """It gets a new incarnation, and all entries that it had acknowledged."""
    cluster = cluster_with_commands()
    cluster.start_with('b', without_last_entries(cluster['b'].disk, lost))
    cluster.run(8 * ELECTION_TIMEOUT)
    assert voter_incarnations(cluster['a']) == {'a1', 'c1', cluster['b'].state.incarnation}
    assert cluster['b'].state.incarnation != 'b1'
    assert cluster['b'].texts == cluster['a'].texts
    assert cluster.roles() == {'a': 'leader', 'b': 'follower', 'c': 'follower'}


def test_node_with_the_disk_of_a_replaced_incarnation_is_readmitted():
    """Node b was readmitted as b2. Then it is restarted with the old disk of b1."""
    cluster = cluster_with_commands()
    old = cluster['b'].disk
    cluster.lose_data('b')
    cluster.run(8 * ELECTION_TIMEOUT)
    assert voter_incarnations(cluster['a']) == {'a1', 'b2', 'c1'}
    cluster.start_with('b', old)
    cluster.run(16 * ELECTION_TIMEOUT)
    assert voter_incarnations(cluster['a']) == {'a1', 'c1', cluster['b'].state.incarnation}
    assert cluster['b'].texts == cluster['a'].texts


def test_node_keeps_its_data_until_a_majority_can_readmit_it():
    """If the other nodes are lost for good, the node can still continue alone, by `solo`."""
    cluster = cluster_with_commands()
    cluster.isolate('c')
    core = cluster.start_with('b', without_last_entries(cluster['b'].disk))
    cluster.run(8 * ELECTION_TIMEOUT)
    assert core.state.awaits_readmission
    assert core.texts == []
    assert len(core.entries) > 5
    core.step(SoloRequested())
    assert (core.role, core.texts) == ('leader', [f'"{text}"' for text in TEN[:7]])
    assert not core.state.awaits_readmission


def test_node_that_awaits_readmission_cannot_be_attached_to_another_cluster():
    """Only its own cluster can readmit it. For other clusters it is not empty."""
    core = follower_core([1, 1], term=1)
    core.ask(replace(append_entries(term=1, prev=(3, 1)), acknowledged_index=3))
    # A leader asks with this message whether a node is empty, and for its incarnation.
    way = replace(route('x', 'a'), cluster_id='another', receiver_incarnation='')
    assert not core.ask(Inquire(way, request='attach')).is_empty
    assert core.entries == log_of([1, 1])


def test_node_removed_while_it_was_down_is_not_readmitted():
    """It restarts with an old copy of its disk, in which it is still a member (§6)."""
    cluster = cluster_with_commands()
    old = cluster['b'].disk
    cluster.isolate('b')
    cluster['a'].detach('b')
    cluster.run(4 * ELECTION_TIMEOUT)
    cluster.start_with('b', old)
    cluster.heal()
    cluster.run(16 * ELECTION_TIMEOUT)
    assert cluster.voters('a') == 'ac'
    assert (cluster['b'].role, cluster['b'].state.awaits_readmission) == ('detached', False)


def test_acknowledged_commands_survive_the_loss_of_one_of_two_copies():
    """§5.4: b must not elect c, because both lack commands that are committed.

    Nodes a and b store ten more commands while c is cut off. Then b loses the last five, and a is
    cut off.
    """
    cluster = cluster_with_commands()
    cluster.isolate('c')
    cluster['a'].propose(*TEN)
    cluster.settle()
    cluster.start_with('b', without_last_entries(cluster['b'].disk, 5))
    cluster['a'].time_out()  # by the heartbeat, b learns that it lost entries
    cluster.settle()
    cluster.heal()
    cluster.isolate('a')
    cluster.run(10 * ELECTION_TIMEOUT)
    assert 'leader' not in (cluster['b'].role, cluster['c'].role)
    votes = [item for item in cluster.trace if isinstance(item, RequestVote)]
    assert {request.route.sender for request in votes} == {'a'}, 'b or c started an election'
    cluster.heal()
    cluster.run(20 * ELECTION_TIMEOUT)
    leader = cluster.leader
    assert leader.texts == [f'"{text}"' for text in TEN * 2]


def test_follower_that_lost_its_vote_does_not_elect_a_second_leader():
    """Node a leads term 2 with the vote of b. Then b loses this vote, and must not vote for c.

    The only message that b receives in between is a repeated one, from before its first
    acknowledgement.
    """
    cluster = SnapshotCluster({id_: [1, 1, 1] for id_ in 'abc'})
    a, b, c = (cluster[id_] for id_ in 'abc')
    old_copy = without_last_entries(b.disk, 1)
    cluster.clock.now += 2 * ELECTION_TIMEOUT
    # Both c and a are candidates in term 2. The request of c to b is late.
    for core in (c, a):
        core.time_out()
        for request in core.drain(RequestPreVote):
            core.reply(request, vote(request))
        assert (core.role, core.state.current_term) == ('candidate', 2)
    late = c.sent(RequestVote, 'b')
    request = a.sent(RequestVote, 'b')
    a.reply(request, b.ask(request))
    first = a.sent(AppendEntries, 'b')
    a.reply(first, b.ask(first))
    assert (a.role, a.state.commit_index) == ('leader', 4)

    b = cluster.start_with('b', old_copy)
    b.ask(first)
    b.step(ConnectionLost('a'))
    c.reply(late, b.ask(late))
    assert c.role != 'leader'


def test_snapshot_does_not_hide_that_a_node_lost_data():
    """The leader is sending b a snapshot when b loses entries, and perhaps its vote.

    AppendEntries are late, so b gets the whole snapshot first.
    """
    cluster = cluster_with_commands()
    cluster.isolate('b')
    cluster['a'].propose(*TEN)
    cluster.run(2 * ELECTION_TIMEOUT)
    cluster['a'].compact()
    cluster.heal()
    progress = cluster['a'].leader.peers['b1']
    cluster.run_until(lambda: progress.outgoing is not None)
    b = cluster.start_with('b', without_last_entries(cluster['b'].disk))
    cluster.select_requests = lambda requests: [
        item
        for item in requests
        if not isinstance(item, AppendEntries) or item.route.receiver != 'b'
    ]
    cluster.run_until(lambda: b.restored or b.state.awaits_readmission)
    assert b.state.awaits_readmission


def test_repeated_inquire_does_not_erase_a_node_that_awaits_readmission():
    """The Inquire is from an earlier readmission. Now c is cut off, so b cannot be readmitted."""
    cluster = cluster_with_commands()
    cluster.lose_data('b')
    cluster.run(8 * ELECTION_TIMEOUT)
    late = cluster.all_sent(Inquire, 'b')[0]
    cluster['a'].propose('x')
    cluster.run(2 * HEARTBEAT)
    cluster.isolate('c')
    b = cluster.start_with('b', without_last_entries(cluster['b'].disk, 1))
    cluster.run(8 * ELECTION_TIMEOUT)
    assert b.state.awaits_readmission
    before = b.entries
    assert before
    b.ask(late)
    assert b.entries == before


def test_leader_that_was_replaced_by_its_next_incarnation_is_readmitted():
    """Node a lost its disk and found it again, and leads when the change to a2 is completed.

    A removed leader would normally detach. But a2 does not exist any more, so a must be readmitted.
    """
    old = member('a'), member('b'), member('c')
    joint = Configuration((member('a', life=2), *old[1:]), outgoing=old)
    cluster = SnapshotCluster({id_: [1, 1] for id_ in 'abc'}, configurations={2: joint})
    cluster.elect('a')
    cluster.run(10 * ATTACH_TIMEOUT)
    assert sorted(cluster.roles().values()) == ['follower', 'follower', 'leader']


def test_node_with_an_old_disk_is_readmitted_after_all_others_were_replaced():
    """Each node lost its disk once, one after another. Then c finds its first disk.

    Node c asks a1 and b1 for votes. a2 and b2 refuse the wrong incarnation, and do not say that c1
    was replaced.
    """
    cluster = cluster_with_commands()
    disk = cluster['c'].disk
    for id_ in 'cab':
        cluster.lose_data(id_)
        cluster.run(12 * ELECTION_TIMEOUT)
    cluster.start_with('c', disk)
    cluster.run(10 * ATTACH_TIMEOUT)
    assert sorted(cluster.roles().values()) == ['follower', 'follower', 'leader']


def test_node_that_awaits_readmission_does_not_vote_with_its_new_incarnation():
    """Only a leader's entries make it a member again."""
    core = follower_core([1, 1], term=1)
    core.ask(replace(append_entries(term=1, prev=(3, 1)), acknowledged_index=3))
    to_new = replace(route('b', 'a'), receiver_incarnation=core.state.incarnation)
    request = replace(request_vote(term=2, last=(3, 1)), route=to_new)
    assert core.ask(request) == Refused(Reason.DETACHED)


def test_readmitted_node_is_joining_until_the_final_configuration_is_committed():
    """Until then, the cluster would not survive the replacement of the next disk."""
    old = member('a', life=0), member('b'), member('c')
    new = member('a'), *old[1:]
    changes = {
        1: Configuration(old),
        2: Configuration(old, learners=(member('a'),)),
        3: Configuration(new, outgoing=old),
        4: Configuration(new),
    }
    core = Core('a', Stored(HardState('a1')))
    assert not is_joining(core.state)
    entries = log_of([1, 1, 1, 1], configurations=changes)
    core.ask(append_entries(term=1, prev=(0, 0), entries=entries, commit=3))
    assert is_joining(core.state)
    core.ask(append_entries(term=1, prev=(4, 1), commit=4))
    assert not is_joining(core.state)
