"""Mutants of the default transport, the spelling of URLs, the log of problems, and shell input."""

from tests.integration.mutants.mutant import Edit, Mutant

PROBLEM_LOG = 'driver/monitoring/problem_log.py'
LOG_TESTS = 'tests/unit/raft/node/monitoring/test_problem_log.py'
VALUE_TESTS = 'tests/unit/cli/test_values.py'

FIRST_USE = (
    Mutant(
        'stopped_node_keeps_its_address',
        Edit('driver/lifecycle.py', '            self.receiver.stop()', '            pass'),
        'a node without a sender has its address only while it runs',
        0,
        killed_by=(
            'tests/unit/raft/node/transport/test_default_transport.py',
            'test_address_is_taken_only_while_its_node_runs',
        ),
    ),
    Mutant(
        'reports_keep_their_spelling',
        Edit('driver/monitoring/reports.py', 'spell(report.status)', 'report.status'),
        'a node spells every URL like its own one',
        0,
        killed_by=(
            'tests/unit/raft/node/test_url_spelling.py',
            'test_node_has_one_spelling_in_statuses_reports_and_metrics',
        ),
    ),
    Mutant(
        'new_term_clears_a_dead_voter',
        Edit(PROBLEM_LOG, 'if is_from_ended_term and self._led_term is not None:', 'if False:'),
        'a problem is not logged as solved before a check can tell',
        0,
        killed_by=(
            LOG_TESTS,
            'test_leader_that_is_elected_again_gives_no_all_clear_for_a_dead_voter',
        ),
    ),
    Mutant(
        'outage_clears_the_peers',
        Edit(PROBLEM_LOG, "if kind == 'peers' and not has_checked_peers:", 'if False:'),
        'a problem is not logged as solved before a check can tell',
        0,
        killed_by=(LOG_TESTS, 'test_node_without_a_leader_gives_no_all_clear_for_its_peers'),
    ),
    Mutant(
        'any_host_is_guessed_to_be_http',
        Edit('../cli/urls.py', 'if address and is_loopback(address[1]):', 'if address:'),
        'no token crosses a network unencrypted because of a guess',
        0,
        killed_by=(VALUE_TESTS, 'test_guessed_scheme_is_unencrypted_only_on_this_machine'),
    ),
    Mutant(
        'dash_is_stored_as_text',
        Edit('../cli/kv.py', "        if text == '-':", '        if False:'),
        '`kv put - --text` does not replace a value with a dash',
        0,
        killed_by=(VALUE_TESTS, 'test_value_that_would_be_stored_wrongly_is_refused'),
    ),
)
