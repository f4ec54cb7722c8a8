"""Thesis §4.2.1: new nodes are learners until they have caught up. Silent learners are dropped.

`configuration('abcd', outgoing='abc')` is C_old,new, by which the learner d becomes a voter.
"""

import pytest

from consensual.raft.core import joint
from consensual.raft.core.effects import HardState, Stored
from consensual.raft.core.events import DeadlineReached, RequestFailed
from consensual.raft.core.log import Reconfiguration
from consensual.raft.core.messages import (
    Accepted,
    AppendEntries,
    ChangeMembership,
    Inquire,
    Reason,
    Refused,
    Route,
)
from consensual.raft.core.state import Settings
from tests.support.core import Core, follower_core, settled_leader
from tests.support.core_cluster import CoreCluster
from tests.support.core_values import (
    ATTACH_TIMEOUT,
    ELECTION_TIMEOUT,
    HEARTBEAT,
    SETTINGS,
    acknowledge,
    address,
    append_entries,
    configuration,
    log_of,
    reject,
    request_vote,
)

LEARNER = {2: configuration('abc', learners='d')}
"""The second entry of the log makes d a learner."""

SHORT_TIMEOUT = Settings(HEARTBEAT, ELECTION_TIMEOUT, attach_timeout=1.5 * ELECTION_TIMEOUT)
"""Settings with which a leader drops a silent learner soon.

When the tests reconnect the dropped node, the leader has not stopped sending to it yet.
"""


def attaching_leader() -> Core:
    """Return core a, a leader that is attaching d, and has sent Inquire to it."""
    core = settled_leader()
    core.attach('d')
    return core


def leader_with_learner() -> Core:
    """Return core a, a leader with the learner d. b and c have all entries, and d has none."""
    core = attaching_leader()
    core.answer_inquire('d')
    core.acknowledge_all('b', 'c')
    return core


def cluster_with_unreachable_learner(settings: Settings = SETTINGS) -> CoreCluster:
    """Return a cluster of a, which has added the learner d and cannot reach it any more."""
    cluster = CoreCluster({'a': [1]}, settings=settings)
    leader = cluster.elect('a')
    cluster.add('d')
    leader.attach('d')
    request = leader.sent(Inquire, 'd')
    reply = cluster['d'].ask(request)
    cluster.isolate('d')
    leader.reply(request, reply)
    cluster.settle()
    assert leader.state.configuration.learners == (cluster['d'].state.me,)
    return cluster


def leader_among(cluster: CoreCluster, ids: str) -> Core:
    """Return the leader; it must be one of these nodes."""
    return next(cluster[id_] for id_ in ids if cluster[id_].role == 'leader')


def test_leader_sends_inquire_before_it_appends_a_configuration():
    """Inquire asks whether the node is empty. A node with data must not become a member."""
    core = attaching_leader()
    (request,) = core.drain(Inquire)
    assert request.route == Route('cluster', 'a', 'a1', 'd', '')
    assert core.state.log.last_index == 2


def test_new_node_is_added_as_a_learner():
    """It has no vote until it has caught up."""
    core = attaching_leader()
    core.answer_inquire('d')
    assert core.entries[-1].payload == Reconfiguration(LEARNER[2], request='attach')
    (request,) = core.drain(AppendEntries, 'd')
    assert request.route == Route('cluster', 'a', 'a1', 'd', 'd1')


def test_learner_does_not_count_towards_commitment():
    core = attaching_leader()
    core.answer_inquire('d')
    for _ in range(3):
        for request in core.drain(AppendEntries, 'd'):
            core.reply(request, acknowledge(request))
    assert core.state.commit_index == 2


def test_learner_is_not_asked_for_votes_and_does_not_campaign():
    core = follower_core([1, 1], configurations=LEARNER).become_candidate()
    assert {request.route.receiver for request in core.requests} == {'b', 'c'}
    learner = follower_core([1, 1], id_='d', configurations=LEARNER)
    learner.time_out()
    assert (learner.role, learner.state.current_term) == ('follower', 1)


