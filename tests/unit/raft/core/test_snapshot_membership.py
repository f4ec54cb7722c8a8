"""Membership changes whose log entries were compacted away (§6, §7)."""

import pytest
from msgspec.structs import replace

from consensual.raft.core.configuration import Configuration
from consensual.raft.core.events import DeadlineReached
from consensual.raft.core.log import Entry, Reconfiguration
from consensual.raft.core.messages import (
    Accepted,
    InstallSnapshot,
    Reason,
    Refused,
    RequestPreVote,
    RequestVote,
    VoteReply,
)
from consensual.raft.core.state import REPLICA_CHANGE
from tests.support.core import Core
from tests.support.core_snapshots import (
    SMALL,
    TEN,
    SnapshotCluster,
    SnapshotCore,
    cluster_with_commands,
    pieces_of,
    snapshot_of,
    stored_with,
)
from tests.support.core_values import (
    ATTACH_TIMEOUT,
    ELECTION_TIMEOUT,
    HEARTBEAT,
    append_entries,
    configuration,
    log_of,
    member,
    request_pre_vote,
    request_vote,
    route,
    stored,
    vote,
)


def commit_and_compact(cluster: SnapshotCluster, id_: str = 'a') -> None:
    """Commit ten more commands, and compact the log, so that all earlier entries are gone."""
    cluster[id_].propose(*TEN)
    cluster.settle()
    cluster[id_].compact()


# new nodes


@pytest.mark.parametrize('new_nodes', ['d', 'de'])
def test_new_node_that_catches_up_by_a_snapshot_becomes_a_voter(new_nodes):
    """Thesis §4.2.1: the entries that it lacks were compacted away."""
    cluster = cluster_with_commands(is_compacted=True)
    cluster.add(new_nodes)
    cluster['a'].attach(new_nodes)
    cluster.run(4 * ELECTION_TIMEOUT)
    for id_ in new_nodes:
        assert [snapshot.index for snapshot in cluster[id_].restored] == [12]
        assert cluster.voters(id_) == f'abc{new_nodes}'
        assert cluster[id_].state.configuration.is_stable
        assert cluster[id_].texts == cluster['a'].texts


def test_new_node_that_caught_up_by_a_snapshot_can_be_elected():
    cluster = cluster_with_commands(is_compacted=True)
    cluster.add('d')
    cluster['a'].attach('d')
    cluster.run(4 * ELECTION_TIMEOUT)
    cluster.isolate('a')
    cluster.elect('d').propose('by d')
    cluster.settle()
    cluster.run(2 * HEARTBEAT)
    assert cluster['b'].texts[-1] == cluster['d'].texts[-1] == '"by d"'


def test_new_node_restarts_with_the_snapshot_that_it_received():
    cluster = cluster_with_commands(is_compacted=True)
    cluster.add('d')
    cluster['a'].attach('d')
    cluster.settle()
    cluster.restart('d')
    cluster.run(4 * ELECTION_TIMEOUT)
    assert cluster.voters('a') == cluster.voters('d') == 'abcd'
    assert cluster['d'].texts == cluster['a'].texts


def test_new_node_with_a_snapshot_from_before_its_attachment_waits():
    """Thesis §4.2.1: a new node with only an older snapshot waits for the attach timeout.

    The entries that it still lacks may add it. If it asked for votes without them, a voter would
    reply that it was removed.
    """
    core = Core('d', stored_with('d', snapshot_of(index=5, voters='abc')))
    begun = core.clock.now
    core.clock.now = core.deadline
    core.step(DeadlineReached())
    assert (core.role, core.requests, core.deadline) == ('follower', [], begun + ATTACH_TIMEOUT)
    core.clock.now = core.deadline
    core.step(DeadlineReached())
    assert {request.route.receiver for request in core.requests} == set('abc')


@pytest.mark.parametrize('is_removed_by_snapshot', [False, True])
def test_dropped_learner_with_a_partly_received_snapshot_resets_itself(is_removed_by_snapshot):
    """Entries or a later snapshot tell it that it was dropped from the configuration."""
    settings = replace(SMALL, attach_timeout=2 * ELECTION_TIMEOUT)
    cluster = cluster_with_commands(is_compacted=True, settings=settings)
    cluster.add('d')
    cluster['a'].attach('d')
    # Of the snapshot, only the first chunk arrives.
    cluster.select_requests = lambda requests: [
        item for item in requests if not isinstance(item, InstallSnapshot) or item.offset == 0
    ]
    cluster.settle()
    assert cluster['d'].state.is_attached
    cluster.isolate('d')
    cluster.run(4 * ELECTION_TIMEOUT)
    assert cluster['a'].state.configuration == configuration('abc')
    if is_removed_by_snapshot:
        commit_and_compact(cluster)
    cluster.select_requests = list
    cluster.fail_undelivered()
    cluster.heal()
    cluster.run(2 * ATTACH_TIMEOUT)
    assert cluster['d'].role == 'detached'
    assert cluster['d'].state.log.last_index == 0
    assert (cluster['d'].disk.snapshot, cluster['d'].texts) == (None, [])
    cluster['a'].attach('d', request='again')
    cluster.run(4 * ELECTION_TIMEOUT)
    assert cluster.voters('a') == 'abcd'


