"""Sequences written by hand, for what drawn ones do not reach: time, watches and odd JSON."""

from typing import Any

from tests.system.etcd.sequences import Body, Expiry, Request, Step, Watch

EVERYTHING = {'key': b'\0', 'range_end': b'\0'}


def put(key: bytes, value: bytes = b'', **options: Any) -> Request:
    """Return a request that puts a value."""
    return Request('kv/put', {'key': key, 'value': value, **options})


def created(**fields: Any) -> Body:
    """Return an object that creates a watch of all keys, or of those in the fields."""
    return {'create_request': {**EVERYTHING, **fields}}


def _reads(count: int) -> list[Body]:
    return [{'request_range': {'key': b'a', 'count_only': True}}] * count


# Revision 1 is the empty store. The history has revisions 2 to 6, and one event that is deleted.
_history = [
    put(b'a', b'1'),
    put(b'a', b'2'),
    Request(
        'kv/txn',
        {'success': [{'request_put': {'key': b'c'}}, {'request_put': {'key': b'b'}}]},
    ),
    Request('kv/deleterange', EVERYTHING),
    put(b'a', b'3'),
]

TIMES: dict[str, list[Step]] = {
    'the keys of an expired lease are deleted in their order, in one revision': [
        Request('lease/grant', {'ID': 1, 'TTL': 1}),
        *(put(key, b'1', lease=1) for key in (b'c', b'a', b'b')),
        put(b'aa'),
        Expiry(1),
        Request('kv/range', EVERYTHING),
        put(b'a', lease=1),
    ],
    'a key that was put without its lease, or with another one, outlives the lease': [
        Request('lease/grant', {'ID': 1, 'TTL': 1}),
        Request('lease/grant', {'ID': 2, 'TTL': 1000}),
        *(put(key, b'1', lease=1) for key in (b'a', b'b', b'c')),
        put(b'a', b'2'),
        put(b'b', b'2', lease=2),
        put(b'c', b'2', ignore_lease=True),
        Expiry(1),
        Request('kv/range', EVERYTHING),
        Request('lease/timetolive', {'ID': 2, 'keys': True}),
    ],
}

WATCHES: dict[str, list[Step]] = {
    'a watch begins in the past': [*_history, Watch((created(start_revision=2),), 2)],
    'a watch of the past with previous values': [
        *_history,
        Watch((created(start_revision=3, prev_kv=True),), 2),
    ],
    'the previous value is that before the command, also if the command changes a key twice': [
        put(b'a', b'1'),
        *(
            Request(
                'kv/txn',
                {
                    'success': [
                        {'request_put': {'key': key, 'value': b'2'}},
                        {'request_delete_range': {'key': key}},
                    ]
                },
            )
            for key in (b'a', b'b')
        ),
        Watch((created(start_revision=1, prev_kv=True),), 2),
    ],
    'a watch of one key': [
        *_history,
        Watch((created(key=b'b', range_end=b'', start_revision=1),), 2),
    ],
    'a watch without puts': [
        *_history,
        Watch((created(start_revision=1, filters=['NOPUT']),), 2),
    ],
    'a watch without deletions': [
        *_history,
        Watch((created(start_revision=1, filters=['NODELETE']),), 2),
    ],
    'a watch begins at the compacted revision': [
        *_history,
        Request('kv/compaction', {'revision': 4}),
        Watch((created(start_revision=4),), 2),
    ],
    'a watch begins before the compacted revision': [
        *_history,
        Request('kv/compaction', {'revision': 4}),
        Watch((created(start_revision=3),), 2),
    ],
    'a watch of no key': [Watch((created(key=b'b', range_end=b'a'),), 1)],
    'a watch without a key': [Watch(({'create_request': {}},), 1)],
    'several watches, of which one is cancelled': [
        Watch((created(), created(key=b'a'), {'cancel_request': {'watch_id': 1}}), 3)
    ],
    'watches with the same number': [Watch((created(watch_id=7), created(watch_id=7)), 2)],
    'a watch that asks for its progress': [Watch((created(), {'progress_request': {}}), 2)],
    'a watch of an unknown filter': [Watch((created(filters=['NONE']),), 1)],
}

_put_a: Body = {'request_put': {'key': b'a'}}
_delete_a: Body = {'request_delete_range': {'key': b'\0', 'range_end': b'b'}}

# What is drawn too rarely to be among the recorded sequences.
RULES: dict[str, list[Step]] = {
    'ranges that are sorted by each field': [
        *(
            put(key, value)
            for key, value in ((b'b', b'1'), (b'c', b'3'), (b'a', b'2'), (b'b', b'4'))
        ),
        *(
            Request('kv/range', {**EVERYTHING, 'sort_order': order, 'sort_target': target})
            for order in ('ASCEND', 'DESCEND')
            for target in ('KEY', 'VERSION', 'CREATE', 'MOD', 'VALUE')
        ),
    ],
    'transactions that write a key twice': [
        Request('kv/txn', {'success': operations})
        for operations in (
            [_put_a, _put_a],
            [_put_a, _delete_a],
            [_delete_a, _delete_a],
            [_put_a, {'request_txn': {'failure': [_put_a]}}],
            [_put_a, {'request_txn': {'success': [_delete_a]}}],
            [_delete_a, {'request_txn': {'success': [_put_a]}}],
            [{'request_txn': {'success': [_put_a], 'failure': [_put_a]}}],
            [{'request_txn': {'success': [_delete_a]}}, {'request_txn': {'success': [_put_a]}}],
        )
    ],
    'a range and a later put that are both impossible': [
        Request(
            'kv/txn',
            {
                'success': [
                    {'request_range': {'key': b'a', 'revision': 9}},
                    {'request_put': {'key': b'a', 'lease': 99}},
                ]
            },
        )
    ],
    'compares of a missing key': [
        Request('kv/txn', {'compare': [{'key': b'a', 'target': target, 'result': result}]})
        for target in ('VERSION', 'VALUE', 'LEASE')
        for result in ('EQUAL', 'NOT_EQUAL', 'LESS')
    ],
}

