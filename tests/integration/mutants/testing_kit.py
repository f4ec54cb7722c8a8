"""Mutants of the testing kit, with each of which a wrong test passes, or a correct one fails."""

from tests.integration.mutants.mutant import Edit, Mutant

UNREAD = 'tests/unit/testing/simulation/test_unread_errors.py'
ATTRIBUTES = 'tests/unit/testing/test_attributes.py'
ARGUMENTS = 'tests/unit/testing/simulation/test_node_arguments.py'
ANY_ERROR = UNREAD, 'test_any_error_of_a_call_a_task_or_a_timer_fails_the_test'
ONLY_MISTAKES = UNREAD, 'test_only_a_mistake_fails_the_test_where_raising_is_an_outcome'

TESTING_KIT = (
    Mutant(
        'history_counts_as_a_reader',
        Edit('../testing/simulation/life.py', 'error = peek_error(call)', 'error = call.error'),
        'the checks of the simulator do not read an error for the test',
        0,
        killed_by=ONLY_MISTAKES,
    ),
    Mutant(
        'kept_task_is_not_seen',
        Edit('../testing/simulation/process.py', 'self._tasks.add(task)', 'pass'),
        'the error of a task that the application keeps fails the test',
        0,
        killed_by=ANY_ERROR,
    ),
    Mutant(
        'cancel_hides_a_failed_task',
        Edit('../testing/simulation/process.py', 'if not has_unread_error(self):', 'if True:'),
        'cancelling a task does not read its error',
        0,
        killed_by=ONLY_MISTAKES,
    ),
    Mutant(
        'rejection_of_a_client_fails_the_test',
        Edit(
            '../testing/simulation/unread.py',
            'return self._has_command_made_mistake',
            'return True',
        ),
        'a command may reject the call of a client',
        0,
        killed_by=ONLY_MISTAKES,
    ),
    Mutant(
        'declared_exception_fails_the_test',
        Edit('../testing/simulation/unread.py', ' or _is_declared(error):', ':'),
        'a declared exception is an outcome',
        0,
        killed_by=(UNREAD, 'test_declared_exception_fails_no_test'),
    ),
    Mutant(
        'crash_leaves_a_handled_error_unread',
        Edit('../testing/simulation/simulated_cluster.py', '_ = call.error', '_ = None'),
        'a crash between an error and its handler fails no test',
        0,
        killed_by=(UNREAD, 'test_error_that_a_crash_keeps_from_its_handler_fails_no_test'),
    ),
    Mutant(
        'settle_ignores_attributes',
        Edit(
            '../testing/invariants/liveness.py',
            '    _check_attributes(checker, members)',
            '    pass',
        ),
        'settle compares state machines without snapshots',
        0,
        killed_by=(ATTRIBUTES, 'test_different_data_fails'),
    ),
    Mutant(
        'settle_compares_a_cache',
        Edit('../testing/invariants/attributes.py', 'self.local.add(name)', 'continue'),
        'an attribute that other code changes is no replicated state',
        0,
        killed_by=(ATTRIBUTES, 'test_attribute_that_other_code_changes_is_local'),
    ),
    Mutant(
        'large_cache_is_compared',
        Edit('../testing/invariants/attributes.py', 'self.outline != other.outline', 'False'),
        'a new length shows a change while the encoding is throttled',
        0,
        killed_by=(ATTRIBUTES, 'test_large_attribute_to_which_other_code_adds_is_local'),
    ),
    Mutant(
        'drawn_faults_hit_three_nodes',
        Edit('../testing/faults/fault.py', '% len(names)]', '% len(names[:3])]'),
        'drawn faults hit whichever nodes the simulation has',
        0,
        killed_by=(ARGUMENTS, 'test_drawn_faults_hit_all_nodes_whatever_their_names'),
    ),
    Mutant(
        'single_group_cuts_nothing',
        Edit('../testing/simulation/simulation.py', 'if len(named) == 1:', 'if False:'),
        'a single group is cut off',
        0,
        killed_by=(ARGUMENTS, 'test_single_group_is_cut_off_from_all_other_nodes_and_clients'),
    ),
    Mutant(
        'misspelt_link_passes',
        Edit('../testing/simulation/network.py', 'self._targets - self._optional', 'set()'),
        'a link of a name that never existed fails the test',
        0,
        killed_by=(ARGUMENTS, 'test_link_of_a_name_that_never_existed_fails_the_test_once'),
    ),
    Mutant(
        'check_of_commands_passes_a_typo',
        Edit('../testing/determinism/check.py', 'if isinstance(error, MISTAKES):', 'if False:'),
        'check_commands fails on a typo',
        0,
        killed_by=('tests/integration/testing/test_check_commands.py', 'test_typo_fails_the_check'),
    ),
)
