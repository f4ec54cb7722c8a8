"""Mutants of the rules on inactive attributes, new time zone data, and contained stores."""

from tests.integration.mutants.mutant import Edit, Mutant

WRITES, DETECTOR = 'driver/edits/inactive_writes.py', '../objects/upgrades/discarded_writes.py'
ADMISSION, CHECK = 'driver/requests/command_check.py', 'driver/edits/check.py'
GUARDS, ATTRIBUTES = 'guards/machines.py', '../objects/attributes.py'


def _tested_in(file: str, *rows: tuple[str, Edit, str]) -> list[Mutant]:
    """Each row has the mutant's name, its edit, and the name of the test that states the rule."""
    return [
        Mutant(
            name, edit, test.replace('_', ' '), 0, killed_by=(f'tests/unit/{file}', f'test_{test}')
        )
        for name, edit, test in rows
    ]


ROLLOUTS = (
    *_tested_in(
        'objects/edits/test_inactive_writes.py',
        (
            'inactive_write_is_acknowledged',
            Edit(WRITES, 'self._applier.suspect(CHECK, _UNDECIDED)', 'pass'),
            'first_upgraded_node_stops_instead_of_acknowledging_the_write',
        ),
        (
            'inactive_write_is_judged_without_replies',
            Edit(WRITES, 'if not poll.is_majority(len(', 'if 0 and not poll.is_majority(len('),
            'node_decides_only_once_a_majority_has_replied',
        ),
        (
            'one_old_voter_stops_the_upgraded_ones',
            Edit(WRITES, 'return poll.is_majority(sum(', 'return bool(sum('),
            'two_upgraded_nodes_keep_the_quorum_and_name_the_third',
        ),
        (
            'held_node_accepts_an_inactive_write',
            Edit(WRITES, 'self._check.refuse_until_active(write)', 'pass'),
            'held_nodes_refuse_only_that_command_until_the_activation',
        ),
        (
            'call_in_the_log_acknowledges_an_inactive_write',
            Edit('driver/requests/commands.py', 'outcome.substitute or outcome', 'outcome'),
            'calls_in_the_log_fail_without_inviting_a_retry',
        ),
        (
            'bulk_call_acknowledges_an_inactive_write',
            Edit('driver/requests/rounds.py', 'outcome.substitute or outcome', 'outcome'),
            'bulk_call_reports_the_write_as_applied_but_failed',
        ),
        (
            'inactive_write_hides_the_error_of_its_command',
            Edit(WRITES, ' and outcome.error is None and', ' and'),
            'command_that_raises_keeps_its_own_error',
        ),
        (
            'false_condition_counts_as_an_inactive_write',
            Edit(WRITES, ' and not is_condition_false:', ':'),
            'call_whose_condition_is_false_is_not_reported_as_applied',
        ),
        (
            'write_to_a_new_field_is_acknowledged',
            Edit(DETECTOR, 'write = self._find_field_write(run, rules)', 'write = None'),
            'write_to_a_new_field_stops_the_first_upgraded_node',
        ),
        (
            'earlier_value_of_a_new_field_counts_as_a_write',
            Edit(DETECTOR, 'in self._values - before:', 'in self._values:'),
            'held_nodes_refuse_only_the_command_that_writes_to_a_new_field',
        ),
        (
            'activation_of_a_field_ends_no_refusal',
            Edit(ADMISSION, 'return fields[write.field] <= write.namesakes', 'return True'),
            'held_nodes_refuse_only_the_command_that_writes_to_a_new_field',
        ),
        (
            'infinite_default_counts_as_a_write',
            Edit(DETECTOR, 'self._values -= self._downgrade(activated)[1]', 'pass'),
            'field_that_its_record_fills_is_not_a_write',
        ),
        (
            'hook_counts_as_a_write',
            Edit(ATTRIBUTES, 'form.runs_code or form.is_model', 'form.is_model'),
            'field_that_its_record_fills_is_not_a_write',
        ),
        (
            'validator_counts_as_a_write',
            Edit(ATTRIBUTES, 'form.is_model or form.is_validated', 'False'),
            'field_that_a_pydantic_validator_fills_is_not_a_write',
        ),
        (
            'converter_counts_as_a_write',
            Edit(ATTRIBUTES, 'is_attrs(form.cls)', 'False'),
            'field_that_its_record_fills_is_not_a_write',
        ),
        (
            'long_attribute_is_searched_for_new_fields',
            Edit(DETECTOR, 'len(text) <= MAX_FIELD_SEARCH_SIZE', 'True'),
            'new_field_in_a_long_list_adds_little_work_to_a_command',
        ),
        (
            'conditional_form_may_write_to_an_inactive_attribute',
            Edit(ADMISSION, '.get(action.removesuffix(CONDITIONAL))', '.get(action)'),
            'command_that_wrote_in_the_replay_is_refused_from_its_first_call',
        ),
        (
            'activation_ends_no_refusal',
            Edit(ADMISSION, ' and lacks_target(active, write) else', ' else'),
            'replay_from_before_the_activation_refuses_nothing',
        ),
        (
            'next_command_is_blamed_for_an_inactive_write',
            Edit(
                DETECTOR,
                'self._samples = None\n                self._report(',
                'pass\n                self._report(',
            ),
            'command_that_wrote_in_the_replay_is_refused_from_its_first_call',
        ),
    ),
    *_tested_in(
        'objects/edits/test_zone_data.py',
        (
            'dates_need_no_zone_data',
            Edit(CHECK, 'has_dates(program)', 'False'),
            'replay_that_computes_another_offset_is_refused',
        ),
        (
            'import_of_zoneinfo_needs_no_zone_data',
            Edit(CHECK, 'self._code.imports_zones', 'False'),
            'command_that_looks_up_a_zone_counts_and_the_variable_accepts_it',
        ),
        (
            'accepted_edit_accepts_all_zone_data',
            Edit(CHECK, 'return self._code.source + suffix', 'return self._code.source'),
            'command_that_looks_up_a_zone_counts_and_the_variable_accepts_it',
        ),
        (
            'every_program_depends_on_zone_data',
            Edit(CHECK, ' or has_dates(program)', ' or True'),
            'program_without_dates_ignores_the_zone_data',
        ),
    ),
    *_tested_in(
        'raft/node/lifecycle/test_new_machines.py',
        (
            'processor_may_write_outside_the_snapshot',
            Edit(GUARDS, 'return id(container) in seen', 'return True'),
            'processor_that_writes_outside_the_snapshot_is_refused',
        ),
        (
            'variables_of_a_snapshot_are_outside',
            Edit(GUARDS, 'pending += _find_named(value, type(machine))', 'pass'),
            'processor_may_write_where_a_snapshot_can_reach',
        ),
    ),
    *_tested_in(
        'machines/kv/test_contained_store.py',
        (
            'wrapped_expire_is_never_sent',
            Edit(GUARDS, 'pending += _find_wrapped(handler)', 'pass'),
            'keys_of_a_contained_store_expire_in_an_idle_cluster',
        ),
    ),
)