def test_learner_that_caught_up_within_an_election_timeout_is_promoted():
    """In a round, the learner gets the entries that the log has at the beginning of the round.

    The learner has caught up after a round that was shorter than an election timeout.
    """
    core = leader_with_learner()
    core.acknowledge_all('d')
    assert core.state.configuration == configuration('abcd', outgoing='abc')
    core.acknowledge_all('b', 'c', 'd')
    assert core.state.configuration == configuration('abcd')


def test_slow_round_is_followed_by_another_round():
    """The next round replicates the entries that were appended during the slow one."""
    core = leader_with_learner()
    first = core.drain(AppendEntries, 'd')
    begun = core.clock.now
    while core.clock.now < begun + ELECTION_TIMEOUT:
        core.time_out()
        core.acknowledge_all('b', 'c')
    core.propose('meanwhile')
    core.acknowledge_all('b', 'c')
    for request in first:
        core.reply(request, acknowledge(request))
    assert core.state.configuration == LEARNER[2]
    core.acknowledge_all('d')
    assert core.state.configuration == configuration('abcd', outgoing='abc')


def test_learners_of_one_attachment_are_promoted_together():
    """They join in one joint configuration, when all of them have caught up."""
    cluster = CoreCluster({'a': [1]})
    leader = cluster.elect('a')
    cluster.add('de')
    leader.attach('de')
    cluster.run(ELECTION_TIMEOUT)
    configurations = [
        entry.payload.configuration
        for entry in leader.entries
        if isinstance(entry.payload, Reconfiguration)
    ]
    assert [len(item.voters) for item in configurations] == [1, 1, 3, 3]
    assert [len(item.learners) for item in configurations] == [0, 2, 0, 0]


def test_new_leader_promotes_the_learners_of_the_old_one():
    logs = {id_: [1, 1] for id_ in 'abcd'}
    cluster = CoreCluster(logs, voters='abc', configurations=LEARNER)
    cluster.elect('b')
    cluster.run(ELECTION_TIMEOUT)
    assert {cluster.voters(id_) for id_ in 'abcd'} == {'abcd'}


@pytest.mark.parametrize('leader', ['a', 'b'])
def test_learner_that_is_silent_for_the_attach_timeout_is_dropped(leader):
    """An earlier leader added the learner. The present one drops it, whichever node that is."""
    cluster = CoreCluster({id_: [1, 1] for id_ in 'abc'}, voters='abc', configurations=LEARNER)
    cluster.elect(leader)
    cluster.run(0.8 * ATTACH_TIMEOUT)
    assert cluster[leader].state.configuration == LEARNER[2]
    cluster.run(0.4 * ATTACH_TIMEOUT)
    assert {core.state.configuration for core in cluster.cores.values()} == {configuration('abc')}
    last = cluster[leader].entries[-1].payload
    assert 'd did not answer' in last.failure


def test_attach_timeout_starts_again_under_a_new_leader():
    """The new leader does not know when the attachment began."""
    cluster = CoreCluster({id_: [1, 1] for id_ in 'abc'}, voters='abc', configurations=LEARNER)
    cluster.elect('a')
    cluster.run(0.8 * ATTACH_TIMEOUT)
    cluster.elect('b')
    cluster.run(0.8 * ATTACH_TIMEOUT)
    assert cluster['b'].state.configuration == LEARNER[2]


def test_dropped_learner_resets_itself():
    """It learns of this from a committed entry. After that, it is an empty node.

    It erases its data, so it also gets a new incarnation, which is the id of the data.
    """
    configurations = {**LEARNER, 3: configuration('abc')}
    learner = follower_core([1, 1], id_='d', configurations=LEARNER)
    entries = log_of([1, 1, 1], configurations=configurations)
    learner.ask(append_entries('d', term=1, prev=(2, 1), entries=entries[2:], commit=3))
    assert (learner.role, learner.terms, learner.resets) == ('detached', [], 1)
    assert learner.disk.hard_state.cluster_id == ''
    assert learner.disk.hard_state.incarnation != 'd1'


