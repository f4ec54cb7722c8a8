"""A node becomes a replica or a voter, one change at a time (docs/design.md §4).

The voters are a, b and c, and the replicas are r and s, unless a test says otherwise.
"""

from typing import Any

import pytest
from msgspec.structs import replace

from consensual._protocol_versions import REPLICAS
from consensual.raft.core.log import Entry, Founding, Reconfiguration
from consensual.raft.core.membership import PROMOTION_PATIENCE
from consensual.raft.core.messages import (
    Accepted,
    AppendEntries,
    ChangeMembership,
    Reason,
    Refused,
    Reply,
    RequestPreVote,
    TimeoutNow,
    WriteInProgress,
)
from consensual.raft.core.versions import RELEASE, Program
from tests.support.core import Core, follower_core
from tests.support.core_values import (
    ELECTION_TIMEOUT,
    HEARTBEAT,
    SETTINGS,
    acknowledge,
    address,
    configuration,
    route,
    stored,
)

DEMOTION = {
    2: configuration('bc', replicas='a', outgoing='abc'),
    3: configuration('bc', replicas='a'),
}
"""C_old,new and C_new, by which node a becomes a replica."""


def leader_with(replicas: str = '', version: int = RELEASE, **fields: Any) -> Core:
    """Return core a as the leader, after b and the replicas have acknowledged its log.

    version: the active protocol version.
    fields: of its `Reconfiguration`.
    """
    change = Reconfiguration(
        configuration('abc', replicas=replicas), program=Program(version), **fields
    )
    disk = replace(stored('a'), entries=[Entry(1, 0.0, change)])
    core = Core('a', disk, settings=replace(SETTINGS, program=Program())).win('b')
    core.acknowledge_all('b', *replicas)
    return core


def request_change(core: Core, **fields: Any) -> Reply | None:
    """Request a change with these fields of `ChangeMembership`. A second call is a retry."""
    return core.ask(ChangeMembership(core.to_itself(), 'change', **fields))


def leave(core: Core, replica: str) -> Reply | None:
    """Tell the leader that the replica is shutting down."""
    return core.ask(ChangeMembership(route(replica, 'a'), 'leave', is_leaving=True))


# Promotion.


def test_promotion_leaves_the_other_replicas_as_they_are():
    core = leader_with('rs')
    request_change(core, promote=['r'])
    core.acknowledge_all(*'bcrs')
    assert core.state.configuration == configuration('abcr', replicas='s')


def test_promotion_waits_until_the_replica_has_a_newer_entry():
    """The replica may have crashed a moment ago, and would count towards every majority."""
    core = leader_with('r')
    request_change(core, promote=['r'])
    core.acknowledge_all('b', 'c')
    assert core.state.configuration == configuration('abc', replicas='r')
    core.acknowledge_all(*'bcr')
    assert core.state.configuration == configuration('abcr')


def test_promotion_may_name_the_leader():
    core = leader_with('r')
    request_change(core, promote=['a', 'r'])
    core.acknowledge_all(*'bcr')
    assert core.state.configuration == configuration('abcr')


def test_promotion_fails_if_its_replica_leaves():
    core = leader_with('r')
    request_change(core, promote=['r'])
    leave(core, 'r')
    core.acknowledge_all('b', 'c')
    assert request_change(core, promote=['r']).reason == 'NodeUnreachable'


def test_promotion_fails_if_its_replica_is_silent():
    core = leader_with('r')
    request_change(core, promote=['r'])
    core.send_heartbeats(2 * ELECTION_TIMEOUT, 'b', 'c')
    assert request_change(core, promote=['r']).reason == 'NodeUnreachable'


@pytest.mark.parametrize('timeout', [0, ELECTION_TIMEOUT])
def test_promotion_of_a_replica_that_stays_behind_ends_with_or_without_a_timeout(timeout):
    """The disk of r hangs. Its promotion must neither outlive the call nor block other changes."""
    core = leader_with('r')
    request_change(core, promote=['r'], timeout=timeout)
    end = core.clock.now + (timeout or PROMOTION_PATIENCE * ELECTION_TIMEOUT)
    while core.clock.now <= end:
        core.send_heartbeats(HEARTBEAT, 'b', 'c')
        for request in core.drain(AppendEntries, 'r'):
            core.reply(request, WriteInProgress(request.route.reply_route(), number=request.number))
    assert request_change(core, promote=['r']).reason == 'NodeUnreachable'
    assert isinstance(core.detach('c'), Accepted)


