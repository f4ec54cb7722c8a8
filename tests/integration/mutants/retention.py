"""Mutants of how long things are kept: keys that have expired, and the results of commands."""

from tests.integration.mutants.mutant import Edit, Mutant

RESULTS, SESSIONS = 'driver/background/results.py', 'core/sessions.py'
STORE = '../machines/kv/store.py'
MASS_EXPIRY = 'tests/unit/machines/kv/test_mass_expiry.py'

RETAINED = (
    Mutant(
        'deletes_all_expired_keys_at_once',
        Edit(STORE, '        while remaining > 0:', '        while True:'),
        'a command deletes a limited number of expired keys',
        0,
        killed_by=(MASS_EXPIRY, 'test_each_command_deletes_the_earliest_ones'),
    ),
    Mutant(
        'expired_keys_stay_in_old_logs',
        Edit(
            STORE,
            'if context.protocol_version < LIMITED_EXPIRY:\n                self._delete_all',
            'if False:\n                self._delete_all',
        ),
        'a log of an earlier release leads to the same state',
        0,
        killed_by=(
            'tests/unit/machines/kv/test_release_1.py',
            'test_log_of_release_1_leads_to_the_same_state',
        ),
    ),
    Mutant(
        'results_of_clients_that_left_stay',
        Edit(RESULTS, '        if now >= self._sent_at + RETRY_DELAY:', '        if False:'),
        'the results that all nodes keep for retries have a limit in total',
        0,
        killed_by=(
            'tests/unit/raft/node/sessions/test_retained_results.py',
            'test_results_of_clients_that_have_left_are_limited_in_total',
        ),
    ),
    Mutant(
        'results_are_given_up_before_they_exist',
        Edit(
            SESSIONS,
            'lowest_pending = newest + 1',
            'lowest_pending = newest + 2',
        ),
        'the leader acknowledges only results of commands that were applied',
        0,
        killed_by=(
            'tests/unit/simulation/test_retained_results.py',
            'test_command_after_the_results_that_were_given_up_is_still_applied',
        ),
    ),
    Mutant(
        'overtakes_commands_beside_release_2',
        Edit(RESULTS, 'or self._protocol_version >= ACKNOWLEDGED_GAPS', 'or True'),
        'a leader gives a node of release 2 no cause to apply a command twice',
        0,
        killed_by=(
            'tests/unit/raft/node/sessions/test_overtaken_commands.py',
            'test_no_command_is_overtaken_while_protocol_2_is_active',
        ),
    ),
    Mutant(
        'log_lists_all_detached_nodes',
        Edit('core/joint.py', '        kept = kept[-DETACHED_LIMIT:]', '        pass'),
        'a configuration does not grow with the number of earlier members',
        0,
        killed_by=(
            'tests/unit/raft/core/membership/test_detached_nodes.py',
            'test_node_that_was_detached_first_is_forgotten',
        ),
    ),
)
