"""Mutants of the refusal of ambiguous transactions, and of the export of leases."""

from tests.integration.mutants.mutant import Edit, Mutant

KV = '../machines/kv'
AMBIGUOUS = 'tests/unit/machines/kv/test_ambiguous_transactions.py'
TRANSFER = 'tests/unit/cli/test_kv_transfer.py'

TRANSACTIONS = (
    Mutant(
        'ambiguous_transaction_enters_the_log',
        Edit(f'{KV}/machine.py', 'decode=Raw, validate=validate)', 'decode=Raw)'),
        'the receiving node refuses an ambiguous transaction',
        0,
        killed_by=(
            AMBIGUOUS,
            'test_ambiguous_transaction_is_refused_before_the_log_beside_older_nodes',
        ),
    ),
    Mutant(
        'comparison_needs_no_field',
        Edit(f'{KV}/ambiguity.py', "if request.get('operand') and", 'if False and'),
        'a comparison with an operand names its field',
        0,
        killed_by=(AMBIGUOUS, 'test_ambiguous_read_is_refused'),
    ),
    Mutant(
        'wrapped_transaction_passes_for_etcd',
        Edit(f'{KV}/ambiguity.py', "'op' in parameters", 'True'),
        'a transaction also checks itself behind a wrapper',
        0,
        killed_by=(AMBIGUOUS, 'test_ambiguous_transaction_fails_behind_a_wrapper_and_in_a_timer'),
    ),
    Mutant(
        'old_transaction_is_refused',
        Edit(
            f'{KV}/machine.py', 'needs_ascii = protocol >= ASCII_TRANSACTIONS and', 'needs_ascii ='
        ),
        'before protocol version 10, a transaction takes any bytes',
        0,
        killed_by=(AMBIGUOUS, 'test_log_of_an_earlier_protocol_version_replays_as_it_ran'),
    ),
    Mutant(
        'old_timer_is_refused',
        Edit(f'{KV}/ambiguity.py', 'if is_in_old_command():', 'if False:'),
        'before protocol version 10, a command can set a timer with any transaction',
        0,
        killed_by=(AMBIGUOUS, 'test_log_of_an_earlier_protocol_version_replays_as_it_ran'),
    ),
    Mutant(
        'read_returns_garbled_text',
        Edit(f'{KV}/machine.py', 'check_result(result)', 'pass'),
        'a read returns only ASCII',
        0,
        killed_by=(AMBIGUOUS, 'test_read_does_not_return_garbled_text'),
    ),
    Mutant(
        'write_moves_garbled_text_into_a_result',
        Edit(
            f'{KV}/transactions.py',
            'operation.candidates(store, written)',
            "operation.candidates(store, ('', ''))",
        ),
        'a transaction checks each record that its writes can move into the result',
        0,
        killed_by=(AMBIGUOUS, 'test_transaction_that_would_return_garbled_text_writes_nothing'),
    ),
    Mutant(
        'lock_with_an_accent_is_refused',
        Edit(f'{KV}/ambiguity.py', 'return key.startswith(LOCK_PREFIX) and', 'return False and'),
        'the clients of a lock send bytes',
        0,
        killed_by=(AMBIGUOUS, 'test_unambiguous_transaction_succeeds'),
    ),
    Mutant(
        'etcd_api_is_refused',
        Edit('../etcd/api.py', 'if name in self._checked_names', 'if False'),
        "etcd's API sends bytes",
        0,
        killed_by=(AMBIGUOUS, 'test_etcd_api_keeps_any_bytes'),
    ),
    Mutant(
        'export_drops_the_lease',
        Edit('../cli/kv_transfer.py', '.get(key, lease_times[record.lease])', '.get(key)'),
        'a key with a lease still expires after an import',
        0,
        killed_by=(TRANSFER, 'test_key_with_a_ttl_or_a_lease_still_expires_after_an_import'),
    ),
)