def test_learner_that_knows_no_member_resets_itself():
    """The snapshot of a restored backup names no members, and the leader stopped after sending it.

    The node could not ask any other node whether it was removed. It would stay attached forever.
    """
    core = SnapshotCore('d')
    to_core = route('b', 'd')
    to_core = replace(to_core, receiver_incarnation=core.state.incarnation)
    core.ask(replace(append_entries('d', term=3, prev=(10, 3)), route=to_core))
    backup = replace(
        snapshot_of(['x'], index=9),
        configuration_index=0,
        configuration_term=0,
        configuration=Reconfiguration(Configuration()),
    )
    for piece in pieces_of(backup, term=3, receiver='d'):
        core.ask(replace(piece, route=to_core))
    assert (core.role, core.texts) == ('follower', ['x'])
    core.clock.now += ATTACH_TIMEOUT
    while core.deadline is not None and core.clock.now < 100 + 3 * ATTACH_TIMEOUT:
        core.time_out()
    assert (core.role, core.texts, core.entries) == ('detached', [], [])


def test_removed_node_with_only_an_older_snapshot_keeps_its_data():
    """The snapshot does not contain the node. It may have voted before it got the snapshot."""
    core = SnapshotCore('d', stored_with('d', snapshot_of(TEN, index=8)))
    assert core.state.configuration == configuration('abc')
    core.time_out()
    requests = core.drain()
    assert {request.route.receiver for request in requests} == {'a', 'b', 'c'}
    core.reply(requests[0], Refused(Reason.REMOVED))
    assert core.role == 'detached'
    assert core.state.snapshot_index == 8


def test_dropped_learner_that_restarted_with_a_snapshot_resets_itself():
    """The snapshot names it as a learner, so it was never a voter."""
    snapshot = snapshot_of(TEN, index=8, change=configuration('abc', learners='d'))
    core = SnapshotCore('d', stored_with('d', snapshot))
    core.time_out()
    core.reply(core.drain(RequestPreVote)[0], Refused(Reason.REMOVED))
    assert core.disk.is_empty


def test_learner_in_a_snapshot_is_promoted_by_a_later_leader():
    """The log entry that added the learner was compacted away."""
    learning = configuration('abc', learners='d')
    snapshot = snapshot_of(TEN, index=12, change=learning)
    cluster = SnapshotCluster({})
    for id_ in 'abcd':
        cluster.start_with(id_, stored_with(id_, snapshot))
    cluster.elect('b')
    cluster.run(4 * ELECTION_TIMEOUT)
    assert cluster['b'].state.configuration == configuration('abcd')
    assert cluster.voters('d') == 'abcd'


def test_joint_configuration_in_a_snapshot_needs_both_majorities():
    """§6: this holds after a restart, too. The next leader completes the change."""
    joint = configuration('cde', outgoing='abc')
    snapshot = snapshot_of(TEN, index=12, change=joint)
    cluster = SnapshotCluster({})
    for id_ in 'abcde':
        cluster.start_with(id_, stored_with(id_, snapshot))
    cluster.isolate('de')
    cluster.run(6 * ELECTION_TIMEOUT)
    assert 'leader' not in cluster.roles().values(), 'a, b and c are a majority of C_old only'
    cluster.heal()
    cluster.run(8 * ELECTION_TIMEOUT)
    leader = cluster.leader
    assert leader.state.configuration == configuration('cde')
    assert cluster.roles()['a'] == cluster.roles()['b'] == 'detached'


# removed nodes


@pytest.mark.parametrize(('removed', 'leader'), [('c', 'a'), ('a', 'b')])
def test_member_that_learns_of_its_removal_from_a_snapshot_detaches(removed, leader):
    """It keeps the state of that snapshot."""
    cluster = cluster_with_commands(is_compacted=True)
    cluster.isolate(removed)
    if leader == 'b':
        cluster.run(2 * ELECTION_TIMEOUT)
        cluster.elect('b')
    cluster.run(1.2 * ELECTION_TIMEOUT)  # after this time, no entries are kept for a silent node
    cluster[leader].detach(removed)
    cluster.settle()
    commit_and_compact(cluster, leader)
    assert cluster[leader].leader.peers[f'{removed}1'].standing.removed_at is not None
    cluster.heal()
    cluster.run(2 * ELECTION_TIMEOUT)
    core = cluster[removed]
    assert (core.role, core.state.is_attached) == ('detached', False)
    assert [*core.restored] == [cluster[leader].state.snapshot] == [core.disk.snapshot]
    assert core.texts == cluster[leader].texts
    assert f'{removed}1' not in cluster[leader].leader.peers


