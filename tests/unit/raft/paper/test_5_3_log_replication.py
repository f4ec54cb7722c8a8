"""§5.3 and Figure 7: a leader makes all logs equal to its own.

A log is written as the terms of its entries.
"""

import pytest

from consensual.raft.core.messages import AppendEntries
from tests.support.core_cluster import CoreCluster
from tests.support.core_values import ELECTION_TIMEOUT, log_of

LEADER = [1, 1, 1, 4, 4, 5, 5, 6, 6, 6]
FOLLOWERS = {
    'a': [1, 1, 1, 4, 4, 5, 5, 6, 6],
    'b': [1, 1, 1, 4],
    'c': [1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 6],
    'd': [1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 7, 7],
    'e': [1, 1, 1, 4, 4, 4, 4],
    'f': [1, 1, 1, 2, 2, 2, 3, 3, 3, 3, 3],
}


def figure_7() -> CoreCluster:
    """Return the leader l and the followers of Figure 7, before the election in term 8."""
    logs = {'l': LEADER, **FOLLOWERS}
    return CoreCluster(logs, voters='labcdef', terms=dict.fromkeys(logs, 7))


def test_leader_of_figure_7_makes_all_logs_equal_to_its_own():
    """In all six cases, missing entries are added and extraneous ones are removed (Figure 7)."""
    cluster = figure_7()
    leader = cluster.elect('l')
    assert leader.state.current_term == 8
    assert leader.entries[:10] == log_of(LEADER, voters='labcdef')
    assert leader.terms == [*LEADER, 8]
    for id_ in 'abcdef':
        assert cluster[id_].entries == leader.entries
        assert list(cluster[id_].disk.entries) == leader.entries


@pytest.mark.parametrize(
    ('id_', 'most'), [('a', 2), ('b', 2), ('c', 1), ('d', 1), ('e', 2), ('f', 2)]
)
def test_last_common_entry_in_figure_7_is_found_in_few_messages(id_, most):
    """After a rejection, the leader skips all conflicting entries of a term in one step (§5.3).

    most: how many AppendEntries the follower may get.
    """
    cluster = figure_7()
    cluster.elect('l')
    sent = cluster.all_sent(AppendEntries, id_)
    assert len(sent) <= most
    assert cluster[id_].terms == [*LEADER, 8]


def test_leader_of_figure_7_commits_without_two_of_its_followers():
    """A majority has the new leader's entry, which commits all earlier entries, too (§5.3)."""
    cluster = figure_7()
    cluster.isolate('df')
    leader = cluster.elect('l')
    assert leader.state.commit_index == 11
    assert [index for index, _ in leader.applied] == list(range(1, 12))
    assert cluster['f'].terms == FOLLOWERS['f']


def test_all_logs_are_equal_after_new_commands_are_replicated():
    """Log matching: logs with the same last entry are equal up to that entry (§5.3)."""
    cluster = figure_7()
    leader = cluster.elect('l')
    leader.propose('x', 'y')
    cluster.settle()
    logs = [core.entries for core in cluster.cores.values()]
    assert all(log == logs[0] for log in logs)


def test_follower_that_was_unreachable_catches_up():
    """The leader sends it the entries that it missed (§5.3)."""
    cluster = CoreCluster({'a': [1], 'b': [1], 'c': [1]})
    leader = cluster.elect('a')
    cluster.isolate('c')
    for number in range(5):
        leader.propose(f'{number}')
        cluster.settle()
    cluster.run(2 * ELECTION_TIMEOUT)
    assert len(cluster['c'].terms) == 2
    cluster.heal()
    cluster.run(3 * ELECTION_TIMEOUT)
    assert cluster['c'].entries == leader.entries
    assert cluster['c'].applied == leader.applied


def test_uncommitted_entries_of_an_old_leader_are_overwritten():
    """The log of the new leader replaces them (§5.3)."""
    cluster = CoreCluster({'a': [1], 'b': [1], 'c': [1]})
    old = cluster.elect('a')
    cluster.isolate('a')
    old.propose('lost')
    cluster.settle()
    new = cluster.elect('b')
    new.propose('kept')
    cluster.settle()
    cluster.heal()
    cluster.run(3 * ELECTION_TIMEOUT)
    assert old.entries == new.entries
    assert {core.state.commit_index for core in cluster.cores.values()} == {4}
    assert old.applied == new.applied
