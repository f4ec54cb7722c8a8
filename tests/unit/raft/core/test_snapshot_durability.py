"""Crashes while a snapshot is taken or installed, and what solo and reset keep (§7).

By `solo`, a node leaves its cluster and leads a new one alone. A reset erases its data.
"""

import json

import pytest

from consensual.raft.core.events import LeaveRequested, ResetRequested, SoloRequested
from tests.support.core_snapshots import (
    TEN,
    SnapshotCore,
    lagging_cluster,
    pieces_of,
    snapshot_follower,
    snapshot_of,
)
from tests.support.core_values import (
    ELECTION_TIMEOUT,
    HEARTBEAT,
    SETTINGS,
    append_entries,
    configuration,
    log_of,
    stored,
)


def restart_after_crash(core: SnapshotCore) -> SnapshotCore:
    """Return a new core with the durable data of this one, as after a crash and a restart."""
    return SnapshotCore(core.id, core.contents.stored())


def test_crash_before_a_snapshot_is_written_leaves_the_whole_log():
    """The write that contains the snapshot also removes old entries, but not the latest ones."""
    core = snapshot_follower(count=10)
    core.is_disk_slow = True
    core.compact()
    again = restart_after_crash(core)
    assert (again.state.snapshot, again.state.log.base_index) == (None, 0)
    assert again.state.log.last_index == 10
    core.persist()
    again = restart_after_crash(core)
    assert again.restored == [core.state.snapshot]
    assert again.state.log.last_index == 10


def test_snapshot_is_installed_in_one_write():
    """A crash leaves either the old log or the snapshot."""
    core = snapshot_follower(count=3)
    core.is_disk_slow = True
    snapshot = snapshot_of(TEN, index=20, term=1)
    for piece in pieces_of(snapshot, term=1):
        core.ask(piece)
    assert core.write is not None
    assert (core.write.snapshot, core.write.first_index, core.write.log_start) == (snapshot, 21, 21)
    before = restart_after_crash(core)
    assert (before.state.log.last_index, before.restored) == (3, [])
    core.persist()
    assert core.write is None
    after = restart_after_crash(core)
    assert (after.state.log.base_index, after.state.log.last_index) == (20, 20)
    assert after.restored == [snapshot]


def test_installed_snapshot_is_acknowledged_when_it_is_durable():
    """The leader counts it for commitment, so it must not be lost."""
    core = snapshot_follower(count=3)
    core.is_disk_slow = True
    *pieces, last = pieces_of(snapshot_of(TEN, index=20), term=1)
    assert all(core.ask(piece) is not None for piece in pieces)
    call = core.call(last)
    assert core.answers == {}
    core.persist()
    assert core.answers[call].is_installed


def test_committed_entries_stay_durable_during_an_installation():
    """Until the snapshot is written, a crash leaves the old log, which contains these entries."""
    core = snapshot_follower(count=3)
    core.is_disk_slow = True
    core.call(append_entries(term=1, prev=(3, 1), entries=log_of([1] * 9)[3:], commit=6))
    core.persist()
    assert core.state.durability.durable_index == 9
    for piece in pieces_of(snapshot_of(TEN, index=20), term=1):
        core.call(piece)
    assert core.state.durability.durable_index == 6
    core.persist()
    assert core.state.durability.durable_index == 20


def test_installation_does_not_make_unwritten_entries_durable():
    """A follower can know that an entry is committed before it has stored it (Figure 2)."""
    core = SnapshotCore('a', stored('a', voted_for='b'), is_disk_slow=True)
    core.call(append_entries(term=1, prev=(1, 1), entries=log_of([1, 1])[1:], commit=2))
    for piece in pieces_of(snapshot_of(index=5), term=1):
        core.call(piece)
    core.clock.now += 1.5 * HEARTBEAT
    assert core.ask(append_entries(term=1, prev=(5, 1))).durable_index == 1


def test_entries_that_a_snapshot_replaces_during_a_write_are_not_acknowledged():
    """After that write, the disk still has the earlier leader's entries, and not the snapshot."""
    core = SnapshotCore('a', stored('a', [1] * 6), commit_index=1, is_disk_slow=True)
    core.call(append_entries(term=2, prev=(5, 2)))  # begins the write of the new term
    for piece in pieces_of(snapshot_of(index=5, term=2), term=2):
        core.call(piece)
    core.persist()
    core.clock.now += 1.5 * HEARTBEAT
    assert core.ask(append_entries(term=2, prev=(5, 2))).durable_index == 1


def test_snapshot_can_be_taken_before_an_installed_one_is_durable():
    core = snapshot_follower(count=3)
    core.is_disk_slow = True
    for piece in pieces_of(snapshot_of(TEN, index=20), term=1):
        core.call(piece)
    core.call(append_entries(term=1, prev=(20, 1), entries=log_of([1] * 22)[20:], commit=22))
    core.compact()
    core.persist()
    core.persist()
    assert restart_after_crash(core).texts == [*TEN, '"1.21"', '"1.22"']


def test_snapshot_is_not_written_again_with_later_entries():
    core = snapshot_follower(count=3)
    snapshot = core.compact()
    core.ask(append_entries(term=1, prev=(3, 1), entries=log_of([1] * 4)[3:]))
    assert [write.snapshot for write in core.writes] == [snapshot, None]