def test_new_node_without_entries_resets_itself_after_the_attach_timeout():
    """It knows no voter that it could ask whether it was dropped."""
    new_node = Core('d', Stored(HardState('d1')))
    new_node.ask(append_entries('d', term=1, prev=(3, 1)))
    heard_at = new_node.clock.now
    for _ in range(100):
        if new_node.role == 'follower':
            new_node.time_out()
    assert new_node.clock.now >= heard_at + ATTACH_TIMEOUT
    assert (new_node.role, new_node.deadline, new_node.requests) == ('detached', None, [])
    assert new_node.disk.hard_state == HardState(new_node.state.incarnation, node_id='d')
    assert new_node.state.incarnation != 'd1'


def test_learner_whose_configuration_was_overwritten_resets_itself():
    """The entry that added the learner was lost with its leader.

    A voter informs the learner. It resets itself, and can be attached again.
    """
    cluster = CoreCluster({'a': [1], 'b': [1], 'c': [1]})
    leader = cluster.elect('a')
    cluster.add('d')
    first_incarnation = cluster['d'].state.incarnation
    # The leader reaches only d, so the entry that adds d cannot be committed.
    cluster.cut = {(one, other) for one in 'ad' for other in 'bc'}
    cluster.cut |= {(other, one) for one, other in cluster.cut}
    leader.attach('d')
    cluster.settle()
    assert cluster['d'].state.configuration.learners == (cluster['d'].state.me,)
    cluster.heal()
    cluster.isolate('a')
    cluster.run(4 * ELECTION_TIMEOUT)
    for _ in range(2):
        leader_among(cluster, 'bc').propose('x')
        cluster.settle()
    cluster.run(2 * ATTACH_TIMEOUT)
    new_node = cluster['d']
    assert (new_node.role, new_node.resets, new_node.terms) == ('detached', 1, [])
    assert new_node.state.incarnation != first_incarnation
    leader_among(cluster, 'bc').attach('d', request='again')
    cluster.run(4 * ELECTION_TIMEOUT)
    assert cluster.voters('d') == 'abcd'


def test_learner_without_a_leader_asks_for_votes_only_after_the_attach_timeout():
    """It does not try to lead. A leader would have dropped it by then, and voters tell it so."""
    learner = follower_core([1, 1], id_='d', configurations=LEARNER)
    learner.ask(append_entries('d', term=1, prev=(2, 1)))
    heard_at = learner.clock.now
    for _ in range(100):
        if not learner.requests:
            learner.time_out()
    assert learner.clock.now >= heard_at + ATTACH_TIMEOUT
    assert {request.route.receiver for request in learner.requests} == set('abc')


def test_new_node_that_restarts_without_entries_waits_for_the_attach_timeout():
    """After that it resets itself. An election timeout would be too short."""
    core = Core(
        'd', Stored(HardState('d1', cluster_id='cluster', is_attached=True, current_term=2), [])
    )
    begun = core.clock.now
    core.clock.now = core.deadline
    core.step(DeadlineReached())
    assert (core.role, core.resets) == ('follower', 0)
    assert core.deadline == begun + ATTACH_TIMEOUT
    core.clock.now = core.deadline
    core.step(DeadlineReached())
    assert (core.role, core.resets) == ('detached', 1)


def test_new_node_with_data_is_refused():
    """Only an empty node can be attached. The error says that the node must be reset."""
    core = attaching_leader()
    core.answer_inquire('d', is_empty=False, cluster_id='another')
    reply = core.attach('d')
    assert (reply.reason, 'reset it first' in reply.detail) == ('NodeNotEmpty', True)
    assert core.state.configuration == configuration('abc')


