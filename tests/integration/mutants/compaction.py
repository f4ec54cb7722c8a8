"""Mutants of compaction, and of sending snapshots."""

from tests.integration.mutants.mutant import Edit, Mutant

SNAPSHOTS = 'core/snapshots.py'
LOG = 'core/log.py'
REPLICATION = 'core/replication.py'
PROGRESS = 'core/progress.py'

CORE_TESTS = 'tests/unit/raft/core/test_snapshots.py'
LOG_TESTS = 'tests/unit/raft/core/test_log.py'
TRANSFER_TESTS = 'tests/unit/raft/core/test_snapshot_transfer.py'

TAKING = (
    Mutant(
        'overtaken_snapshot_is_taken',
        Edit(
            SNAPSHOTS,
            '    if event.incarnation != state.incarnation or event.index <= state.snapshot_index:',
            '    if event.incarnation != state.incarnation:',
        ),
        'an older snapshot does not replace a later one (§7)',
        0,
        killed_by=(CORE_TESTS, 'test_snapshot_older_than_an_installed_one_is_dropped'),
    ),
    Mutant(
        'slow_peer_fills_the_memory',
        Edit(SNAPSHOTS, '    if 0 < affordable <= size:', '    if False:'),
        'a leader with a large state keeps an eighth of its memory for slow peers',
        0,
        killed_by=(
            CORE_TESTS,
            'test_less_is_kept_for_a_slow_peer_if_the_snapshot_fills_much_of_the_memory',
        ),
    ),
    Mutant(
        'keeps_no_tail',
        Edit(
            SNAPSHOTS,
            '        log.first_index_of_last(state.settings.snapshot_every, snapshot.index) - 1,',
            '        snapshot.index,',
        ),
        'the log keeps a tail for slow followers (docs/design.md §4)',
        0,
        killed_by=(CORE_TESTS, 'test_log_keeps_a_tail_for_followers_that_lag_behind'),
    ),
    Mutant(
        'log_that_a_transfer_needs_is_dropped',
        Edit(
            SNAPSHOTS,
            '        progress.outgoing.snapshot.index if progress.outgoing else '
            'progress.match_index',
            '        state.log.last_index if progress.outgoing else progress.match_index',
        ),
        'entries after a snapshot are kept while it is sent (docs/design.md §4)',
        0,
        killed_by=(CORE_TESTS, 'test_log_is_kept_while_a_snapshot_is_sent'),
    ),
    Mutant(
        'log_is_kept_for_silent_peers',
        Edit(
            SNAPSHOTS,
            '        if not replication.is_unresponsive(state, progress)\n        or',
            '        if True\n        or',
        ),
        'the log of a cluster with a dead member stays bounded (docs/design.md §4)',
        0,
        killed_by=(CORE_TESTS, 'test_log_is_not_kept_for_a_silent_peer'),
    ),
    Mutant(
        'log_is_kept_without_a_bound',
        Edit(
            SNAPSHOTS,
            '    base = min(max(min(tail, needed), bound), snapshot.index',
            '    base = min(min(tail, needed), snapshot.index',
        ),
        'the log kept for others is bounded (docs/design.md §4)',
        0,
        killed_by=(CORE_TESTS, 'test_log_that_is_kept_for_a_slow_peer_is_limited'),
    ),
    Mutant(
        'compaction_forgets_the_term',
        Edit(LOG, '[:later] = [term]', '[:later] = [0]'),
        'the term of the last entry that was compacted away is kept (§7)',
        0,
        killed_by=(LOG_TESTS, 'test_compaction_keeps_all_entries_after_the_base'),
    ),
    Mutant(
        'compaction_drops_one_too_many',
        Edit(
            LOG,
            '        dropped = base_index - self.base_index',
            '        dropped = base_index - self.base_index + 1',
        ),
        'entries after the base are kept (§7)',
        0,
        killed_by=(CORE_TESTS, 'test_log_keeps_a_tail_for_followers_that_lag_behind'),
    ),
    Mutant(
        'compaction_forgets_the_time',
        Edit(
            LOG,
            'self._base_time = self.time_at(base_index)',
            'self._base_time = 0.0',
        ),
        "the cluster's clock never goes back (docs/design.md §4)",
        0,
        killed_by=(LOG_TESTS, 'test_compaction_keeps_all_entries_after_the_base'),
    ),
)

