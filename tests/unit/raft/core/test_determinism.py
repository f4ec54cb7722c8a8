"""The same inputs produce the same outputs (docs/design.md §3)."""

import pytest

from consensual.raft.core.events import RequestReceived
from consensual.raft.core.messages import Inquire, Propose
from tests.support.core import leader_core, settled_leader
from tests.support.core_cluster import CoreCluster
from tests.support.core_values import ELECTION_TIMEOUT, HEARTBEAT, command

NEW_NODES = 'defghijklmnopqrst'
"""One-letter names. A set of so many would hardly be in this order by chance."""


def run_cluster() -> list[str]:
    """Run a cluster; return its messages and the final state of its nodes as text."""
    cluster = CoreCluster({'a': [1], 'b': [1, 1], 'c': [1]})  # the terms of the entries in each log
    cluster.run(4 * ELECTION_TIMEOUT)
    leader = cluster.leader
    cluster.add('d')
    leader.attach('d')
    cluster.run(2 * ELECTION_TIMEOUT)
    cluster.isolate(leader.id)
    cluster.run(8 * ELECTION_TIMEOUT)
    return [*map(repr, cluster.trace), *map(repr, cluster.cores.values())]


def test_same_events_produce_the_same_effects():
    """Both runs use the same random seeds."""
    assert run_cluster() == run_cluster()


def test_new_nodes_are_contacted_in_the_order_of_the_request():
    """If the leader kept them in a set, the order would differ between processes."""
    core = leader_core([1], voters='a')
    core.attach(NEW_NODES)
    asked = [request.route.receiver for request in core.drain(Inquire)]
    assert asked == list(NEW_NODES)


def test_messages_carry_the_time_at_which_the_effects_are_taken():
    """Followers set their clocks by that time, which may be later than that of the last event."""
    core = settled_leader()
    proposal = Propose(core.to_itself(), [command('x')])
    core.raft.step(RequestReceived(1, proposal), core.clock.now)
    request = core.raft.take_effects(core.clock.now + HEARTBEAT).requests[0]
    assert request.leader_time - request.entries[0].time == pytest.approx(HEARTBEAT)