def test_member_that_is_missing_in_a_snapshot_detaches_in_the_same_write():
    """After a restart it is still detached, with the state of the snapshot."""
    core = SnapshotCore('a', stored('a', [1, 1, 1], voted_for='b'), is_disk_slow=True)
    snapshot = snapshot_of(TEN, index=12, position=(9, 1), voters='bc')
    for chunk in pieces_of(snapshot, term=1):
        core.call(chunk)
    assert core.role == 'detached'
    assert core.write.snapshot == snapshot
    assert not core.write.hard_state.is_attached
    core.persist()
    again = SnapshotCore('a', core.disk)
    assert (again.role, again.texts) == ('detached', TEN)


def test_snapshot_from_before_its_attachment_does_not_remove_a_new_node():
    """The configuration that adds the node is in a later entry."""
    core = SnapshotCore('d')
    first_request = append_entries('d', term=1, prev=(14, 1), commit=0)
    to_d = replace(first_request.route, receiver_incarnation=core.state.incarnation)
    core.ask(replace(first_request, route=to_d))
    for chunk in pieces_of(snapshot_of(TEN, index=12), term=1, receiver='d'):
        answer = core.ask(replace(chunk, route=to_d))
    assert answer.is_installed
    assert core.role == 'follower'
    assert not core.state.can_campaign


def voter() -> SnapshotCore:
    """Return core a, a voter with a snapshot up to index 8, and the entries 9 and 10 of term 3.

    Its configuration, with a, b and c, was entry 6, of term 2.
    """
    snapshot = snapshot_of(TEN, index=8, term=3, position=(6, 2))
    return SnapshotCore('a', stored_with('a', snapshot, log_of([0] * 8 + [3, 3])[8:]))


# In these tests, `position` is the term and the index of the sender's latest configuration.


@pytest.mark.parametrize('make_request', [request_vote, request_pre_vote])
@pytest.mark.parametrize('position', [(1, 1), (1, 5), (2, 6), (2, 7), (3, 7)], ids=str)
def test_non_member_with_a_configuration_below_the_base_is_refused(make_request, position):
    """The base is the last compacted entry. All up to there are committed, and none adds x."""
    core = voter()
    request = make_request(sender='x', term=9, last=(99, 9), position=position)
    assert core.ask(request) == Refused(Reason.REMOVED)


@pytest.mark.parametrize('position', [(3, 9), (3, 10), (4, 10), (4, 11), (9, 99)], ids=str)
def test_non_member_with_a_later_configuration_is_not_refused(position):
    """It may have been added by an entry that this voter lacks."""
    core = voter()
    core.clock.now += 2 * ELECTION_TIMEOUT
    answer = core.ask(request_pre_vote(sender='x', term=9, last=(99, 9), position=position))
    assert isinstance(answer, VoteReply)


@pytest.mark.parametrize('position', [(1, 1), (1, 5), (2, 6)], ids=str)
def test_member_with_an_old_configuration_is_not_refused(position):
    """A member that lags behind is still a member."""
    core = voter()
    core.clock.now += 2 * ELECTION_TIMEOUT
    answer = core.ask(request_pre_vote(sender='b', term=4, last=(10, 3), position=position))
    assert answer.granted


def test_removed_node_is_informed_after_its_removal_was_compacted_away():
    """The leader has forgotten the node. The node asks for pre-votes, and gets the answer."""
    cluster = cluster_with_commands(is_compacted=True)
    cluster.isolate('c')
    cluster.run(2 * ELECTION_TIMEOUT)
    cluster['a'].detach('c')
    cluster.settle()
    cluster.run(4 * ELECTION_TIMEOUT)
    commit_and_compact(cluster)
    cluster['b'].compact()
    assert 'c1' not in cluster['a'].leader.peers
    cluster.heal()
    cluster.run(4 * ELECTION_TIMEOUT)
    assert cluster['c'].role == 'detached'
    assert cluster.roles()['a'] == 'leader'


def test_detached_node_with_a_snapshot_informs_removed_nodes():
    """A removed node may know only nodes that are detached by now."""
    core = voter()
    core.raft.state.is_attached = False
    request = request_pre_vote(sender='x', term=9, last=(99, 9), position=(1, 3))
    assert core.ask(request) == Refused(Reason.REMOVED)


