"""Figure 2, rules for servers: leaders.

`leader_core([1, 1, 2])` is node a, whose log had three entries with these terms when it was
elected. Then it appended a no-op. The keys of `peers` are the ids of the followers' data, as in
'b1'.
"""

import pytest

from consensual.raft.core.events import RequestFailed
from consensual.raft.core.log import NoOp
from consensual.raft.core.messages import Accepted, AppendEntries, Propose, Reason, Refused
from consensual.raft.errors import InvariantViolated
from tests.support.core import follower_core, leader_core, settled_leader
from tests.support.core_values import (
    HEARTBEAT,
    acknowledge,
    append_entries,
    command,
    log_of,
    reject,
    route,
)


def test_new_leader_sends_append_entries_to_all_others_at_once():
    """This prevents new elections (§5.2)."""
    core = leader_core([1, 1, 2])
    requests = core.drain(AppendEntries)
    assert [request.route for request in requests] == [route('a', 'b'), route('a', 'c')]
    assert {(item.term, item.prev_log_index, item.prev_log_term) for item in requests} == {
        (3, 3, 2)
    }


def test_new_leader_appends_a_no_op_of_its_term():
    """When it is committed, the leader knows which entries are committed (§8)."""
    core = leader_core([1, 1, 2])
    assert core.entries[:3] == log_of([1, 1, 2])
    assert [(entry.term, entry.payload) for entry in core.entries[3:]] == [(3, NoOp())]


def test_next_index_and_match_index_are_initialised_after_the_election():
    """next_index is the leader's last index + 1, here 4, and match_index is 0."""
    core = leader_core([1, 1, 2])
    for progress in core.leader.peers.values():
        assert progress.match_index == 0
    assert {request.prev_log_index for request in core.drain(AppendEntries)} == {3}


def test_idle_leader_sends_heartbeats():
    """Heartbeats are AppendEntries without entries (§5.2)."""
    core = settled_leader()
    for _ in range(3):
        before = core.clock.now
        core.time_out()
        assert core.clock.now - before == pytest.approx(HEARTBEAT)
        heartbeats = core.drain(AppendEntries)
        assert [(heartbeat.route.receiver, heartbeat.entries) for heartbeat in heartbeats] == [
            ('b', []),
            ('c', []),
        ]
        for heartbeat in heartbeats:
            core.reply(heartbeat, acknowledge(heartbeat))


def test_leader_appends_a_command_and_replicates_it():
    core = settled_leader()
    assert core.propose('x') == Accepted(core.to_itself())
    assert core.entries[-1].payload == command('x')
    assert [request.entries for request in core.drain(AppendEntries)] == [core.entries[2:]] * 2


def test_command_is_applied_only_when_it_is_committed():
    """The client gets the result after that. A slow follower does not delay it (§2, §5.3)."""
    core = settled_leader()
    core.propose('x')
    assert [index for index, _ in core.applied] == [1, 2]
    core.acknowledge_all('b')
    assert [index for index, _ in core.applied] == [1, 2, 3]


@pytest.mark.parametrize('terms', [[1], [1, 1]])
def test_follower_refuses_commands_and_names_the_leader(terms):
    """§5.1: a client that contacts a follower is redirected to the leader."""
    core = follower_core(terms)
    core.ask(append_entries(term=1, prev=(1, 1)))
    reply = core.ask(Propose(route('c', 'a'), [command('x')]))
    assert reply == Refused(Reason.NOT_LEADER, 'b')
    assert core.terms == terms


def test_success_advances_next_index_and_match_index():
    """If successful: update nextIndex and matchIndex for the follower (§5.3)."""
    core = leader_core([1, 1])
    request = core.sent(AppendEntries, 'b')
    core.reply(request, acknowledge(request))
    progress = core.leader.peers['b1']
    assert (progress.match_index, progress.next_index) == (3, 4)


def test_rejection_decreases_next_index_and_is_retried():
    """If AppendEntries fails because of log inconsistency: decrement nextIndex and retry (§5.3)."""
    core = leader_core([1, 1, 1, 1])
    request = core.sent(AppendEntries, 'b')
    core.reply(request, reject(request, hint=(2, 1)))
    again = core.sent(AppendEntries, 'b')
    assert (again.prev_log_index, again.prev_log_term, len(again.entries)) == (2, 1, 3)


def test_failed_append_entries_is_retried_until_it_succeeds():
    """The leader retries until every follower has stored all entries (§5.3)."""
    core = leader_core([1])
    core.acknowledge_all('c')
    for _ in range(20):
        request = core.sent(AppendEntries, 'b')
        assert request.prev_log_index == 1
        core.step(RequestFailed(request))
        core.time_out()
        core.acknowledge_all('c')
    core.acknowledge_all('b')
    core.time_out()
    core.acknowledge_all('b', 'c')
    assert core.leader.peers['b1'].match_index == 2


def test_entry_on_a_majority_is_committed():
    """It has the leader's own term, and commits all earlier entries, too (§5.3)."""
    core = leader_core([1, 1], voters='abcde')
    core.acknowledge_all('b')
    assert core.state.commit_index == 0
    core.acknowledge_all('c')
    assert core.state.commit_index == 3
    assert [index for index, _ in core.applied] == [1, 2, 3]


def test_append_entries_contain_the_commit_index():
    """Heartbeats contain it, too (§5.3)."""
    core = settled_leader()
    core.time_out()
    assert [request.leader_commit for request in core.drain(AppendEntries)] == [2, 2]


def test_leader_never_overwrites_its_own_log():
    """Leader append-only (§5.3): a term has only one leader, so this message stops the node."""
    core = leader_core([1, 1])
    before = core.entries
    request = append_entries(term=2, prev=(1, 1), entries=log_of([1, 2])[1:])
    with pytest.raises(InvariantViolated):
        core.ask(request)
    assert core.entries == before
