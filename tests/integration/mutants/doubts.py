"""Mutants of the rules for a node in doubt, and for alarms about different states."""

from tests.integration.mutants.mutant import Edit, Mutant

APPLIER, FAILURES = 'driver/apply/applier.py', 'driver/apply/failures.py'
DISPUTES, DIVERGENCE = 'driver/checks/disputes.py', 'driver/checks/divergence.py'
VERIFICATION, SNAPSHOTTER = 'driver/checks/verification.py', 'driver/background/snapshots.py'
COMMANDS = 'driver/requests/commands.py'

DISPUTED = 'tests/unit/raft/node/divergence/test_disputes.py'
LOST = 'tests/unit/raft/node/divergence/test_lost_commands.py'
PLAIN = 'tests/unit/raft/node/processors/test_plain_processors.py'
ALARMS = 'tests/unit/raft/node/divergence/test_alarms.py'


def _tested(name: str, edit: Edit, test: str, file: str = DISPUTED) -> Mutant:
    """The name of the test states the rule."""
    return Mutant(name, edit, test.replace('_', ' '), 0, killed_by=(file, f'test_{test}'))


DOUBTS = (
    _tested(
        'leader_in_doubt_stays',
        Edit('driver/run.py', 'self._doubt_detector.check()', 'pass'),
        'leader_in_lasting_doubt_hands_over_only_to_a_sound_voter',
    ),
    _tested(
        'successor_may_be_in_doubt',
        Edit('driver/handover/doubted.py', 'up and not report.keeps_log:', 'up:'),
        'leader_in_lasting_doubt_hands_over_only_to_a_sound_voter',
    ),
    _tested(
        'leader_in_doubt_leaves_a_backlog',
        Edit('driver/handover/doubted.py', ' or runtime.applier.applied_index < index:', ':'),
        'leader_in_doubt_hands_over_only_if_both_nodes_have_caught_up',
    ),
    _tested(
        'successor_may_have_a_backlog',
        Edit('driver/handover/doubted.py', 'if has_caught_up and ', 'if '),
        'leader_in_doubt_hands_over_only_if_both_nodes_have_caught_up',
    ),
    _tested(
        'failure_is_not_asked_about',
        Edit(DIVERGENCE, 'self._disputes.add(failure)', 'pass'),
        'node_is_in_doubt_unless_a_majority_shares_its_failure',
    ),
    _tested(
        'shared_failure_is_disputed',
        Edit(DISPUTES, 'if has_majority(_Outcome.RAISED):', 'if False:'),
        'doubt_ends_if_a_returning_voter_completes_a_majority_of_failures',
    ),
    _tested(
        'forgotten_failure_counts_as_a_success',
        Edit(FAILURES, 'self._after = self._known_after = count', 'self._after = count'),
        'voter_that_has_restored_a_snapshot_disputes_no_failure_in_it',
    ),
    _tested(
        'stop_ends_the_inquiry',
        Edit(DIVERGENCE, 'self._disputes.resume()  #', 'pass  #'),
        'lost_inquiry_is_repeated_even_after_a_stop_but_not_for_ever',
    ),
    _tested(
        'erased_log_confirms_a_failure',
        Edit(DISPUTES, 'if self._applier.history.kept is not None:', 'if False:'),
        'failure_from_before_the_erasure_is_still_disputed',
        'tests/unit/raft/node/processors/test_plain_processors.py',
    ),
    _tested(
        'lasting_doubt_sends_a_command',
        Edit(COMMANDS, 'self._doubts.raise_if_lasting()', 'pass'),
        'lasting_doubt_refuses_a_call_at_once',
    ),
    _tested(
        'lasting_doubt_keeps_a_watch_waiting',
        Edit('driver/requests/watches.py', 'self._fail_all(refusal)', 'pass'),
        'lasting_doubt_ends_a_waiting_watch_and_sends_clients_elsewhere',
    ),
    _tested(
        'plain_node_in_doubt_withholds_enqueue',
        Edit(COMMANDS, 'if doubts and call.needs_result:', 'if doubts:'),
        'plain_node_in_doubt_accepts_enqueue_and_votes',
    ),
    _tested(
        'node_in_doubt_gives_results',
        Edit(COMMANDS, 'if doubts and call.needs_result:', 'if False:'),
        'results_wait_while_the_states_are_compared',
    ),
    _tested(
        'accepting_leaves_the_doubt',
        Edit(SNAPSHOTTER, 'self._applier.accept_state()', 'pass'),
        'accepted_failure_stays_accepted_but_a_new_one_is_disputed',
    ),
    _tested(
        'restored_state_stays_in_doubt',
        Edit(
            APPLIER, 'image.schedule)\n        self.end_disputes()', 'image.schedule)\n        pass'
        ),
        'snapshot_of_the_leader_ends_the_doubt',
    ),
    _tested(
        'harmless_error_stays_a_lost_write',
        Edit(DIVERGENCE, 'failures.acquit(result.index)', 'pass'),
        'harmless_error_clears_itself',
    ),
    _tested(
        'comparison_settles_later_failures',
        Edit(DIVERGENCE, 'self._disputes.settle(result.index)', 'self._disputes.settle(1 << 62)'),
        'comparison_does_not_end_the_doubt_about_a_later_failure',
    ),
    _tested(
        'own_digest_alone_ends_a_doubt',
        Edit(DIVERGENCE, ' and is_majority(state, agreeing):', ':'),
        'doubt_outlasts_a_comparison_in_which_a_digest_has_failed',
    ),
    _tested(
        'snapshot_covers_an_unconfirmed_failure',
        Edit(SNAPSHOTTER, 'await self._until_trusted(started.number)', 'pass'),
        'no_snapshot_spreads_a_write_that_only_the_leader_has_lost',
    ),
    _tested(
        'backup_covers_an_unconfirmed_failure',
        Edit(SNAPSHOTTER, 'if is_held or self._must_hold(number):', 'if False:'),
        'capture_fails_while_no_majority_confirms_a_failure_in_it',
    ),
    _tested(
        'snapshot_waits_for_the_next_inquiry',
        Edit(SNAPSHOTTER, 'self.on_unconfirmed()', 'pass'),
        'refused_command_delays_a_snapshot_by_less_than_the_interval_of_inquiries',
    ),
    _tested(
        'differing_object_keeps_serving',
        Edit(
            DIVERGENCE, 'return find_omission is not None and not find_omission()', 'return False'
        ),
        'copy_that_differs_from_the_majority_stops',
        'tests/unit/objects/test_divergence.py',
    ),
    _tested(
        'any_digest_stops_a_node',
        Edit(DIVERGENCE, 'return find_omission is not None and not find_omission()', 'return True'),
        'own_snapshot_that_differs_stops_no_node',
        ALARMS,
    ),
    _tested(
        'any_comparison_ends_an_alarm',
        Edit(VERIFICATION, 'elif not unrefuted:', 'else:'),
        'alarm_outlasts_a_comparison_that_finds_no_equal_states',
        ALARMS,
    ),
    _tested(
        'lone_digest_ends_an_alarm',
        Edit(VERIFICATION, 'if is_majority(state, agreeing):', 'if True:'),
        'alarm_outlasts_a_comparison_that_finds_no_equal_states',
        ALARMS,
    ),
    _tested(
        'alarm_ignores_the_comparisons_of_others',
        Edit(
            VERIFICATION,
            'self._record(compare(index, number, reports, self._replicas), is_own=False)',
            'pass',
        ),
        'alarm_ends_when_any_node_finds_equal_states',
        ALARMS,
    ),
    _tested(
        'verify_counts_a_batch_as_one_entry',
        Edit(VERIFICATION, 'number = self._applier.applied_count', 'number = index'),
        'index_counts_each_command_of_a_batch_as_the_status_does',
        'tests/unit/raft/node/divergence/test_verify.py',
    ),
    _tested(
        'backup_counts_a_batch_as_one_entry',
        Edit('../cli/backup.py', 'count_entries(snapshot)', 'snapshot.index'),
        'summary_counts_each_command_of_a_batch_as_the_status_does',
        'tests/unit/http/rest/test_backups.py',
    ),
    _tested(
        'no_verification_succeeds',
        Edit(VERIFICATION, 'if is_old or is_busy or index in digests:', 'if True:'),
        'there_is_no_false_alarm_under_faults',
        'tests/unit/simulation/test_verify_histories.py',
    ),
    _tested(
        'lost_replay_is_served',
        Edit(DIVERGENCE, 'if past is None or not (is_new or is_proven):', 'if True:'),
        'node_that_has_lost_a_write_in_its_replay_serves_nothing',
        LOST,
    ),
    _tested(
        'solo_accepts_a_lost_replay',
        Edit(DIVERGENCE, 'can_snapshot or past.number <= self._replayed_count:', 'can_snapshot:'),
        'solo_at_each_start_neither_fails_nor_accepts_a_lost_write',
        LOST,
    ),
    _tested(
        'solo_accepts_a_loss_for_good',
        Edit(DIVERGENCE, 'if self._applier.machine.can_snapshot or past.number', 'if past.number'),
        'majority_that_has_lost_a_write_without_a_restart_serves_nothing',
        LOST,
    ),
    _tested(
        'solo_fails_in_doubt',
        Edit('driver/operations.py', 'last_index, reads_state=False)', 'last_index)'),
        'solo_at_each_start_neither_fails_nor_accepts_a_lost_write',
        LOST,
    ),
    _tested(
        'node_in_doubt_misses_its_removal',
        Edit('driver/operations.py', 'seconds, reads_state=False)', 'seconds)'),
        'node_in_doubt_waits_for_its_removal_before_a_reset',
        LOST,
    ),
    _tested(
        'plain_node_is_in_doubt_after_solo',
        Edit(DIVERGENCE, 'failures.accept(self._applier.applied_count)', 'pass'),
        'plain_node_with_a_local_error_serves_again_after_solo',
        LOST,
    ),
    _tested(
        'majority_vouches_for_its_own_loss',
        Edit(DIVERGENCE, ' and not all(reports[url].keeps_log for url in result.agreeing):', ':'),
        'node_that_has_lost_a_write_in_its_replay_serves_nothing',
        LOST,
    ),
    _tested(
        'loss_is_never_compared',
        Edit(DIVERGENCE, 'DISPUTE in doubts or LOST in doubts', 'DISPUTE in doubts'),
        'harmless_error_of_a_majority_is_settled_by_a_comparison',
        LOST,
    ),
    _tested(
        'harmless_error_refuses_calls_at_once',
        Edit(DIVERGENCE, 'is_lasting = is_proven or', 'is_lasting = True or'),
        'harmless_error_of_a_majority_is_settled_by_a_comparison',
        LOST,
    ),
    _tested(
        'comparison_acquits_a_later_loss',
        Edit(FAILURES, 'max(self.lost.number, self._last_lost)', 'self.lost.number'),
        'comparison_does_not_acquit_a_node_of_a_later_loss',
        LOST,
    ),
    _tested(
        'two_histories_are_served',
        Edit(APPLIER, 'self.suspect(HISTORY, doubt)', 'pass'),
        'other_history_is_replayed_but_not_served_until_a_reset',
        PLAIN,
    ),
    _tested(
        'two_histories_cannot_be_accepted',
        Edit(APPLIER, 'self.trust(HISTORY)', 'pass'),
        'user_accepts_the_state_of_two_histories',
        PLAIN,
    ),
)
