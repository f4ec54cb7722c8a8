"""§5.4: which candidates can be elected, and which entries are committed.

A log is written as the terms of its entries.
"""

from consensual.raft.core.messages import AppendEntries, RequestPreVote, RequestVote
from consensual.raft.core.state import Settings
from tests.support.core import leader_core
from tests.support.core_cluster import CoreCluster
from tests.support.core_values import (
    ATTACH_TIMEOUT,
    ELECTION_TIMEOUT,
    HEARTBEAT,
    SETTINGS,
    acknowledge,
    reject,
)

ONE_BY_ONE = Settings(HEARTBEAT, ELECTION_TIMEOUT, ATTACH_TIMEOUT, message_limit=1)
"""One entry per message: a message has at least one, even if that exceeds the limit in bytes."""


def figure_8(settings: Settings = SETTINGS) -> CoreCluster:
    """Return Figure 8 before S1 is elected in term 4. S5 was the leader of term 3.

    The servers S1 to S5 are the nodes a to e.
    """
    logs = {'a': [1, 2], 'b': [1, 2], 'c': [1], 'd': [1], 'e': [1, 3]}
    return CoreCluster(logs, terms=dict.fromkeys(logs, 3), settings=settings)


def test_candidate_without_all_committed_entries_is_not_elected():
    """A majority has every committed entry, and refuses candidates that lack one (§5.4.1)."""
    cluster = CoreCluster({'a': [1, 2, 2], 'b': [1, 2, 2], 'c': [1]}, terms={'c': 2})
    cluster.clock.now += 2 * ELECTION_TIMEOUT
    cluster['c'].time_out()
    cluster.settle()
    assert cluster['c'].role != 'leader'
    assert cluster.elect('b').terms == [1, 2, 2, 3]


def test_leader_does_not_commit_entries_of_earlier_terms_by_counting_replicas():
    """Figure 8 (c): the entry of term 2 is on a majority, but is not committed (§5.4.2)."""
    core = leader_core([1, 2], voters='abcde', term=3, settings=ONE_BY_ONE)
    for id_ in 'bc':
        probe = core.sent(AppendEntries, id_)
        core.reply(probe, reject(probe, hint=(1, 1)))
        request = core.sent(AppendEntries, id_)
        assert [entry.term for entry in request.entries] == [2]
        core.reply(request, acknowledge(request))
    assert [core.leader.peers[f'{id_}1'].match_index for id_ in 'bc'] == [2, 2]
    assert core.state.commit_index == 0
    assert core.applied == []


def test_figure_8_old_entry_on_a_majority_can_still_be_overwritten():
    """Figure 8 (c) and (d): S5 has a later last term, and overwrites what S1 replicated."""
    cluster = figure_8(ONE_BY_ONE)
    old = cluster['a']
    _elect_by(cluster, 'a', 'bc')
    for id_ in 'bc':
        _replicate_only_the_old_entry(cluster, id_)
    assert [cluster[id_].terms for id_ in 'abc'] == [[1, 2, 4], [1, 2], [1, 2]]
    assert (old.state.commit_index, old.applied) == (0, [])
    cluster.isolate('a')
    assert cluster.elect('e').terms == [1, 3, 5]
    assert {tuple(cluster[id_].terms) for id_ in 'bcde'} == {(1, 3, 5)}


def test_figure_8_old_entry_is_committed_with_an_entry_of_the_leaders_term():
    """Figure 8 (e): when an entry of term 4 is on a majority, S5 cannot be elected any more."""
    cluster = figure_8()
    cluster.isolate('de')
    leader = cluster.elect('a')
    assert leader.terms == [1, 2, 4]
    assert leader.state.commit_index == 3
    assert [index for index, _ in leader.applied] == [1, 2, 3]
    cluster.heal()
    cluster.isolate('a')
    cluster.clock.now += 2 * ELECTION_TIMEOUT
    cluster['e'].time_out()
    cluster.settle()
    assert cluster['e'].role != 'leader'
    assert cluster.elect('b').terms == [1, 2, 4, 5]


def test_entries_of_earlier_terms_keep_their_terms():
    """A new leader does not change the terms of the entries that it replicates (§5.4.2)."""
    cluster = CoreCluster({'a': [1, 2, 2], 'b': [1], 'c': [1]})
    leader = cluster.elect('a')
    assert leader.terms == [1, 2, 2, 3]
    assert cluster['b'].terms == cluster['c'].terms == [1, 2, 2, 3]


def test_every_later_leader_has_all_committed_entries():
    """This property is called leader completeness (§5.4.3)."""
    cluster = CoreCluster({'a': [1], 'b': [1], 'c': [1]})
    committed = []
    for id_ in 'abcacb':
        leader = cluster.elect(id_)
        leader.propose(f'by {id_}')
        cluster.settle()
        assert leader.entries[: len(committed)] == committed
        committed = leader.entries[: leader.state.commit_index]
    assert len(committed) == 13  # the configuration, then a no-op and a command of each leader


def test_servers_apply_the_same_entries_at_the_same_indexes():
    """This property is called state machine safety (§5.4.3)."""
    cluster = CoreCluster({'a': [1], 'b': [1], 'c': [1]})
    for id_ in 'abc':
        cluster.elect(id_).propose(f'by {id_}')
        cluster.settle()
        cluster.run(ELECTION_TIMEOUT)
    applied = [core.applied for core in cluster.cores.values()]
    assert applied[0] == applied[1] == applied[2]
    assert [index for index, _ in applied[0]] == list(range(1, 8))


def _elect_by(cluster: CoreCluster, id_: str, voters: str) -> None:
    """Let the core win an election with these voters. The other nodes receive no request."""
    core = cluster[id_]
    core.time_out()
    for type_ in (RequestPreVote, RequestVote):
        for request in core.drain(type_):
            if request.route.receiver in voters:
                core.reply(request, cluster[request.route.receiver].ask(request))
    assert core.role == 'leader'


def _replicate_only_the_old_entry(cluster: CoreCluster, id_: str) -> None:
    """Deliver AppendEntries to a follower until it has entry 2, but not the entry of term 4."""
    leader, follower = cluster['a'], cluster[id_]
    while follower.terms != [1, 2] or leader.leader.peers[f'{id_}1'].match_index < 2:
        request = leader.drain(AppendEntries, id_)[0]
        if request.prev_log_index == 2:  # replace the entry of term 4 by a heartbeat
            request = AppendEntries(
                request.route,
                term=4,
                number=request.number,
                prev_log_index=2,
                prev_log_term=2,
                entries=[],
                leader_commit=0,
            )
        leader.reply(request, follower.ask(request))
