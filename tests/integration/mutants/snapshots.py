"""Mutants of snapshots that are sent between nodes.

The simulator kills those in `COMPACTED`. It does not kill those in `RARE`: see `survivors`.
"""

from tests.integration.mutants.mutant import Edit, Mutant

SNAPSHOTS, APPLIER = 'core/snapshots.py', 'driver/apply/applier.py'
INSTALL = '    if state.log.matches(snapshot.index, snapshot.term):'

COMPACTED = (
    Mutant(
        'conflicting_tail_is_kept',
        Edit(SNAPSHOTS, INSTALL, '    if state.log.last_index >= snapshot.index:'),
        'a log that conflicts with a snapshot is dropped (§7)',
        400,
        killed_by=(
            'tests/unit/raft/paper/test_7_log_compaction.py',
            'test_log_without_the_last_entry_of_the_snapshot_is_discarded',
        ),
    ),
    Mutant(
        'snapshot_is_acknowledged_before_durable',
        Edit(
            SNAPSHOTS,
            'received, is_installed\n    )\n    state.durability.reply_when_durable(call, reply)',
            'received, is_installed\n    )\n    state.durability.reply_now(call, reply)',
        ),
        'nothing is acknowledged before it is durable (docs/design.md §3, §4)',
        400,
        killed_by=(
            'tests/unit/raft/core/test_snapshot_durability.py',
            'test_installed_snapshot_is_acknowledged_when_it_is_durable',
        ),
    ),
    Mutant(
        'every_piece_counts_as_the_last',
        Edit(SNAPSHOTS, '    if reply.is_installed:', '    if True:'),
        'a follower matches a snapshot once it has installed it (§7)',
        200,
        killed_by=(
            'tests/unit/raft/core/test_snapshot_transfer.py',
            'test_each_reply_allows_the_next_chunk',
        ),
    ),
    Mutant(
        'snapshot_with_a_later_configuration',
        Edit(
            SNAPSHOTS,
            'reversed(state.configurations) if entry.index <= index',
            'reversed(state.configurations) if entry.index',
        ),
        'a snapshot has the latest configuration of what it covers (§7)',
        200,
        killed_by=(
            'tests/unit/raft/paper/test_7_log_compaction.py',
            'test_snapshot_contains_the_configuration_at_its_last_entry',
        ),
    ),
    Mutant(
        'sessions_are_not_restored',
        Edit(
            APPLIER,
            'image.sessions, image.schedule',
            'Sessions(), image.schedule',
        ),
        'client sessions are part of a snapshot (thesis §6.3)',
        200,
        killed_by=(
            'tests/unit/raft/node/snapshots/test_snapshot_transfers.py',
            'test_sessions_survive_a_restart_of_the_whole_cluster',
        ),
    ),
    Mutant(
        'undurable_entries_are_compacted',
        Edit(
            SNAPSHOTS,
            '    base = min(max(min(tail, needed), bound), snapshot.index, '
            'state.durability.durable_index)',
            '    base = min(max(min(tail, needed), bound), snapshot.index)',
        ),
        'the log on the disk has no gap (docs/design.md §4, Storage)',
        400,
        killed_by=(
            'tests/unit/raft/core/test_snapshots.py',
            'test_entries_are_not_compacted_before_they_are_durable',
        ),
    ),
    Mutant(
        'replica_gets_snapshots_for_ever',
        Edit(
            'core/snapshots.py',
            'in state.role.peers.values()',
            'in state.role.peers.values() if progress.outgoing or not progress.standing.is_replica',
        ),
        'the leader keeps the entries that a slow replica needs after its snapshot',
        50,
        breaks='replicas_catch_up',
        soak='lasting',
    ),
    Mutant(
        'chunks_are_deleted_while_they_are_sent',
        Edit(
            '../storage/sqlite/writer.py',
            'kept = [*self._lent.values(), staged.pieces]',
            'kept = [staged.pieces]',
        ),
        'a replaced snapshot stays readable while a peer receives it',
        50,
        breaks='file_gives_back_what_was_stored',
        soak='lasting',
    ),
)

