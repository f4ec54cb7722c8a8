"""Sequences of requests to the JSON API of etcd v3, drawn by Hypothesis.

There are few keys, so that the requests of a sequence meet each other's keys. In a body:

- bytes are keys and values; they are sent in base64
- a positive revision is relative: 1 is the empty store at the start of the sequence, 2 is the first
  change. 0 and negative ones are sent as they are.
"""

from collections.abc import Collection, Mapping
from typing import Any, NamedTuple

from hypothesis import strategies as st

LEASES = range(1, 4)

Body = dict[str, Any]


class Request(NamedTuple):
    """A POST to a path below /v3/. A body that is text is sent as it is, others as JSON."""

    path: str
    body: Mapping[str, Any] | str


class Expiry(NamedTuple):
    """Wait until this lease has expired."""

    lease: int


class Watch(NamedTuple):
    """Send these objects in the body of one watch, and read that many messages."""

    requests: tuple[Mapping[str, Any], ...]
    messages: int


class Pages(NamedTuple):
    """Read all keys in pages, at the revision of the first. One of `between` follows each page."""

    first: Mapping[str, Any]
    between: tuple[Request, ...]


class Outage(NamedTuple):
    """Send these requests while the cluster has no majority."""

    requests: tuple[Request, ...]


Step = Request | Expiry | Watch | Pages | Outage

_keys = st.sampled_from([b'a', b'aa', b'b', b'\0', b'\xff', b''])
_ends = st.sampled_from([b'\0', b'b', b'c', b'a', b'aa', b'\xff', b'', b'\0\0'])
_values = st.sampled_from([b'', b'1', b'2', b'11', b'\xff\0'])
_revisions = st.integers(-1, 12)
_leases = st.sampled_from([*LEASES, 0, 99, -1])
_flags = st.booleans()


def _with_options(required: Body, **options: st.SearchStrategy[Any]) -> st.SearchStrategy[Body]:
    """Draw the required fields, and at most three of the options."""
    pairs = [st.tuples(st.just(name), option) for name, option in options.items()]
    return st.builds(
        lambda fields, chosen: {**fields, **dict(chosen)},
        st.fixed_dictionaries(required),
        st.lists(st.one_of(pairs), max_size=3),
    )


def _is_stable(body: Body) -> bool:
    """Tell whether the sorting of a range is defined.

    With a limit and a sort_target, but no sort_order, etcd 3.4 and 3.5 cut before they sort.
    """
    is_sorted = body.get('sort_order', 'NONE') != 'NONE' or body.get('sort_target', 'KEY') == 'KEY'
    return is_sorted or not body.get('limit')


puts = _with_options(
    {'key': _keys, 'value': _values},
    lease=_leases,
    prev_kv=_flags,
    ignore_value=_flags,
    ignore_lease=_flags,
)
ranges = _with_options(
    {'key': _keys},
    range_end=_ends,
    limit=st.integers(-1, 4),
    revision=_revisions,
    sort_order=st.sampled_from(['NONE', 'ASCEND', 'DESCEND']),
    sort_target=st.sampled_from(['KEY', 'VERSION', 'CREATE', 'MOD', 'VALUE']),
    serializable=_flags,
    keys_only=_flags,
    count_only=_flags,
    min_mod_revision=_revisions,
    max_mod_revision=_revisions,
    min_create_revision=_revisions,
    max_create_revision=_revisions,
).filter(_is_stable)
deletions = _with_options({'key': _keys}, range_end=_ends, prev_kv=_flags)

_compared = {
    'VERSION': ('version', st.integers(-1, 4)),
    'CREATE': ('create_revision', _revisions),
    'MOD': ('mod_revision', _revisions),
    'VALUE': ('value', _values),
    'LEASE': ('lease', _leases),
}
compares = st.one_of(
    [
        _with_options(
            {
                'key': _keys,
                'target': st.just(target),
                'result': st.sampled_from(['EQUAL', 'NOT_EQUAL', 'GREATER', 'LESS']),
                field: values,
            },
            range_end=_ends,
        )
        for target, (field, values) in _compared.items()
    ]
)


def _has_one_error(put: Body) -> bool:
    """Tell whether a put can fail for one reason only, if it does.

    If the lease and the key are missing, etcd reports the lease for a put, but the key for a put in
    a transaction. consensual always reports the lease.
    """
    return not (put.get('lease') and put.get('ignore_value'))