LIMITS: dict[str, list[Step]] = {
    'as many operations as allowed': [Request('kv/txn', {'success': _reads(128)})],
    'too many operations': [Request('kv/txn', {'failure': _reads(129)})],
    'as many operations inside another as allowed': [
        Request('kv/txn', {'success': [{'request_txn': {'success': _reads(127)}}]})
    ],
    'too many operations inside another': [
        Request('kv/txn', {'success': [{'request_txn': {'success': _reads(128)}}]})
    ],
    'a large value': [  # in the branch that is not applied, so that the recording stays small
        Request('kv/txn', {'failure': [{'request_put': {'key': b'a', 'value': bytes(1_570_000)}}]})
    ],
    'a request that is too large': [put(b'a', bytes(1_600_000))],
    'a time to live that is too short': [
        Request('lease/grant', {'ID': lease, 'TTL': ttl})
        for lease, ttl in ((1, 1), (2, 0), (3, -1))
    ],
    'a time to live that is too large': [
        Request('lease/grant', {'ID': 1, 'TTL': 9_000_000_000}),
        Request('lease/grant', {'ID': 2, 'TTL': 9_000_000_001}),
    ],
}

_a_key = {'key': b'a'}
_odd_bodies: dict[str, Any] = {
    'an empty body': '',
    'null': 'null',
    'half an object': '{',
    'a list': '[]',
    'no JSON': 'x',
    'something after the object': '{"key": "YQ=="} x',
    'no key': {},
    'a key that is null': {'key': None},
    'a key that is a number': {'key': 1},
    'base64 without padding': {'key': 'YQ'},
    'base64 for URLs': {'key': 'YWE_'},
    'base64 with a line feed': {'key': 'YQ==\n'},
    'an unknown field': {**_a_key, 'colour': 1},
    'names in camel case': {**_a_key, 'rangeEnd': b'b', 'countOnly': True},
    'a name in upper case': {**_a_key, 'LIMIT': 'x'},
    'a number as text': {**_a_key, 'limit': '1'},
    'a number that is not an integer': {**_a_key, 'limit': 1.5},
    'a number that is too large': {**_a_key, 'limit': 2**63},
    'a number that is empty text': {**_a_key, 'limit': ''},
    'a number that is null': {**_a_key, 'limit': None},
    'a flag that is a number': {**_a_key, 'count_only': 1},
    'an enumeration as a number': {**EVERYTHING, 'sort_order': 2},
    'an enumeration as an unknown number': {**EVERYTHING, 'sort_order': 7, 'sort_target': 'MOD'},
    'an enumeration in lower case': {**EVERYTHING, 'sort_order': 'descend'},
}

FORMS: dict[str, list[Step]] = {
    **{
        f'a range with {name}': [put(b'a', b'1'), put(b'aa'), Request('kv/range', body)]
        for name, body in _odd_bodies.items()
    },
    'errors in two branches, of which the second one was sent first': [
        Request('kv/txn', '{"failure": [{"requestPut": {}}], "success": [{}]}')
    ],
    'operations without a kind': [Request('kv/txn', {'success': [{}]})],
    'a compare with an unknown result': [
        Request('kv/txn', {'compare': [{'key': b'a', 'result': 9}]})
    ],
    'a compare with an unknown target': [
        Request('kv/txn', {'compare': [{'key': b'a', 'target': 9}]})
    ],
    'other paths of the leases': [
        Request('lease/grant', {'ID': 1, 'TTL': 100}),
        Request('kv/lease/timetolive', {'ID': 1}),
        Request('kv/lease/leases', {}),
        Request('kv/lease/revoke', {'ID': 1}),
        Request('kv/lease/grant', {}),
        Request('kv/lease/keepalive', {}),
    ],
    'unknown paths': [Request('kv/get', {}), Request('kv/range/', {}), Request('', {})],
    'a password though none is needed': [
        Request('auth/authenticate', {'name': 'root', 'password': 'x'})
    ],
}

EXAMPLES = {**TIMES, **WATCHES, **RULES, **LIMITS, **FORMS}

REFUSED = {
    'a range with something after the object': 'the body must be JSON',
    'a range with an enumeration as an unknown number': 'only known values are accepted',
    'a compare with an unknown result': 'only known values are accepted',
    'a compare with an unknown target': 'only known values are accepted',
}
"""Examples that etcd accepts, and that consensual refuses on purpose, with the reason."""
