"""A dropped learner can join again, even if all voters that it knows have left (design §4).

The learner is d. Its log names a as the only voter, and the present leader is x.
"""

from collections import defaultdict

import pytest
from msgspec.structs import replace

from consensual.raft.core.configuration import Address
from consensual.raft.core.events import DeadlineReached
from consensual.raft.core.membership import peer_urls
from consensual.raft.core.messages import ChangeMembership, Inquire, RequestPreVote, Route
from tests.support.core import Core, follower_core, settled_leader
from tests.support.core_cluster import CoreCluster
from tests.support.core_snapshots import TEN, SnapshotCore, snapshot_of, stored_with
from tests.support.core_values import (
    ATTACH_TIMEOUT,
    CLUSTER,
    ELECTION_TIMEOUT,
    HEARTBEAT,
    SETTINGS,
    address,
    append_entries,
    configuration,
    stored,
)

RETRY = Inquire(Route(CLUSTER, 'x', 'x1', 'd', ''), 'retry', ['d1'], leader_url='memory://x')
"""The request of a leader that has added d before."""

NAMED = {2: configuration('a', learners='d')}


def learner(**options) -> Core:
    return follower_core([1, 1], id_='d', voters='a', **options)


def keeps_its_log(core: Core, request: Inquire = RETRY) -> bool:
    before = core.state.hard_state, core.state.log.last_index
    is_empty = core.ask(request).is_empty
    return not is_empty and (core.state.hard_state, core.state.log.last_index) == before


def asked_by(core: Core) -> list[str]:
    core.time_out()
    return sorted({request.route.receiver for request in core.drain(RequestPreVote)})


def test_learner_whose_log_never_names_it_erases_the_log_for_a_retry():
    core = learner()
    reply = core.ask(RETRY)
    assert reply.is_empty
    assert reply.route.sender_incarnation == core.disk.hard_state.incarnation != 'd1'
    assert core.disk.entries == []


def test_retry_of_an_earlier_release_erases_the_log_too():
    assert learner().ask(replace(RETRY, leader_url='')).is_empty


def test_learner_that_its_log_names_keeps_the_log():
    """It may be a voter by now, and the request may be late."""
    assert keeps_its_log(learner(configurations=NAMED))


def test_node_that_only_an_earlier_configuration_names_keeps_its_log():
    """The removal is not committed, so the node may still be needed for a majority."""
    core = follower_core([1, 1], id_='d', voters='ad', configurations={2: configuration('a')})
    assert keeps_its_log(core)


def test_learner_that_hears_a_leader_keeps_its_log():
    core = learner()
    core.ask(append_entries('d', term=1, prev=(2, 1), sender='x'))
    assert keeps_its_log(core)
    core.clock.now += ELECTION_TIMEOUT
    assert core.ask(RETRY).is_empty


def test_node_whose_snapshot_may_hide_its_entry_stays_as_it_is():
    assert keeps_its_log(SnapshotCore('d', stored_with('d', snapshot_of(TEN, index=8))))


def test_leader_of_another_cluster_does_not_erase_a_learner():
    core = learner()
    assert keeps_its_log(core, replace(RETRY, route=replace(RETRY.route, cluster_id='other')))
    assert asked_by(core) == ['a']


def test_late_copy_of_the_first_request_does_not_erase_a_learner():
    assert keeps_its_log(learner(), replace(RETRY, previous_incarnations=[]))


def test_replica_stays_as_it_is():
    assert keeps_its_log(learner(settings=replace(SETTINGS, is_replica=True)))


def test_detached_node_keeps_its_log():
    """It may have got a new incarnation with the copy of a voter's file."""
    disk = stored('d', [1, 1], voters='a')
    disk = replace(disk, hard_state=replace(disk.hard_state, is_attached=False))
    assert keeps_its_log(Core('d', disk))


@pytest.mark.parametrize('is_replica', [False, True])
def test_learner_asks_its_peers_even_if_its_log_has_them_as_learners(is_replica):
    peers = address('a'), Address('b', 'memory://stale'), address('c'), address('d')
    core = learner(
        settings=replace(SETTINGS, peers=peers, is_replica=is_replica),
        configurations={2: configuration('a', learners='b')},
    )
    assert asked_by(core) == ['a', 'b', 'c']
    assert peer_urls(core.state) == {id_: f'memory://{id_}' for id_ in 'abc'}


def test_replica_asks_one_other_replica_in_each_round_in_rotation():
    """Asking all would flood the cluster. The peer c is not in the log, so it is always asked."""
    core = learner(
        settings=replace(SETTINGS, peers=tuple(map(address, 'abcdef'))),
        configurations={2: configuration('a', replicas='bdef')},
    )
    asked = defaultdict(str)
    for _ in range(4):
        core.time_out()
        for request in core.drain(RequestPreVote):
            asked[request.round] += request.route.receiver
    assert [asked[number] for number in (1, 2, 3, 4)] == ['ace', 'acf', 'acb', 'ace']


def test_voter_asks_the_leader_that_tries_to_add_it_but_not_its_peers():
    """Its join may have been interrupted in C_old,new."""
    settings = replace(SETTINGS, peers=tuple(map(address, 'acd')))
    core = follower_core([1], id_='d', voters='ad', settings=settings)
    assert keeps_its_log(core)
    assert asked_by(core) == ['a', 'x']


def test_learner_that_keeps_its_log_asks_the_leader_that_tries_to_add_it():
    history = {
        **NAMED,
        3: configuration('a'),
        4: configuration('x', outgoing='a'),
        5: configuration('x'),
    }
    cluster = CoreCluster({'d': [1, 1], 'x': [1] * 5}, voters='a', configurations=history)
    leader = cluster.elect('x')
    cluster.run(2 * ATTACH_TIMEOUT)
    leader.attach('d', 'first retry')
    cluster.settle()
    assert cluster['d'].state.log.last_index == 2
    assert peer_urls(cluster['d'].state)['x'] == 'memory://x'
    cluster.run(2 * ELECTION_TIMEOUT)
    assert cluster['d'].state.log.last_index == 0
    leader.attach('d', 'second retry')
    cluster.run(2 * ELECTION_TIMEOUT)
    assert cluster.voters('d') == 'xd'


def test_learner_that_is_cut_off_is_not_told_to_use_a_longer_timeout():
    core = settled_leader()
    core.ask(ChangeMembership(core.to_itself(), 'timed', attach=[address('d')], timeout=3.0))
    core.answer_inquire('d')
    core.send_heartbeats(3.5, 'b', 'c')
    assert core.state.configuration == configuration('abc')
    failure = core.state.latest_configuration.change.failure
    assert 'stopped replying' in failure
    assert 'longer timeout' not in failure
    assert f'wait {ATTACH_TIMEOUT:g} s, then attach it again' in failure


def test_retry_of_an_earlier_release_does_not_replace_the_url_of_a_peer():
    """That request has no URL, and the learner must reach x to learn that it was dropped."""
    settings = replace(SETTINGS, peers=(address('d'), address('x')))
    core = learner(configurations=NAMED, settings=settings)
    core.ask(replace(RETRY, leader_url=''))
    assert peer_urls(core.state)['x'] == 'memory://x'


def test_learner_waits_for_a_leader_from_the_last_message_that_it_got():
    """Its first entries are slow to arrive. A short silence must not make it give up the join."""
    core = follower_core([], term=1)
    core.clock.now += ATTACH_TIMEOUT - HEARTBEAT
    core.ask(append_entries(term=1, prev=(0, 0)))
    core.clock.now = core.deadline
    core.step(DeadlineReached())
    assert (core.role, core.resets) == ('follower', 0)