def test_snapshot_installed_during_a_write_waits_for_the_next_write():
    """The present write does not contain the snapshot."""
    core = snapshot_follower(count=3)
    core.is_disk_slow = True
    core.call(append_entries(term=1, prev=(3, 1), entries=log_of([1] * 4)[3:]))
    *pieces, last = pieces_of(snapshot_of(TEN, index=20), term=1)
    for piece in pieces:
        core.ask(piece)
    call = core.call(last)
    core.persist()
    assert call not in core.answers
    assert restart_after_crash(core).state.log.last_index == 4
    core.persist()
    assert core.answers[call].is_installed
    assert restart_after_crash(core).state.log.base_index == 20


def test_snapshot_that_matches_the_log_waits_until_the_entries_are_durable():
    """The log is kept instead of the snapshot, but its entries are still being written."""
    core = snapshot_follower(count=1)
    core.is_disk_slow = True
    core.call(append_entries(term=1, prev=(1, 1), entries=log_of([1] * 8)[1:]))
    *pieces, last = pieces_of(snapshot_of(TEN, index=6), term=1)
    for piece in pieces:
        core.call(piece)
    call = core.call(last)
    assert core.state.commit_index == 6
    assert call not in core.answers
    core.persist()
    assert core.answers[call].is_installed


def test_entries_after_a_snapshot_are_accepted_before_it_is_durable():
    """The next write contains them. No entry of the old log comes back."""
    core = snapshot_follower(count=3)
    core.is_disk_slow = True
    for piece in pieces_of(snapshot_of(TEN, index=20), term=1):
        core.call(piece)
    entries = log_of([1] * 22)[20:]
    core.call(append_entries(term=1, prev=(20, 1), entries=entries, commit=22))
    core.persist()
    core.persist()
    again = restart_after_crash(core)
    assert (again.state.log.base_index, again.entries) == (20, entries)


@pytest.mark.parametrize('writes', range(8))
def test_crash_after_any_write_leaves_the_old_state_or_the_snapshot(writes):
    """The follower gets a snapshot and the entries after it, and crashes after the n-th write."""
    cluster = lagging_cluster()
    leader = cluster['a']
    leader.propose('later')
    begun = len(cluster['c'].writes)
    cluster.run(4 * ELECTION_TIMEOUT)
    core = cluster['c']
    disk = SnapshotCore('c', stored('c')).contents  # as at the beginning
    for write in core.writes[: begun + writes]:
        disk.apply(write)
    again = SnapshotCore('c', disk.stored())
    assert again.texts == (json.loads(leader.state.snapshot.data) if again.restored else [])
    # The log ends with the configuration, the no-op, the snapshot or the last command.
    assert again.state.log.last_index in (1, 2, 12, 13)


# solo and reset


def test_reset_erases_the_snapshot():
    """Leaving a cluster keeps all data. The reset after it erases them (docs/design.md §2)."""
    core = SnapshotCore('a', stored('a', voters='a'))
    core.time_out()
    core.propose(*TEN)
    core.compact()
    core.step(LeaveRequested())
    assert core.disk.snapshot is not None, 'a node that leaves keeps its data'
    core.step(ResetRequested())
    assert (core.state.snapshot, core.state.log.base_index, core.state.log.last_index) == (
        None,
        0,
        0,
    )
    assert (core.disk.snapshot, core.disk.entries, core.disk.first_index) == (None, [], 1)
    assert core.texts == []


def test_solo_keeps_the_snapshot():
    """Log and state are kept (docs/design.md §2)."""
    core = snapshot_follower(count=10)
    snapshot = core.compact()
    core.step(SoloRequested())
    assert core.role == 'leader'
    core.propose('x')
    assert core.texts[-1] == '"x"'
    assert core.disk.snapshot == snapshot
    again = SnapshotCore('a', core.disk)
    again.time_out()  # it elects itself, and applies its log
    assert again.texts == core.texts


def test_solo_drops_a_partly_received_snapshot():
    """It is from the leader of the former cluster."""
    core = snapshot_follower(count=3)
    core.ask(pieces_of(snapshot_of(TEN, index=20), term=1)[0])
    assert core.state.incoming_snapshot is not None
    core.step(SoloRequested())
    assert core.state.incoming_snapshot is None


def test_partly_received_snapshot_is_dropped_when_the_log_has_caught_up():
    """The leader sent the missing entries by AppendEntries."""
    core = snapshot_follower(count=3)
    core.ask(pieces_of(snapshot_of(TEN, index=5), term=1)[0])
    entries = log_of([1] * 6)[3:]
    core.ask(append_entries(term=1, prev=(3, 1), entries=entries, commit=6))
    assert core.state.incoming_snapshot is None


def test_configurations_covered_by_a_snapshot_are_known_after_a_restart():
    """They are needed to recognise a membership change that is requested again."""
    changes = {3: configuration('abc', learners='d'), 5: configuration('abc')}
    core = SnapshotCore(
        'a', stored('a', [1] * 8, configurations=changes), commit_index=8, settings=SETTINGS
    )
    core.compact()
    assert core.state.log.base_index == 0
    again = SnapshotCore('a', core.disk, settings=SETTINGS)
    history = [configured.index for configured in again.state.configurations]
    # 0 stands for the time before the first configuration.
    assert history == [0, 1, 3, 5] == [item.index for item in core.state.configurations]