def test_other_incarnation_of_a_member_in_a_snapshot_cannot_campaign():
    """An incarnation is the id of a node's data: b2 is node b after it lost the data of b1."""
    disk = stored_with('b', snapshot_of(TEN, index=8))
    assert SnapshotCore('b', disk).state.can_campaign
    hard_state = replace(disk.hard_state, incarnation='b2')
    assert not SnapshotCore('b', replace(disk, hard_state=hard_state)).state.can_campaign


def test_overwritten_change_can_be_requested_again():
    """§6, §7: the change was not committed, and a snapshot covers the index where it was."""
    joint = {3: configuration('ab', outgoing='abc')}
    core = SnapshotCore('a', stored('a', [1, 1, 1], configurations=joint), commit_index=2)
    assert core.state.latest_configuration.change.request == 'change 3'
    for chunk in pieces_of(snapshot_of(TEN, index=12, term=2, position=(5, 2)), term=2):
        core.ask(chunk)
    core.win('b', 'c')
    core.acknowledge_all('b', 'c')
    assert core.state.configuration == configuration('abc')
    core.begin_to_detach('c', request='change 3')
    assert core.state.configuration == configuration('ab', outgoing='abc')


def test_committed_change_is_not_repeated_after_an_installation():
    """Entry 3 detached c, which was attached again later. Then a late retry arrives."""
    changes = {2: configuration('ab', outgoing='abc'), 3: configuration('ab')}
    core = SnapshotCore('a', stored('a', [1, 1, 1], configurations=changes), commit_index=3)
    rejoined = Configuration((member('a'), member('b'), member('c', life=2)))
    for chunk in pieces_of(snapshot_of(index=12, position=(9, 1), change=rejoined), term=1):
        core.ask(chunk)
    core.win('b', 'c')
    core.acknowledge_all('b', 'c')
    assert isinstance(core.detach('c', request='change 3'), Accepted)
    core.acknowledge_all('b', 'c')
    assert core.state.configuration == rejoined


def campaigns(core: Core) -> bool:
    """Return whether the core requests votes after a timeout, if it gets all pre-votes."""
    core.clock.now += ATTACH_TIMEOUT
    core.time_out()
    requests = core.drain(RequestPreVote)
    assert requests
    for request in requests:
        core.reply(request, vote(request))
    return bool(core.drain(RequestVote))


@pytest.mark.parametrize(('position', 'learners'), [((2, 1), 'd'), ((4, 2), 'de')])
def test_learner_whose_promotion_a_snapshot_overwrites_does_not_campaign(position, learners):
    """§6, §7: entry 4 made d a voter, but was never committed."""
    changes = {2: configuration('abc', learners='d'), 4: configuration('abcd', outgoing='abc')}
    core = SnapshotCore('d', stored('d', [1] * 4, configurations=changes), commit_index=2)
    change = configuration('abc', learners=learners)
    snapshot = snapshot_of(index=9, term=2, position=position, change=change)
    for chunk in pieces_of(snapshot, term=2, receiver='d'):
        core.ask(chunk)
    assert not campaigns(core)


# replicas


def test_voter_that_learns_of_its_demotion_from_a_snapshot_does_not_campaign():
    """The node still knows the earlier configuration, in which it was a voter."""
    core = SnapshotCore('a', stored('a'))
    assert campaigns(core)
    snapshot = snapshot_of(index=9, position=(5, 1), change=configuration('bc', replicas='a'))
    for chunk in pieces_of(snapshot, term=3):
        core.ask(chunk)
    assert not campaigns(core)


def test_rollback_after_a_compaction_keeps_the_committed_replicas():
    """§6: entry 2 added r, and is compacted. Entry 11 adds s, and is overwritten."""
    entries = log_of([1] * 11)
    for index, replicas in (2, 'r'), (11, 'rs'):
        change = Reconfiguration(configuration('abc', replicas=replicas), request=REPLICA_CHANGE)
        entries[index - 1] = Entry(1, 0.0, change)
    core = SnapshotCore('a', replace(stored('a'), entries=entries), commit_index=10)
    core.compact()
    core.ask(append_entries(term=2, prev=(10, 1), entries=log_of([2] * 11)[10:], commit=11))
    assert core.compact().configuration.configuration == configuration('abc', replicas='r')


def test_replicas_that_come_and_go_do_not_fill_the_memory():
    """The node forgets their changes when it compacts them."""
    core = SnapshotCore('a', stored('a'))
    known = []
    for index in range(1, 41):
        members = configuration('abc', replicas='r' if index % 2 else '')
        entries = [Entry(1, 0.0, Reconfiguration(members, request=REPLICA_CHANGE))]
        core.ask(append_entries(term=1, prev=(index, 1), entries=entries, commit=index + 1))
        core.compact()
        known.append(len(core.state.configurations))
    assert max(known[20:]) <= max(known[:20])
