"""Mutants of the fast paths of gRPC, such as gets that share a linearizable read."""

from tests.integration.mutants.mutant import Edit, Mutant

GETS, TESTS = '../etcd/grpc/gets.py', 'tests/unit/etcd/test_grpc_gets.py'

BLOCKS = '../etcd/grpc/header_blocks.py'
BLOCK_RULES = 'tests/unit/etcd/test_header_blocks.py', 'test_last_block_follows_the_rule'

SHARED_GETS = (
    Mutant(
        'get_joins_a_read_in_progress',
        Edit(
            GETS,
            'self._arrived = []\n        batch = _Batch()',
            'self._arrived = []\n        batch = next(iter(self._batches.values()), _Batch())',
        ),
        'a get never joins a read that has requested its index',
        0,
        killed_by=(TESTS, 'test_get_never_joins_a_read_that_has_requested_its_index'),
    ),
    Mutant(
        'refused_key_fails_other_gets',
        Edit(GETS, 'import ClusterError', 'import ConsensualError as ClusterError'),
        'the error for a key stays with its own get',
        0,
        killed_by=(TESTS, 'test_key_that_the_store_refuses_fails_only_its_own_get'),
    ),
    Mutant(
        'part_of_a_request_takes_the_fast_path',
        Edit('../etcd/grpc/connection.py', ' and data.startswith(PREFIX.pack(0, size)):', ':'),
        'a fast path serves only a request that is complete',
        0,
        killed_by=(TESTS, 'test_request_may_arrive_in_parts'),
    ),
    Mutant(
        'plain_put_ignores_options',
        Edit('../etcd/grpc/server.py', ' or len(message.ListFields()) != 2:', ':'),
        'a put with an option takes the general path',
        0,
        killed_by=(TESTS, 'test_put_that_arrives_with_its_headers_equals_a_late_one'),
    ),
    Mutant(
        'frame_without_fields_interrupts_a_header_block',
        Edit('../etcd/grpc/http2.py', 'ID and not self._fragments', 'ID'),
        'RFC 9113 §4.3: no frame interrupts a header block',
        0,
        killed_by=(
            'tests/unit/etcd/test_http2_rules.py',
            'test_connection_error_sends_goaway_and_ends_the_input',
        ),
    ),
    Mutant(
        'cached_headers_outlive_a_change_of_the_table',
        Edit(BLOCKS, 'self._changes += 1', 'pass'),
        'RFC 7541 §2.3.3: an index refers to the present table',
        0,
        killed_by=BLOCK_RULES,
    ),
    Mutant(
        'headers_have_no_limit',
        Edit(BLOCKS, 'if room < 0:', 'if False:'),
        'RFC 9113 §6.5.2: fields from the table count towards the limit, too',
        0,
        killed_by=BLOCK_RULES,
    ),
)
