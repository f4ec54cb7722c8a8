"""Mutants of the rules that keep a natural mistake from giving a wrong result."""

from tests.integration.mutants.mutant import Edit, Mutant

ATTRIBUTES = '../objects/attributes.py'
ADDED_PARTS = 'tests/unit/objects/upgrades/test_added_parts.py'

SILENT_MISTAKES = (
    Mutant(
        'result_is_shared_with_the_state',
        Edit('driver/apply/entries.py', 'if handler.may_share_results and size:', 'if False:'),
        'a result shows the state directly after its command',
        0,
        killed_by=(
            'tests/unit/raft/node/commands/test_results.py',
            'test_later_command_does_not_change_a_result',
        ),
    ),
    Mutant(
        'added_part_ignores_its_factory',
        Edit(ATTRIBUTES, 'overrides[name] = passed', 'pass'),
        'an added part starts with the arguments of its factory',
        0,
        killed_by=(ADDED_PARTS, 'test_added_part_has_the_arguments_of_its_factory'),
    ),
    Mutant(
        'edited_factory_changes_the_past',
        Edit(ATTRIBUTES, 'return activated.encode()', 'pass'),
        'a replay adds a part with the values in the active schema',
        0,
        killed_by=(ADDED_PARTS, 'test_later_edit_of_the_factory_does_not_change_the_past'),
    ),
    Mutant(
        'rest_trusts_an_edited_result',
        Edit('../http/rest/routes.py', 'is_handwritten.set(True)', 'is_handwritten.set(False)'),
        'REST validates a model, even if it was a result',
        0,
        killed_by=(
            'tests/integration/objects/test_validated_json.py',
            'test_result_that_rest_sends_back_is_validated',
        ),
    ),
    Mutant(
        'migration_drops_unlisted_flags',
        Edit('../objects/migration.py', 'if contents.changes and changes', 'if False and changes'),
        'a conversion drops feature flags only if it is told which ones stay',
        0,
        killed_by=(
            'tests/unit/objects/upgrades/test_migration.py',
            'test_flags_are_dropped_only_if_the_call_lists_those_that_stay',
        ),
    ),
)