def test_attachment_of_an_unreachable_node_fails_and_changes_nothing():
    """It fails after two election timeouts, and the error names the node."""
    core = attaching_leader()
    begun = core.clock.now
    while core.clock.now < begun + 2 * ELECTION_TIMEOUT:
        core.step(*map(RequestFailed, core.drain(Inquire)))
        core.time_out()
        core.acknowledge_all('b', 'c')
    reply = core.attach('d')
    assert (reply.reason, 'd cannot be reached' in reply.detail) == ('NodeUnreachable', True)
    assert core.terms == [1, 2]


def test_attachment_by_a_wrong_address_is_refused():
    """The node at this address has another id."""
    core = attaching_leader()
    core.reply(core.sent(Inquire, 'd'), Refused(Reason.MISROUTED, 'x'))
    assert core.attach('d').reason == 'InvalidAddress'


def test_leader_keeps_a_limited_number_of_failed_changes():
    """When a caller repeats its request, it gets the same error.

    If the error is not kept any more, the attachment is tried again.
    """
    core = settled_leader()
    requests = [f'request {number}' for number in range(joint.FAILURE_LIMIT + 5)]
    for request in requests:
        assert isinstance(core.attach('d', request=request), Accepted)
        core.answer_inquire('d', is_empty=False, cluster_id='another')
    assert len(core.leader.failed_changes) == joint.FAILURE_LIMIT
    # The errors of the first five requests are not kept any more.
    assert core.attach('d', request=requests[5]).reason == 'NodeNotEmpty'
    assert core.attach('d', request=requests[-1]).reason == 'NodeNotEmpty'
    assert isinstance(core.attach('d', request=requests[0]), Accepted)


def test_silent_learner_does_not_block_commitment():
    core = leader_with_learner()
    core.propose('x')
    core.acknowledge_all('b', 'c')
    assert core.state.commit_index == core.state.log.last_index


def test_leader_that_hears_only_from_a_learner_steps_down():
    """Thesis §6.2: only voters count for check quorum."""
    core = leader_with_learner()
    for _ in range(2 * int(ELECTION_TIMEOUT / HEARTBEAT)):
        for request in core.drain(AppendEntries, 'd'):
            core.reply(request, reject(request, hint=(0, 0)))
        core.time_out()
        if core.role != 'leader':
            return
    raise AssertionError('the leader did not step down')


def test_learner_votes_for_a_candidate_that_counts_it_as_a_voter():
    """It may lack the entry that promoted it (§6)."""
    learner = follower_core([1, 1], id_='d', configurations=LEARNER)
    # `position` is that of the entry that promoted d: its term and its index.
    request = request_vote('d', sender='a', term=5, last=(3, 1), position=(1, 3))
    assert learner.ask(request).granted


def test_dropped_learner_that_is_attached_again_at_once_becomes_a_voter():
    """It has not learned that it was dropped."""
    cluster = cluster_with_unreachable_learner(SHORT_TIMEOUT)
    leader = cluster['a']
    cluster.run(1.5 * ELECTION_TIMEOUT + 2 * HEARTBEAT)
    assert leader.state.configuration.learners == ()
    cluster.heal()
    leader.attach('d', request='again')
    cluster.run(6 * ELECTION_TIMEOUT)
    assert cluster.voters('a') == 'ad'
    leader.propose('x')
    cluster.run(6 * ELECTION_TIMEOUT)
    assert cluster['d'].entries == leader.entries
    assert (cluster.roles(), leader.state.current_term) == ({'a': 'leader', 'd': 'follower'}, 2)


def test_learner_that_lost_its_data_is_replaced_and_not_promoted():
    """As a voter, its old incarnation could never answer, and would block the cluster."""
    cluster = cluster_with_unreachable_learner(SHORT_TIMEOUT)
    leader = cluster['a']
    cluster.run(1.5 * ELECTION_TIMEOUT + 2 * HEARTBEAT)
    cluster.heal()
    leader.attach('d', request='again')
    request = leader.sent(Inquire, 'd')
    reply = cluster['d'].ask(request)
    cluster.restart('d', is_disk_lost=True)
    leader.reply(request, reply)
    lost_incarnation = reply.route.sender_incarnation
    assert [item.incarnation for item in leader.state.configuration.learners] == [lost_incarnation]
    cluster.run(8 * ELECTION_TIMEOUT)
    voters = [item.incarnation for item in leader.state.configuration.voters]
    assert voters == ['a1', cluster['d'].state.incarnation]
    leader.propose('x')
    cluster.settle()
    assert leader.state.commit_index == leader.state.log.last_index


