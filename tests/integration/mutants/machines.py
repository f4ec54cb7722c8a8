"""Mutants of the rules that refuse a misused state machine, and of the restart in place."""

from tests.integration.mutants.mutant import Edit, Mutant

GUARDS, UNAWAITED = 'guards/machines.py', 'guards/unawaited.py'
MACHINE, OPERATIONS = 'driver/apply/machine.py', 'driver/operations.py'
RUNTIME, HANDLERS = 'driver/runtime/runtime.py', 'commands/handlers.py'
OBJECT, READS = '../objects/machine.py', '../objects/mistaken_reads.py'
COMPARISON = '../objects/codec/comparison.py'


def _tested_in(file: str, *rows: tuple[str, Edit, str]) -> list[Mutant]:
    """Each row has the mutant's name, its edit, and the name of the test that states the rule."""
    return [
        Mutant(
            name, edit, test.replace('_', ' '), 0, killed_by=(f'tests/unit/{file}', f'test_{test}')
        )
        for name, edit, test in rows
    ]


MACHINES = (
    *_tested_in(
        'raft/node/lifecycle/test_new_machines.py',
        (
            'machine_is_reused',
            Edit(GUARDS, 'if id(machine) in _in_use:', 'if False:'),
            'machine_of_another_node_is_refused',
        ),
        (
            'machine_with_slots_is_reused',
            Edit(GUARDS, '_in_use[id(machine)] = holder', 'pass'),
            'machine_of_another_node_is_refused',
        ),
        (
            'filled_machine_starts',
            Edit(GUARDS, '= _read_state(machine) != given', '= False'),
            'filled_machine_is_refused_and_keeps_its_data',
        ),
        (
            'refusal_empties_a_filled_machine',
            Edit(GUARDS, 'machine.restore(given)', 'pass'),
            'filled_machine_is_refused_and_keeps_its_data',
        ),
        (
            'start_resets_a_blank_machine',
            Edit(GUARDS, 'if _is_blank(given):', 'if False:'),
            'start_does_not_reset_a_blank_machine',
        ),
        (
            'restore_leaves_a_processor_behind',
            Edit(MACHINE, "(machine, self._handlers, 'restore')", "(machine, {}, 'restore')"),
            'node_stops_if_restore_replaces_the_object_of_a_processor',
        ),
        (
            'reset_leaves_a_processor_behind',
            Edit(MACHINE, "self._handlers, 'reset')", "{}, 'reset')"),
            'node_stops_if_reset_replaces_the_object_of_a_processor',
        ),
        (
            'start_leaves_a_processor_behind',
            Edit(GUARDS, "(machine, handlers, 'reset')", "(machine, {}, 'reset')"),
            'start_is_refused_if_its_own_reset_replaces_the_object_of_a_processor',
        ),
        (
            'rebuilt_facade_is_refused',
            Edit(GUARDS, ' and not _is_facade(value, machine, holder):', ':'),
            'restore_may_rebuild_a_facade_and_the_queries',
        ),
    ),
    *_tested_in(
        'raft/node/test_overrides.py',
        (
            'override_of_restore_is_skipped',
            Edit(MACHINE, "'restore_in_steps', 'restore'", "'restore_in_steps'"),
            'override_of_restore_is_called',
        ),
        (
            'empty_restore_is_inherited',
            Edit(
                'interfaces.py',
                '    @abstractmethod\n    def restore(',
                '    @(lambda it: it)\n    def restore(',
            ),
            'machine_cannot_inherit_an_empty_method',
        ),
    ),
    *_tested_in(
        'raft/node/membership/test_removal.py',
        (
            'second_detach_erases_a_storage',
            Edit(OPERATIONS, ' or has_stored_data:', ':'),
            'second_detach_never_erases_a_storage',
        ),
    ),
    *_tested_in(
        'raft/node/processors/test_plain_processors.py',
        (
            'reset_repeats_plain_commands',
            Edit(OPERATIONS, '(history.has_commands or history', '(history'),
            'reset_is_refused_until_the_effects_are_cleared',
        ),
        (
            'reset_ignores_leftovers',
            Edit(OPERATIONS, ' or history.has_leftovers):', '):'),
            'node_that_a_second_detach_has_erased_is_attached_only_once_it_is_cleared',
        ),
        (
            'node_with_leftovers_is_attached',
            Edit(RUNTIME, 'reply = replace(reply, is_empty=False)', 'pass'),
            'node_that_a_second_detach_has_erased_is_attached_only_once_it_is_cleared',
        ),
    ),
    *_tested_in(
        'raft/node/lifecycle/test_fatal_errors.py',
        (
            'restart_keeps_a_state_that_is_ahead',
            Edit('node.py', 'if self._applier.machine.is_ahead:', 'if False:'),
            'node_that_applied_more_than_it_stored_replays_its_log_at_the_next_start',
        ),
        (
            'restart_repeats_plain_commands',
            Edit(RUNTIME, 'and applier.machine.can_undo and', 'and'),
            'plain_processors_cannot_restart_if_they_applied_more_than_is_stored',
        ),
    ),
    *_tested_in(
        'raft/node/processors/test_context_variables.py',
        (
            'run_keeps_its_first_callers_variables',
            Edit('driver/lifecycle.py', 'else self._creator_context.copy()', 'else copy_context()'),
            'functions_see_the_variables_of_the_starter_or_else_of_the_creator',
        ),
        (
            'watch_sees_a_callers_variables',
            Edit(
                'driver/requests/watches.py',
                'context = self._context.copy()',
                'context = copy_context()',
            ),
            'functions_see_the_variables_of_the_starter_or_else_of_the_creator',
        ),
        (
            'commands_see_the_variables_of_a_capture',
            Edit(
                'driver/apply/capture.py',
                'self.context.copy().run(self._on_resume)',
                'self._on_resume()',
            ),
            'commands_that_waited_for_a_capture_do_not_see_the_variables_of_its_caller',
        ),
    ),
    *_tested_in(
        'raft/node/processors/test_local_queries_inside_processors.py',
        (
            'stop_refuses_a_processors_helper',
            Edit('node.py', 'if self._is_finishing_processor:', 'if False:'),
            'stop_serves_local_queries_until_the_running_processor_has_returned',
        ),
    ),
    *_tested_in(
        'raft/node/commands/test_results.py',
        (
            'json_changes_a_result',
            Edit('commands/results.py', "check_round_trip(value, decoded, 'result')", 'pass'),
            'result_that_json_would_change_is_refused_with_its_place',
        ),
    ),
    *_tested_in(
        'objects/methods/test_unawaited_calls.py',
        (
            'generator_counts_as_a_function',
            Edit(UNAWAITED, 'if is_generator(function):', 'if False:'),
            'function_that_would_never_run_is_refused_at_once',
        ),
        (
            'async_check_counts_as_a_function',
            Edit(UNAWAITED, 'if is_async(function):', 'if False:'),
            'function_that_would_never_run_is_refused_at_once',
        ),
        (
            'generator_counts_as_a_result',
            Edit(UNAWAITED, 'GeneratorType | AsyncGeneratorType', 'AsyncGeneratorType'),
            'command_is_refused_if_its_check_has_not_run',
        ),
        (
            'timer_is_refused_in_a_replay',
            Edit(HANDLERS, ' and not is_in_handler():', ':'),
            'timer_whose_validation_has_not_run_is_set_as_by_earlier_releases',
        ),
    ),
    *_tested_in(
        'objects/methods/test_resizing_reads.py',
        (
            'lookup_leaves_its_key',
            Edit(READS, 'while len(value) > before:', 'while False:'),
            'lookup_leaves_no_key',
        ),
        (
            'query_may_resize_the_state',
            Edit(READS, '    if mistakes:', '    if False:'),
            'query_that_removes_an_item_fails',
        ),
        (
            'query_may_assign_a_scalar',
            Edit(READS, 'MEASURED or type(value) in SCALARS', 'MEASURED'),
            'query_that_assigns_fails_and_changes_nothing',
        ),
        (
            'assignment_of_a_query_stays',
            Edit(READS, 'object.__setattr__(reduce(getattr, parents, root), name, value)', 'pass'),
            'query_that_assigns_fails_and_changes_nothing',
        ),
    ),
    *_tested_in(
        'raft/node/lifecycle/test_nested_turns.py',
        (
            'query_undoes_a_command',
            Edit(READS, ' and count_writes() == writes:', ':'),
            'keys_stay_that_a_command_adds_during_a_query',
        ),
    ),
    *_tested_in(
        'objects/methods/test_other_decorators.py',
        (
            'outer_decorator_is_skipped',
            Edit('../_parts.py', 'MARK, None) is method:', 'MARK, None) is False:'),
            'node_and_proxy_refuse_a_decorator_above',
        ),
    ),
    *_tested_in(
        'objects/test_parts.py',
        (
            'special_method_is_a_command',
            Edit('../objects/methods.py', 'if function.__name__ in _NOT_AWAITED:', 'if False:'),
            'method_that_python_calls_without_await_is_refused',
        ),
    ),
    *_tested_in(
        'objects/codec/test_copying.py',
        (
            'snapshot_drops_a_cached_property',
            Edit(COMPARISON, 'any(_is_stale(each, name) for each in values):', 'False:'),
            'cache_is_compared_with_a_fresh_result',
        ),
        (
            'cache_of_objects_fails_snapshots',
            Edit(COMPARISON, ' and fresh == member.func(instance))', ')'),
            'cache_is_compared_with_a_fresh_result',
        ),
    ),
    *_tested_in(
        'objects/cluster/test_cluster.py',
        (
            'new_cluster_erases_a_filled_object',
            Edit(OBJECT, '            self._check_adopted(adopted)', '            pass'),
            'new_cluster_never_erases_the_data_that_one_node_was_given',
        ),
        (
            'later_node_needs_the_first_defaults',
            Edit(OBJECT, 'if self._is_replaying():', 'if False:'),
            'node_that_joins_later_may_have_other_defaults',
        ),
    ),
)