def transactions(depth: int = 2) -> st.SearchStrategy[Body]:
    """Draw a transaction with others inside it, at most `depth` levels of them."""
    kinds = {
        'request_put': puts.filter(_has_one_error),
        'request_range': ranges,
        'request_delete_range': deletions,
    }
    if depth:
        kinds['request_txn'] = transactions(depth - 1)
    operations = st.lists(
        st.one_of([st.fixed_dictionaries({kind: bodies}) for kind, bodies in kinds.items()]),
        max_size=3,
    )
    return st.fixed_dictionaries(
        {},
        optional={
            'compare': st.lists(compares, max_size=2),
            'success': operations,
            'failure': operations,
        },
    )


_lease_ids = st.fixed_dictionaries({'ID': _leases})

requests = {
    'kv/put': puts,
    'kv/range': ranges,
    'kv/deleterange': deletions,
    'kv/txn': transactions(),
    'kv/compaction': st.fixed_dictionaries({'revision': _revisions}),
    'lease/grant': st.fixed_dictionaries({'ID': _leases, 'TTL': st.sampled_from([1000, 2000])}),
    'lease/revoke': _lease_ids,
    'lease/keepalive': _lease_ids,
    'lease/timetolive': st.fixed_dictionaries({'ID': _leases}, optional={'keys': _flags}),
    'lease/leases': st.just({}),
}


# How often each kind is drawn: those with the most rules more often.
_frequencies = {'kv/range': 4, 'kv/txn': 6, 'kv/put': 2, 'kv/deleterange': 2}


def _request_to(path: str) -> st.SearchStrategy[Request]:
    return st.builds(Request, st.just(path), requests[path])


def sequences(paths: Collection[str] = tuple(requests)) -> st.SearchStrategy[list[Request]]:
    """Draw some requests: often a lease and puts at first, then a mixture of these paths."""
    mixture = st.sampled_from([path for path in paths for _ in range(_frequencies.get(path, 1))])
    return st.builds(
        lambda granted, put, mixed: [*granted, *put, *mixed],
        st.lists(_request_to('lease/grant'), max_size=1 if 'lease/grant' in paths else 0),
        st.lists(_request_to('kv/put'), max_size=4),
        st.lists(mixture.flatmap(_request_to), min_size=1, max_size=6),
    )


_present_keys = st.sampled_from([b'a', b'aa', b'b', b'c', b'\0', b'\xff'])
_writes = st.builds(
    lambda key, value: Request('kv/put', {'key': key, 'value': value}), _present_keys, _values
)
_changes = st.one_of(
    _writes, *map(_request_to, ('kv/put', 'kv/deleterange', 'kv/txn', 'kv/compaction'))
)


def _after_changes(steps: st.SearchStrategy[Step]) -> st.SearchStrategy[list[Step]]:
    """Draw some keys and changes, then one of the steps, then further changes."""
    return st.builds(
        lambda written, before, step, after: [*written, *before, step, *after],
        st.lists(_writes, min_size=3, max_size=8),
        st.lists(_changes, max_size=4),
        steps,
        st.lists(_changes, max_size=2),
    )


def with_pages() -> st.SearchStrategy[list[Step]]:
    """Draw a list in pages, with writes and compactions before it and between its pages."""
    first = _with_options({'limit': st.integers(1, 3)}, revision=_revisions, keys_only=_flags)
    return _after_changes(st.builds(Pages, first, st.lists(_changes, max_size=5).map(tuple)))


def with_outage() -> st.SearchStrategy[list[Step]]:
    """Draw an outage with many requests that need no majority, as each outage takes seconds."""
    local = ranges.map(lambda body: {**body, 'serializable': True})
    reads = st.lists(st.fixed_dictionaries({'request_range': local}), min_size=1, max_size=2)
    transaction = st.fixed_dictionaries(
        {'success': reads}, optional={'compare': st.lists(compares, max_size=2), 'failure': reads}
    )
    request = st.builds(Request, st.just('kv/range'), local) | st.builds(
        Request, st.just('kv/txn'), transaction
    )
    return _after_changes(st.builds(Outage, st.lists(request, min_size=20, max_size=40).map(tuple)))