RARE = (
    Mutant(
        'matching_tail_is_dropped',
        Edit(SNAPSHOTS, INSTALL, '    if False:'),
        'the follower must get a snapshot although it has the last entry of it; the next heartbeat '
        'then brings back the entries that it dropped (§7)',
        200,
        killed_by=(
            'tests/unit/raft/paper/test_7_log_compaction.py',
            'test_entries_after_the_snapshot_are_kept_if_the_log_matches',
        ),
    ),
    Mutant(
        'stale_snapshot_is_installed',
        Edit(SNAPSHOTS, '    if request.last_index > state.commit_index:', '    if True:'),
        'all pieces must arrive twice, the second time after the entries that follow (design §4)',
        200,
        killed_by=(
            'tests/unit/raft/paper/test_7_log_compaction.py',
            'test_snapshot_of_entries_that_are_applied_already_changes_nothing',
        ),
    ),
    Mutant(
        'damaged_snapshot_is_installed',
        Edit(SNAPSHOTS, '        if not incoming.has_valid_checksum:', '        if False:'),
        'the simulated network does not damage messages',
        100,
        killed_by=(
            'tests/unit/raft/core/test_snapshot_pieces.py',
            'test_snapshot_with_a_wrong_checksum_is_not_installed',
        ),
    ),
    Mutant(
        'lost_piece_starts_the_transfer_anew',
        Edit(
            'core/snapshot_transfer.py',
            '            self.offset = self.received',
            '            self.offset = 0',
        ),
        'the transfer only takes longer',
        100,
        killed_by=(
            'tests/unit/raft/core/test_snapshot_transfer.py',
            'test_lost_reply_causes_no_repeated_chunk',
        ),
    ),
    Mutant(
        'log_that_peers_need_is_dropped',
        Edit(
            SNAPSHOTS,
            '    needed = min(_needed_by_peers(state, is_agreed=is_agreed), default=tail)',
            '    needed = tail',
        ),
        'a slow peer gets one snapshot after another, and reaches the same state',
        100,
        killed_by=(
            'tests/unit/raft/core/test_snapshots.py',
            'test_log_is_kept_for_a_slow_peer_that_answers',
        ),
    ),
    Mutant(
        'log_that_a_restoring_peer_needs_is_dropped',
        Edit(SNAPSHOTS, 'restore_starts_by = state.now + delay', 'restore_starts_by = 0.0'),
        'a peer whose restore blocks gets one snapshot after another, and reaches the same state',
        100,
        killed_by=(
            'tests/unit/raft/core/test_snapshots.py',
            'test_log_is_kept_for_a_peer_that_falls_silent_just_after_a_snapshot',
        ),
    ),
    Mutant(
        'agreed_snapshot_keeps_the_log_for_a_silent_peer',
        Edit(SNAPSHOTS, 'restore_starts_by and not is_agreed', 'restore_starts_by'),
        'it matters only if the peer stops just after a snapshot, and returns with edited code',
        100,
        killed_by=(
            'tests/unit/raft/core/test_snapshots.py',
            'test_agreed_snapshot_keeps_nothing_for_a_peer_that_may_be_restoring',
        ),
    ),
    Mutant(
        'snapshot_of_another_life_is_taken',
        Edit(
            SNAPSHOTS,
            '    if event.incarnation != state.incarnation or event.index <= state.snapshot_index:',
            '    if event.index <= state.snapshot_index:',
        ),
        'a node must be reset while its snapshot is encoded, which takes no time in a simulation',
        100,
        killed_by=(
            'tests/unit/raft/core/test_snapshots.py',
            'test_snapshot_of_an_earlier_incarnation_is_dropped',
        ),
    ),
)
