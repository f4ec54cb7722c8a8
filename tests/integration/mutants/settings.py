"""Mutants of the rules for edited settings, blocking bulk calls, and calls inside processors."""

from tests.integration.mutants.mutant import Edit, Mutant

KEEPER, BULK = '../objects/settings.py', 'calls/bulk.py'

ROLLOUTS = 'tests/unit/objects/upgrades/test_edited_settings.py'
ONE_NODE = 'tests/unit/collections/test_settings.py'
BULK_CALLS = 'tests/unit/objects/methods/test_bulk.py'
NESTED = 'tests/unit/raft/node/commands/test_refused_follow_ups.py'


def _tested(name: str, edit: Edit, test: str, file: str = ROLLOUTS) -> Mutant:
    """The name of the test states the rule."""
    return Mutant(name, edit, test.replace('_', ' '), 0, killed_by=(file, f'test_{test}'))


SETTINGS = (
    _tested(
        'old_node_reverts_a_setting',
        Edit(
            KEEPER,
            'is_edited = own is not None and not is_unchanged',
            'is_edited = not is_unchanged',
        ),
        'limit_follows_the_latest_edit',
    ),
    _tested(
        'replaced_nodes_deploy_no_setting',
        Edit(KEEPER, 'is_edited or is_unanimous or', 'is_edited or'),
        'limit_follows_the_latest_edit',
    ),
    _tested(
        'each_node_deploys_a_setting_again',
        Edit(
            KEEPER,
            'if _find_deployed(by_node.values()) == {value}:',
            'if is_unchanged and _find_deployed(by_node.values()) == {value}:',
        ),
        'limit_follows_the_latest_edit',
    ),
    _tested(
        'setting_waits_for_all_voters',
        Edit(KEEPER, 'is_due = is_edited or ', 'is_due = '),
        'edit_is_in_effect_when_the_node_is_ready_although_a_voter_is_down',
    ),
    _tested(
        'replica_deploys_a_setting',
        Edit(KEEPER, ' or self._node_id not in voters:', ':'),
        'argument_of_a_replica_has_no_effect',
    ),
    _tested(
        'first_announcement_of_a_setting_prevails',
        Edit(KEEPER, 'latest if is_stored else 0', '0'),
        'argument_that_prevails_is_deployed_if_the_first_ones_differ',
    ),
    _tested(
        'upgrade_of_the_library_undoes_a_resize',
        Edit(KEEPER, 'bool(by_node) and', 'True and'),
        'limit_from_an_earlier_release_stays_until_the_next_edit',
    ),
    _tested(
        'setting_of_an_inactive_part_is_deployed',
        Edit(KEEPER, ' and (setting.is_active or is_stored):', ':'),
        'new_part_gets_the_argument_that_replaces_its_default',
    ),
    _tested(
        'edited_barrier_is_ignored',
        Edit(KEEPER, 'self._refuse_fixed_edits()', 'pass'),
        'edited_barrier_stops_the_node_until_the_edit_is_undone',
        ONE_NODE,
    ),
    _tested(
        'blocking_bulk_call_streams_a_list',
        Edit(BULK, 'if _has_length(commands):', 'if False:'),
        'blocking_call_applies_a_collection_before_it_returns',
        BULK_CALLS,
    ),
    _tested(
        'blocking_bulk_call_drains_an_iterator',
        Edit(BULK, 'if _has_length(commands):', 'if True:'),
        'blocking_call_streams_an_input_of_unknown_length',
        BULK_CALLS,
    ),
    _tested(
        'nested_enqueue_returns_text',
        Edit('node.py', 'running.protocol_version < NESTED_CALLS_RAISE', 'True'),
        'refused_enqueue_fails_the_command',
        NESTED,
    ),
    _tested(
        'nested_enqueue_raises_in_old_logs',
        Edit('node.py', 'running.protocol_version < NESTED_CALLS_RAISE', 'False'),
        'earlier_protocol_returns_the_refusal_as_text',
        NESTED,
    ),
)
