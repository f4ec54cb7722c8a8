"""Mutants of the rule that a node with a changed source serves only after a digest."""

from tests.integration.mutants.mutant import Edit, Mutant

CHECK, WITNESSES = 'driver/edits/check.py', 'driver/edits/witnesses.py'
FINGERPRINTS, FILES = 'driver/edits/fingerprints.py', 'driver/edits/source_files.py'
STOP = 'driver/edits/clean_stop.py'


def _tested_in(file: str, *rows: tuple[str, Edit, str]) -> list[Mutant]:
    """Each row has the mutant's name, its edit, and the name of the test that states the rule."""
    path = f'tests/unit/objects/edits/{file}'
    return [
        Mutant(name, edit, test.replace('_', ' '), 0, killed_by=(path, f'test_{test}'))
        for name, edit, test in rows
    ]


EDITED_SOURCES = (
    *_tested_in(
        'test_fingerprints.py',
        (
            'fields_of_a_record_are_no_code',
            Edit(
                FINGERPRINTS,
                'return isinstance(member, ast.Assign | ast.AnnAssign)',
                'return False',
            ),
            'edit_of_what_a_command_reaches_is_refused_after_a_kill',
        ),
        (
            'class_of_the_state_is_a_record',
            Edit(FINGERPRINTS, 'if not is_state:', 'if True:'),
            'other_edits_start_after_a_kill',
        ),
        (
            'flag_excuses_no_edit',
            Edit(FINGERPRINTS, 'flags & walk.strings', '()'),
            'command_that_gains_a_flag_starts_after_a_kill',
        ),
        (
            'any_flag_excuses_an_edit',
            Edit(FINGERPRINTS, 'flags & walk.strings', 'flags'),
            'flag_of_another_command_excuses_no_edit',
        ),
        (
            'constructor_is_no_code',
            Edit(FILES, 'statement.name in _INITIALISERS', 'False'),
            'processors_of_a_state_machine_are_covered',
        ),
        (
            'same_files_are_parsed_again',
            Edit(FINGERPRINTS, 'return request.stored', 'pass'),
            'start_with_the_same_files_parses_nothing',
        ),
        (
            'missing_file_is_no_input',
            Edit(FILES, 'map(str, self._contents)', 'map(str, self._files)'),
            'module_that_appears_is_an_edit',
        ),
        (
            'files_are_read_at_each_start',
            Edit(FINGERPRINTS, 'maxsize=64', 'maxsize=0'),
            'fingerprints_are_those_of_the_imported_files',
        ),
    ),
    *_tested_in(
        'test_deployments.py',
        (
            'any_state_matches_the_stop',
            Edit(STOP, '.data.decode() == self._expected', ' is not None'),
            'clean_stop_decides_whether_a_replay_is_right',
        ),
        (
            'stop_outlives_the_next_run',
            Edit(
                CHECK,
                'else:\n            self._store(self._provenance)',
                'elif self._is_new:\n            self._store(self._provenance)',
            ),
            'stop_confirms_nothing_once_the_node_has_served_again',
        ),
        (
            'short_run_erases_the_stop',
            Edit(CHECK, 'return earlier', 'return None'),
            'start_without_a_quorum_keeps_the_earlier_stop',
        ),
        (
            'earlier_stop_goes_first',
            Edit(WITNESSES, 'if has_later_stop or other.stage is Stage.REPLAYING:', 'if False:'),
            'voter_that_stopped_last_goes_first',
        ),
        (
            'refusal_of_another_voter_is_ignored',
            Edit(CHECK, 'if poll.has_refusal_of(self._code.source):', 'if False:'),
            'refusal_of_the_only_voter_with_a_digest_holds_for_all',
        ),
        (
            'stop_is_forgotten_too_early',
            Edit(
                CHECK,
                'self._must_poll = False\n        # Give',
                'self._stop_check = None\n        # Give',
            ),
            'stop_counts_until_its_voter_has_become_a_witness',
        ),
        (
            'all_voters_must_have_stopped',
            Edit(WITNESSES, 'self.is_majority(stopped) or', 'stopped == self.size or'),
            'majority_of_clean_stops_suffices',
        ),
        (
            'silent_voter_counts_as_killed',
            Edit(WITNESSES, 'stopped + len(self.silent)', 'stopped'),
            'voters_wait_for_a_silent_one_whose_stop_could_confirm_them',
        ),
        (
            'late_entry_counts_as_a_new_call',
            Edit(CHECK, 'self._replayed |= self._called', 'pass'),
            'all_killed_voters_refuse_an_edit_until_the_previous_version_has_run',
        ),
        (
            'timer_needs_no_digest',
            Edit('driver/apply/applier.py', 'self.on_commands([action])', 'pass'),
            'replayed_timer_counts_as_its_command',
        ),
        (
            'variable_accepts_any_version',
            Edit(CHECK, 'accepted and accepted == self._name_version(previous)', 'accepted'),
            'variable_in_the_error_accepts_only_that_version',
        ),
        (
            'unconfirmed_replay_is_served',
            Edit(CHECK, 'self._applier.suspect(CHECK, _UNCONFIRMED)', 'pass'),
            'no_read_sees_a_replay_that_is_refused',
        ),
        (
            'unconfirmed_version_is_activated',
            Edit('driver/background/upgrades.py', 'report.source.may_be_refused', 'False'),
            'refused_version_is_not_activated',
        ),
        (
            'witness_confirms_any_state',
            Edit(WITNESSES, 'if own.text == other.text:', 'if True:'),
            'running_voter_decides_whether_a_replay_is_right',
        ),
        (
            'restart_ends_the_refusal_of_a_new_node',
            Edit(
                CHECK,
                'await self._store_durably(self._provenance)\n        # Let',
                'pass\n        # Let',
            ),
            'running_voter_decides_whether_a_replay_is_right',
        ),
        (
            'restart_forgets_the_first_call',
            Edit(CHECK, 'self._code.commands | unconfirmed', 'self._code.commands'),
            'first_call_of_an_edited_command_is_compared',
        ),
        (
            'every_call_is_compared',
            Edit(CHECK, 'self._watched - called', 'self._watched'),
            'only_the_first_call_is_compared_and_only_with_one_witness',
        ),
        (
            'all_members_pause_for_a_witness',
            Edit('driver/checks/verification.py', 'if not is_for_all and', 'if False and'),
            'only_the_first_call_is_compared_and_only_with_one_witness',
        ),
        (
            'wrong_stop_outweighs_a_witness',
            Edit(WITNESSES, 'if each[1].was_running_at(index, entry)', 'if False'),
            'rollback_repairs_a_node_that_was_stopped_with_a_wrong_state',
        ),
        (
            'restarted_voter_vouches_for_a_result',
            Edit(WITNESSES, 'if since is not None:', 'if False:'),
            'voter_that_has_restarted_too_cannot_confirm_a_changed_result',
        ),
        (
            'wrong_state_records_its_results',
            Edit('driver/apply/checksums.py', 'else NO_SOURCE', 'else self.source'),
            'changed_result_with_the_same_source_is_a_problem_until_it_is_undone',
        ),
        (
            'old_wording_counts_for_ever',
            Edit(
                CHECK,
                'if recorded.source not in (self._previous.source, self._code.source):',
                'if False:',
            ),
            'reworded_result_raises_no_alarm_at_a_later_restart',
        ),
        (
            'changed_result_is_no_edit',
            Edit(CHECK, '| self._with_changed_results', '| set()'),
            'changed_result_counts_as_an_edit_after_a_kill',
        ),
    ),
)
