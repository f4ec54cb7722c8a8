"""Mutants of the rule that a learner without the code for its log is not promoted."""

from tests.integration.mutants.mutant import Edit, Mutant

RULE = 'driver/runtime/missing_code.py'
TESTS = 'tests/unit/raft/node/membership/test_missing_code.py'

NEWCOMERS = (
    Mutant(
        'learner_without_a_handler_acknowledges',
        Edit(RULE, 'if self._lacks_handler(payload):', 'if False:'),
        'a learner withholds its acknowledgements while it lacks a handler',
        0,
        killed_by=(TESTS, 'test_newcomers_without_the_code_are_dropped'),
    ),
    Mutant(
        'learner_without_restore_acknowledges',
        Edit(RULE, 'can_snapshot else snapshot.index', 'can_snapshot else 0'),
        'a learner withholds its acknowledgements while it cannot restore a snapshot',
        0,
        killed_by=(TESTS, 'test_newcomers_without_the_code_are_dropped'),
    ),
    Mutant(
        'acknowledgement_needs_a_handler',
        Edit(RULE, ' or is_acknowledgement(command):', ':'),
        'an entry that calls no handler delays no promotion',
        0,
        killed_by=(TESTS, 'test_slow_newcomer_is_promoted_before_it_has_applied_the_log'),
    ),
    Mutant(
        'skipped_command_blocks_the_promotion',
        Edit(RULE, 'if self._index <= self._applier.applied_index:', 'if not self._index:'),
        'a learner acknowledges again once it has skipped the command',
        0,
        killed_by=(TESTS, 'test_newcomer_joins_once_it_has_skipped_the_command'),
    ),
)