def test_promoted_replica_campaigns_again_after_a_failed_election():
    """It was started as a replica, but the log determines its role."""
    core = follower_core([1], settings=replace(SETTINGS, is_replica=True)).become_candidate()
    core.time_out()
    assert [request.route.receiver for request in core.drain(RequestPreVote)] == ['b', 'c']


# Demotion.


def test_voter_can_be_demoted_only_once_the_protocol_version_has_replicas():
    """A member with an earlier release could not read that configuration."""
    assert request_change(leader_with(version=REPLICAS - 1), demote=['c']).reason == 'NotInUse'
    assert isinstance(request_change(leader_with(version=REPLICAS), demote=['c']), Accepted)


@pytest.mark.parametrize(
    'change', [{'demote': ['c']}, {'replicas': [address('r')]}], ids=['demote', 'attach']
)
def test_no_node_becomes_a_replica_while_the_cluster_is_forming(change):
    core = leader_with(founding=Founding(tuple(map(address, 'abc')), is_founded=True))
    assert request_change(core, **change) == Refused(Reason.BUSY)


def test_demoted_leader_resigns_and_stays_a_member_if_its_successor_does_not_reply():
    core = leader_with()
    request_change(core, demote=['a'])
    core.acknowledge_all('b', 'c')
    core.send_heartbeats(ELECTION_TIMEOUT, 'b', 'c')
    assert (core.role, core.disk.hard_state.incarnation) == ('follower', 'a1')


def test_voter_may_campaign_until_its_demotion_is_committed():
    """It may have the only log with C_new (thesis §4.2.2)."""
    core = follower_core([1, 1, 1], configurations=DEMOTION, commit_index=2)
    core.time_out()
    assert core.role == 'pre_candidate'


def test_demoted_voter_does_not_campaign_after_a_late_timeout_now():
    """It would depose the leader, and might be elected (thesis §3.10)."""
    core = follower_core([1, 1, 1], configurations=DEMOTION, commit_index=3)
    core.ask(TimeoutNow(route('b', 'a'), term=1))
    assert (core.role, core.state.current_term, core.requests) == ('follower', 1, [])


def test_demoted_voter_without_a_leader_also_asks_its_peers():
    """All voters in its log may have left. Then only d can tell it that it has to join again."""
    settings = replace(SETTINGS, peers=(address('a'), address('d')))
    core = follower_core([1, 1, 1], configurations=DEMOTION, commit_index=3, settings=settings)
    core.time_out()
    assert {request.route.receiver for request in core.drain(RequestPreVote)} == {*'bcd'}


# Replicas that come and go between other changes.


def test_change_of_replicas_does_not_make_the_leader_refuse_another_change():
    core = leader_with('r')
    leave(core, 'r')
    assert isinstance(core.detach('c'), Accepted)
    core.acknowledge_all('b', 'c')
    assert core.state.configuration == configuration('ab')


def test_change_of_replicas_waits_until_a_new_learner_is_committed():
    """Both changes become possible in the step that commits the departure of r."""
    core = leader_with('rs')
    core.attach('d')
    leave(core, 'r')
    leave(core, 's')
    core.answer_inquire('d', program=Program())
    for request in core.drain(AppendEntries, 'b'):
        core.reply(request, acknowledge(request))
    assert core.state.configuration == configuration('abc', replicas='s', learners='d')


def test_late_request_to_leave_is_ignored_if_its_sender_is_a_voter():
    """Node c sent it as a replica, and was then promoted. Its demotion must not drop it."""
    core = leader_with()
    request_change(core, demote=['c'])
    for request in core.drain(AppendEntries, 'b'):
        core.reply(request, acknowledge(request))
    leave(core, 'c')
    core.acknowledge_all('b', 'c')
    assert core.state.configuration == configuration('ab', replicas='c')


def test_replica_that_has_left_may_repeat_its_request():
    core = leader_with('r')
    leave(core, 'r')
    core.acknowledge_all(*'bcr')
    assert isinstance(leave(core, 'r'), Accepted)


def test_detached_node_may_rejoin_automatically_once_it_was_attached_as_a_replica():
    core = leader_with(detached=('r',))
    request_change(core, replicas=[address('r')])
    core.answer_inquire('r', program=Program())
    core.acknowledge_all(*'bcr')
    leave(core, 'r')
    core.acknowledge_all(*'bcr')
    restarted = replace(route('r', 'a'), sender_incarnation='r2')
    assert isinstance(
        core.ask(ChangeMembership(restarted, 'join', replicas=[address('r')])), Accepted
    )