SENDING = (
    Mutant(
        'sends_no_snapshots',
        Edit(
            REPLICATION,
            '    if last_common < state.log.base_index and state.snapshot is not None:',
            '    if False:',
        ),
        'a peer that lacks compacted entries gets a snapshot (§7)',
        0,
        killed_by=(
            'tests/unit/raft/paper/test_7_log_compaction.py',
            'test_leader_sends_a_snapshot_if_it_has_discarded_the_next_entry',
        ),
    ),
    Mutant(
        'sends_a_snapshot_to_a_peer_that_has_the_base',
        Edit(
            REPLICATION,
            '    if last_common < state.log.base_index and state.snapshot is not None:',
            '    if last_common <= state.log.base_index and state.snapshot is not None:',
        ),
        'a peer that has the base gets entries (§7)',
        0,
        killed_by=(CORE_TESTS, 'test_hint_that_matches_the_base_or_a_later_entry_leads_to_entries'),
    ),
    Mutant(
        'each_heartbeat_restarts_the_transfer',
        Edit(
            REPLICATION,
            '    if progress.flow is Flow.SNAPSHOT:\n        return None',
            '    if False:\n        return None',
        ),
        'a heartbeat does not restart a transfer (docs/design.md §4)',
        0,
        killed_by=(TRANSFER_TESTS, 'test_rejected_heartbeat_does_not_restart_the_transfer'),
    ),
    Mutant(
        'entries_are_sent_beside_the_pieces',
        Edit(
            REPLICATION,
            '        and progress.flow is not Flow.SNAPSHOT\n',
            '        and True\n',
        ),
        'entries are sent after the snapshot (§7)',
        0,
        killed_by=(TRANSFER_TESTS, 'test_no_entries_are_sent_during_a_transfer'),
    ),
    Mutant(
        'late_success_ends_the_transfer',
        Edit(
            PROGRESS,
            '        if self.outgoing is None or self.match_index >= self.outgoing.snapshot.index:',
            '        if True:',
        ),
        'entries are sent again when the snapshot is installed (§7)',
        0,
        killed_by=(TRANSFER_TESTS, 'test_late_success_of_append_entries_does_not_end_the_transfer'),
    ),
    Mutant(
        'sends_bytes_that_the_peer_has',
        Edit(
            SNAPSHOTS, '    outgoing.offset = max(outgoing.offset, outgoing.received)', '    pass'
        ),
        'a transfer continues after the bytes that the peer has (docs/design.md §4)',
        0,
        killed_by=(
            TRANSFER_TESTS,
            'test_transfer_continues_after_the_bytes_that_the_peer_already_has',
        ),
    ),
    Mutant(
        'sends_all_pieces_at_once',
        Edit(
            SNAPSHOTS,
            'len(outgoing.in_flight) < window and',
            'True and',
        ),
        'pieces are sent within a window (docs/design.md §3)',
        0,
        killed_by=(TRANSFER_TESTS, 'test_number_and_size_of_chunks_in_flight_are_limited'),
    ),
    Mutant(
        'sends_pieces_to_silent_peers',
        Edit(
            SNAPSHOTS,
            '        if outgoing is None or outgoing.is_paused or '
            'replication.is_unresponsive(state, progress):',
            '        if outgoing is None or outgoing.is_paused:',
        ),
        'a peer that does not reply gets only heartbeats (docs/design.md §3)',
        0,
        killed_by=(TRANSFER_TESTS, 'test_silent_peer_gets_no_chunks_until_it_answers_a_heartbeat'),
    ),
    Mutant(
        'lost_piece_is_sent_again_at_once',
        Edit(
            SNAPSHOTS,
            '        if outgoing is None or outgoing.is_paused or '
            'replication.is_unresponsive(state, progress):',
            '        if outgoing is None or replication.is_unresponsive(state, progress):',
        ),
        'a lost piece waits for the next heartbeat (docs/design.md §3)',
        0,
        killed_by=(TRANSFER_TESTS, 'test_lost_chunk_is_sent_again_with_the_next_heartbeat'),
    ),
    Mutant(
        'counts_answers_of_an_earlier_transfer',
        Edit(
            SNAPSHOTS,
            '    if outgoing is None or request.number not in outgoing.in_flight:',
            '    if outgoing is None:',
        ),
        'a reply counts once (docs/design.md §4)',
        0,
        killed_by=(TRANSFER_TESTS, 'test_late_reply_to_a_chunk_of_an_earlier_transfer_is_ignored'),
    ),
)
