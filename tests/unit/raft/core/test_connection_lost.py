"""After the connection to the leader broke, a follower soon starts a pre-vote (docs/design.md §4).

The leader is node b, unless a test says otherwise: `append_entries` is a message from b. `prev` and
`last` are the index and the term of an entry.
"""

from consensual.raft.core.events import ConnectionLost
from consensual.raft.core.messages import Reason, Refused
from tests.support.core import Core, follower_core, leader_core
from tests.support.core_values import (
    ELECTION_TIMEOUT,
    HEARTBEAT,
    append_entries,
    configuration,
    request_pre_vote,
)


def test_follower_starts_pre_vote_within_a_heartbeat_after_connection_loss():
    """The delay is random, so that the followers do not all campaign at the same time."""
    delays = []
    for id_ in 'acd':
        core = follower_core([1], id_=id_, voters='abcd')
        core.ask(append_entries(id_, term=1, prev=(1, 1)))
        core.step(ConnectionLost('b'))
        delays.append(core.deadline - core.clock.now)
        core.time_out()
        assert core.role == 'pre_candidate'
    assert all(0 <= delay < HEARTBEAT for delay in delays)
    assert len(set(delays)) == 3


def test_follower_grants_pre_votes_after_connection_loss_until_leader_is_heard():
    """Thesis §4.2.3: a follower refuses pre-votes only while it hears from a live leader."""
    core = follower_core([1])
    core.ask(append_entries(term=1, prev=(1, 1)))
    core.step(ConnectionLost('b'))
    assert core.ask(request_pre_vote(sender='c', term=2, last=(1, 1))).granted
    core.ask(append_entries(term=1, prev=(1, 1), number=2))
    assert core.ask(request_pre_vote(sender='c', term=2, last=(1, 1))) == Refused(
        Reason.LEADER_ALIVE
    )
    assert core.deadline >= core.clock.now + ELECTION_TIMEOUT


def test_lost_connection_to_another_follower_changes_nothing():
    core = follower_core([1])
    core.ask(append_entries(term=1, prev=(1, 1)))
    before = core.deadline
    core.step(ConnectionLost('c'), ConnectionLost('unknown'))
    assert core.deadline == before
    assert core.ask(request_pre_vote(sender='c', term=2, last=(1, 1))) == Refused(
        Reason.LEADER_ALIVE
    )


def test_lost_connection_changes_nothing_for_leaders_and_detached_nodes():
    """A leader steps down only if too few voters reply. A detached node is not in a cluster."""
    leader = leader_core([1])
    leader.step(ConnectionLost('b'), ConnectionLost('c'))
    assert leader.role == 'leader'
    alone = Core('a')
    alone.step(ConnectionLost('b'))
    assert (alone.role, alone.deadline) == ('detached', None)


def test_learner_keeps_its_deadline_when_the_connection_to_the_leader_is_lost():
    """A learner, here node a, has no vote yet. It waits for this leader or for the next one."""
    core = follower_core([1, 1], voters='bc', configurations={2: configuration('bc', learners='a')})
    core.ask(append_entries(term=1, prev=(2, 1)))
    before = core.deadline
    core.step(ConnectionLost('b'))
    assert core.deadline == before


def test_repeated_connection_losses_never_postpone_the_pre_vote():
    core = follower_core([1])
    core.ask(append_entries(term=1, prev=(1, 1)))
    for _ in range(10):
        before = core.deadline
        core.step(ConnectionLost('b'))
        assert core.deadline <= before
