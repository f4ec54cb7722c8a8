"""A leader does not step down because the disks of its followers stall (thesis §6.2).

A follower whose disk is slow replies `WriteInProgress`: it is alive, and acknowledges only the
entries that are durable already.
"""

import pytest

from consensual.raft.core.events import SnapshotTaken
from consensual.raft.core.messages import AppendEntries, WriteInProgress
from tests.support.core import Core, follower_core, leader_core
from tests.support.core_cluster import CoreCluster
from tests.support.core_values import ELECTION_TIMEOUT, HEARTBEAT, append_entries, log_of


def stalled_follower(seconds: float) -> Core:
    """Return core a, whose disk has been writing an entry for so many seconds."""
    core = follower_core([1], term=1, voted_for='b', is_disk_slow=True)
    core.call(append_entries(term=1, prev=(1, 1), entries=log_of([1, 1])[1:]))
    core.clock.now += seconds
    return core


def test_heartbeat_is_answered_while_the_disk_is_stalled():
    """The reply shows that the node is alive, and acknowledges only entry 1, which is durable."""
    core = stalled_follower(1.5 * HEARTBEAT)
    request = append_entries(term=1, prev=(2, 1), number=2)
    assert core.ask(request) == WriteInProgress(request.route.reply_route(), request.number, 1)
    core.persist()
    assert core.ask(append_entries(term=1, prev=(2, 1), number=3)).success


def test_stalled_follower_acknowledges_nothing_until_its_term_is_durable():
    """After a crash it would follow an earlier leader again, which could overwrite the entries."""
    core = follower_core([1], term=1, voted_for='b', is_disk_slow=True)
    core.call(append_entries(term=2, prev=(1, 1), entries=log_of([1, 2])[1:]))
    core.clock.now += 1.5 * HEARTBEAT
    assert core.ask(append_entries(term=2, prev=(2, 2), number=2)).durable_index == 0


def test_leader_counts_the_entries_that_a_stalled_follower_has_stored():
    core = leader_core([1])
    for request in core.drain(AppendEntries, 'b'):
        core.reply(request, WriteInProgress(request.route.reply_route(), request.number, 2))
    assert (core.leader.peers['b1'].match_index, core.state.commit_index) == (2, 2)


def test_reply_to_a_heartbeat_waits_for_a_write_of_normal_duration():
    """This reply also acknowledges the entries."""
    core = stalled_follower(0.5 * HEARTBEAT)
    call = core.call(append_entries(term=1, prev=(2, 1), number=2))
    assert core.answers == {}
    core.persist()
    assert core.answers[call].success


def test_entries_received_during_a_stall_are_acknowledged_later():
    """A later heartbeat gets the acknowledgement, after the write (Figure 2)."""
    core = stalled_follower(1.5 * HEARTBEAT)
    request = append_entries(term=1, prev=(2, 1), entries=log_of([1, 1, 1])[2:], number=2)
    assert isinstance(core.ask(request), WriteInProgress)
    core.persist()
    call = core.call(append_entries(term=1, prev=(3, 1), number=3))
    assert core.answers.get(call) is None
    core.persist()
    assert core.answers[call].success


def test_reply_of_a_stalled_follower_confirms_neither_entries_nor_reads():
    """It only shows that the follower is alive (Figure 2, thesis §6.2, §6.4)."""
    core = leader_core([1])
    read = core.read()
    before = core.leader.peers['b1'].liveness.last_reply_at
    core.clock.now += HEARTBEAT / 2
    for request in core.drain(AppendEntries):
        core.reply(request, WriteInProgress(request.route.reply_route(), request.number))
    progress = core.leader.peers['b1']
    assert progress.liveness.last_reply_at > before
    assert (progress.match_index, progress.last_acked_number, core.state.commit_index) == (0, 0, 0)
    assert read not in core.answers


@pytest.mark.parametrize('seconds', [1.4 * ELECTION_TIMEOUT, 10 * ELECTION_TIMEOUT])
def test_leader_stays_while_the_disks_of_both_followers_stall(seconds):
    """Another leader would have the same problem. The command is committed after the stall."""
    cluster = CoreCluster({'a': [1], 'b': [1], 'c': [1]})
    leader = cluster.elect('a')
    for id_ in 'bc':
        cluster[id_].is_disk_slow = True
    leader.propose('x')
    cluster.run(seconds)
    assert (leader.role, leader.state.current_term) == ('leader', 2)
    assert leader.state.commit_index == 2
    for id_ in 'bc':
        cluster[id_].is_disk_slow = False
        cluster[id_].persist()
    cluster.run(2 * ELECTION_TIMEOUT)
    assert (leader.role, leader.state.current_term) == ('leader', 2)
    assert leader.state.commit_index == 3


def test_stalled_follower_acknowledges_no_entry_beyond_the_message():
    """Entries 2 and 3 are an earlier leader's. This leader would count them as its own (§5.3)."""
    core = follower_core([1, 1, 1], term=2, voted_for='b', commit_index=1, is_disk_slow=True)
    core.step(SnapshotTaken('a1', index=1, data=b'', checksum=0))
    core.clock.now += 1.5 * HEARTBEAT
    assert core.ask(append_entries(term=2, prev=(1, 1))).durable_index == 1