def run_with_slow_learner(core: Core, seconds: float) -> None:
    """Let time pass. b and c have all entries. d replies, but always lacks some."""
    end = core.clock.now + seconds
    while core.clock.now < end:
        core.time_out()
        for request in core.drain(AppendEntries, 'd'):
            core.reply(request, reject(request, hint=(0, 0)))
        core.propose('more')
        core.acknowledge_all('b', 'c')


def test_slow_learner_is_not_dropped_while_it_answers():
    """It may need a long time for a large state. Other changes are possible in the meantime."""
    core = leader_with_learner()
    run_with_slow_learner(core, 5 * ATTACH_TIMEOUT)
    assert core.state.configuration == configuration('abc', learners='d')
    core.detach('c')
    core.acknowledge_all('b')
    assert core.state.configuration == configuration('ab', learners='d')


def test_learner_is_dropped_at_the_timeout_of_the_request():
    """The error recommends a longer timeout."""
    core = attaching_leader()
    core.drain()
    # This attachment fails without a reply. The next one has a timeout.
    core.send_heartbeats(2 * ELECTION_TIMEOUT, 'b', 'c')
    request = ChangeMembership(
        core.to_itself(), request='timed', attach=[address('d')], timeout=3.0
    )
    assert isinstance(core.ask(request), Accepted)
    core.answer_inquire('d')
    core.acknowledge_all('b', 'c')
    run_with_slow_learner(core, 2.5)
    assert core.state.configuration.learners
    assert isinstance(core.ask(request), Accepted), 'asking again starts the 3 s again'
    run_with_slow_learner(core, 2.5)
    assert core.state.configuration.learners
    run_with_slow_learner(core, 1.0)
    assert core.state.configuration == configuration('abc')
    assert 'longer timeout' in core.state.latest_configuration.change.failure


def test_retry_does_not_move_a_deadline_that_has_passed():
    """Both happen once a heartbeat, so a retry can precede every check of the deadline."""
    core = leader_with_learner()
    name = core.state.latest_configuration.change.request
    retry = ChangeMembership(core.to_itself(), request=name, attach=[address('d')], timeout=0.001)
    core.ask(retry)
    core.clock.now += 0.01
    core.ask(retry)
    assert core.state.configuration == configuration('abc')


def leader_with_silent_learner() -> Core:
    """Return core a, the leader of b and c, with two learners.

    d has caught up, and is silent now. e has just begun to reply.
    """
    core = settled_leader()
    core.attach('de')
    core.answer_inquire('d')
    core.answer_inquire('e')
    core.acknowledge_all('b', 'c', 'd')
    core.send_heartbeats(2 * ELECTION_TIMEOUT, 'b', 'c')
    core.send_heartbeats(0, 'b', 'c', 'e')
    return core


def test_learner_that_caught_up_and_is_silent_is_not_promoted():
    """The other learner is promoted without it."""
    core = leader_with_silent_learner()
    core.send_heartbeats(ELECTION_TIMEOUT, 'b', 'c', 'e')
    assert core.state.configuration == configuration('abce', learners='d')
    core.send_heartbeats(ELECTION_TIMEOUT, 'b', 'c', 'd', 'e')
    assert sorted(item.id for item in core.state.configuration.voters) == list('abcde')


def test_only_the_silent_one_of_two_learners_is_dropped():
    """The error names it."""
    core = leader_with_silent_learner()
    core.send_heartbeats(ATTACH_TIMEOUT, 'b', 'c', 'e')
    assert core.state.configuration == configuration('abce')
    assert core.state.latest_configuration.change.failure.startswith('d did not')
