"""Encoding of snapshots: JSON values are restored unchanged, others are refused (§7)."""

import datetime as dt
import decimal
import json
import math
import uuid
from collections import Counter, OrderedDict, defaultdict
from dataclasses import dataclass
from enum import IntEnum, StrEnum
from io import BytesIO
from itertools import chain
from typing import Any, NamedTuple

import msgspec
import pytest
from hypothesis import example, given
from hypothesis import settings as hypothesis_settings
from hypothesis import strategies as st

from consensual.raft.commands.handlers import Outcome
from consensual.raft.core.log import Command
from consensual.raft.core.sessions import Session, Sessions
from consensual.raft.driver.apply.snapshot_codec import (
    BATCH_SIZE,
    decode,
    encode_copy,
    encode_in_batches,
    join_lines,
    session_lines,
)
from consensual.raft.driver.checks.digest import compute_digest
from consensual.raft.errors import OutcomeUnknown, ProcessorFailed, SnapshotFailed
from tests.support.ids import readable
from tests.unit.raft.node.snapshots.nested_values import surround

scalars = (
    st.none()
    | st.booleans()
    | st.integers(-(2**63), 2**64 - 1)
    | st.floats(allow_nan=False, allow_infinity=False)
    | st.text()
)
values = st.recursive(
    scalars, lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner), max_leaves=40
)


class Point(NamedTuple):
    x: int
    y: int


def encoded(state: Any, sessions: Any = None) -> bytes:
    """Return the data of a snapshot with this state."""
    return b''.join(join_lines(chain(session_lines(sessions or Sessions()), encode_copy(state))))


def encode_and_decode(state: Any) -> Any:
    """Return the state that another node decodes from a snapshot of this one."""
    return decode(BytesIO(encoded(state))).state


class Colour(StrEnum):
    RED = 'red'


class Number(IntEnum):
    ONE = 1


@dataclass
class IncomparableData:
    """A dataclass, which msgspec can encode. It cannot be compared with other types."""

    x: int

    def __eq__(self, other: object) -> bool:
        return self.x == other.x  # type: ignore[attr-defined]

    __hash__ = None


@given(values)
@example(-0.0)
@example('\u2028\x00\U0001f600')
@example(10**400)
def test_json_values_are_restored_unchanged(value):
    """The types are the same, too: 1 does not become 1.0 or true."""
    decoded = encode_and_decode(value)
    assert decoded == value
    assert json.dumps(decoded) == json.dumps(value)


@pytest.mark.more
@hypothesis_settings(max_examples=25)
@given(values, st.sampled_from([1, BATCH_SIZE - 1, BATCH_SIZE, BATCH_SIZE + 1, 3 * BATCH_SIZE]))
def test_lines_of_a_snapshot_are_one_json_text(value, size):
    """Without line breaks, it is the text that the encoder returns for the whole value."""
    state = surround(value, size)
    plain = b'{"sessions":[],"state":' + msgspec.json.encode(state) + b'}'
    assert encoded(state).replace(b'\n', b'') == plain
    assert encode_and_decode(state) == state


@pytest.mark.parametrize(
    'count', [0, 1, BATCH_SIZE - 1, BATCH_SIZE, BATCH_SIZE + 1, 2 * BATCH_SIZE, 5 * BATCH_SIZE + 7]
)
@pytest.mark.parametrize('large', [0, 2 * BATCH_SIZE])
def test_no_item_is_lost_between_two_batches(count, large):
    """Arrays and objects are split into batches. One item may be so large that it is split, too."""
    for place in {0, count // 2, count - 1} if count else {0}:
        items = [[*range(large if at == place else 1)] for at in range(count)]
        assert encode_and_decode(items) == items
        keyed = {f'{at}"\\': item for at, item in enumerate(items)}
        assert encode_and_decode(keyed) == keyed
        assert [*encode_and_decode(keyed)] == [*keyed], 'the order of the keys changed'


def test_nested_state_with_long_arrays_is_restored():
    state: Any = 'leaf'
    for level in range(8):
        state = {
            'level': level,
            'others': [[*range(BATCH_SIZE + 1)], {}, []],
            'next': [state, state],
        }
    assert encode_and_decode(state) == state


def test_lines_of_a_snapshot_are_short():
    """Encoding a long line would block the event loop, because the encoder holds the GIL."""
    state = {
        'keys': {f'{key}': key for key in range(10 * BATCH_SIZE)},
        'lists': [[*range(4 * BATCH_SIZE)], [*range(4 * BATCH_SIZE)]],
    }
    assert max(map(len, encode_in_batches(state))) < 16 * BATCH_SIZE
    assert b''.join(encode_in_batches(state)) == msgspec.json.encode(state)


TEXT = 'x' * 300_000
LONG_TEXTS = {
    'values': {f'{number}': TEXT for number in range(20)},
    'keys': {f'{number}{TEXT}': number for number in range(20)},
    'items': [None, *[TEXT] * 20],
    'records': [{'name': f'{number}', 'pages': [{'text': TEXT}]} for number in range(20)],
    'numbers': [[[10**12] * 200] * 20] * 20,
}


@pytest.mark.parametrize('name', LONG_TEXTS)
def test_few_but_large_items_do_not_share_a_line(name):
    """Otherwise a store with 256 values of 1 MB would block its node for more than a second."""
    state = {'records': LONG_TEXTS[name]}
    lines = [*encode_in_batches(state)]
    assert max(map(len, lines)) < 2 * len(TEXT)
    assert encode_and_decode(state) == state
    assert compute_digest(iter(lines)) == compute_digest(iter([msgspec.json.encode(state)]))


@pytest.mark.parametrize(
    ('others', 'place'),
    [(['x'] * 9, '[9]'), ([TEXT] * 9, '[9]'), ([0] * (BATCH_SIZE + 9), f'[{BATCH_SIZE}:][9]')],
    ids=['few', 'long', 'many'],
)
def test_error_names_the_place_of_a_value_however_the_state_is_split(others, place):
    with pytest.raises(SnapshotFailed) as raised:
        encoded({'users': [*others, {'tags': {1}}]})
    assert f"it['users']{place}['tags'] is {{1}}" in str(raised.value)


@pytest.mark.parametrize(
    ('state', 'expected'),
    [
        ((1, (2, 3)), [1, [2, 3]]),
        (Point(1, 2), [1, 2]),
        ({'a': (1,) * (BATCH_SIZE + 1)}, {'a': [1] * (BATCH_SIZE + 1)}),
        (OrderedDict(b=1, a=2), {'b': 1, 'a': 2}),
        (defaultdict(int, {'a': 1}), {'a': 1}),
        (Counter('aab'), {'a': 2, 'b': 1}),
        (Colour.RED, 'red'),
        (Number.ONE, 1),
        ([Colour.RED] * (BATCH_SIZE + 1), ['red'] * (BATCH_SIZE + 1)),
    ],
    ids=readable,
)
def test_subclasses_of_json_types_are_restored_as_json_types(state, expected):
    """Tuples are restored as lists."""
    decoded = encode_and_decode(state)
    assert (decoded, type(decoded)) == (expected, type(expected))


NOT_JSON = [
    math.nan,
    math.inf,
    -math.inf,
    {1, 2},
    frozenset(),
    b'bytes',
    bytearray(b'bytes'),
    memoryview(b'bytes'),
    {1: 'int key'},
    {None: 1},
    {True: 1},
    {1.5: 1},
    {(1, 2): 1},
    {'1': 1, 1: 2},
    dt.datetime(2026, 1, 1, tzinfo=dt.UTC),
    dt.date(2026, 1, 1),
    dt.timedelta(1),
    uuid.UUID(int=1),
    decimal.Decimal('1.5'),
    object(),
    type,
    len,
    (item for item in ()),
    1 + 2j,
    '\ud800',
    {'\ud800': 1},
    IncomparableData(1),
    ProcessorFailed('no'),
]


@pytest.mark.parametrize('value', NOT_JSON, ids=readable)
@pytest.mark.parametrize('size', [0, 1, BATCH_SIZE + 1])
def test_state_that_json_cannot_represent_is_refused(value, size):
    """The value can be at any place, alone or in a batch."""
    for state in (value, [value], {'key': value}, surround(value, size)) if size else (value,):
        with pytest.raises(SnapshotFailed, match='snapshot\\(\\)'):
            encoded(state)


def test_cyclic_state_is_refused():
    state: list[Any] = []
    state.append(state)
    with pytest.raises(SnapshotFailed):
        encoded(state)
    with pytest.raises(SnapshotFailed):
        encoded({'a': {'b': state}})


def nested(depth: int) -> Any:
    """Return 0 in that many nested lists."""
    state: Any = 0
    for _ in range(depth):
        state = [state]
    return state


@pytest.mark.parametrize('is_split', [False, True])
@pytest.mark.more
def test_every_snapshot_that_can_be_encoded_can_be_decoded(is_split):
    """A state that is nested too deeply must be refused while the node still has its log."""
    for depth in [*range(1, 200, 20), *range(850, 1100)]:
        state = nested(depth)
        if is_split:
            state = {
                'a': [*range(2 * BATCH_SIZE)],
                'b': {'c': [*range(2 * BATCH_SIZE), {'d': state}]},
            }
        try:
            data = encoded(state)
        except SnapshotFailed:
            continue
        decode(BytesIO(data))


@pytest.mark.parametrize(
    'data', [b'', b'null', b'{}', b'{"sessions":[]}', b'{"sessions":[],"state":', b'{"state":1}']
)
def test_decoding_invalid_data_raises_an_error(data):
    """`decode` must not return an empty state."""
    with pytest.raises(msgspec.MsgspecError):
        decode(BytesIO(data))


@given(values, st.data())
@pytest.mark.more
def test_decoding_an_incomplete_snapshot_raises_an_error(value, data):
    """The data end after any number of bytes."""
    whole = encoded(surround(value, BATCH_SIZE + 1), make_sessions())
    end = data.draw(st.integers(0, len(whole) - 1))
    with pytest.raises(msgspec.MsgspecError):
        decode(BytesIO(whole[:end]))


# Client sessions (thesis §6.3).


def make_sessions() -> Sessions[Outcome]:
    """Return three sessions. The first one has a result and an error."""
    sessions: Sessions[Outcome] = Sessions()
    for index in (3, 7, 9):
        sessions.open(index)
    sessions.by_id[3].outcomes[0] = Outcome({'a': [1, None]})
    sessions.by_id[3].outcomes[4] = Outcome(
        None, ProcessorFailed("processor 'x' raised ValueError")
    )
    sessions.by_id[7].lowest_pending = 5
    return sessions


def encode_and_decode_sessions(sessions: Sessions[Outcome]) -> Sessions[Outcome]:
    """Return the sessions that another node decodes from a snapshot."""
    return decode(BytesIO(encoded(None, sessions))).sessions


def test_sessions_are_restored_with_their_outcomes():
    """Without them, a node that received the snapshot would apply retried commands again."""
    by_id = encode_and_decode_sessions(make_sessions()).by_id
    assert [*by_id] == [3, 7, 9]
    assert by_id[7].lowest_pending == 5
    assert by_id[3].outcomes[0].value == {'a': [1, None]}
    failed = by_id[3].outcomes[4]
    assert isinstance(failed.error, ProcessorFailed)
    assert str(failed.error) == "processor 'x' raised ValueError"


@given(values)
@pytest.mark.more
def test_results_of_commands_are_restored_unchanged(value):
    sessions = make_sessions()
    sessions.by_id[9].outcomes[1] = Outcome(value)
    outcome = encode_and_decode_sessions(sessions).by_id[9].outcomes[1]
    assert (outcome.value, outcome.error) == (value, None)


@pytest.mark.parametrize('value', NOT_JSON, ids=readable)
def test_result_that_json_cannot_represent_is_restored_as_outcome_unknown(value):
    """The session still shows that the command was applied, so that a retry has no effect."""
    sessions = make_sessions()
    sessions.by_id[9].outcomes[1] = Outcome(value)
    outcome = encode_and_decode_sessions(sessions).by_id[9].outcomes[1]
    assert isinstance(outcome.error, OutcomeUnknown)
    assert 'was applied' in str(outcome.error)
    again = encode_and_decode_sessions(encode_and_decode_sessions(sessions)).by_id[9].outcomes[1]
    assert isinstance(again.error, OutcomeUnknown)


def test_results_are_copied_before_the_snapshot_is_encoded():
    """Callers may change their results while the snapshot is being encoded in a thread."""
    sessions = make_sessions()
    result = [1]
    sessions.by_id[9].outcomes[1] = Outcome(result)
    lines = [*session_lines(sessions), b'null']
    result.append(2)
    restored = decode(BytesIO(b''.join(join_lines(lines)))).sessions
    assert restored.by_id[9].outcomes[1].value == [1]


def test_order_in_which_sessions_are_evicted_is_restored():
    """All nodes must evict the same session, also one that was restored from a snapshot."""
    sessions: Sessions[Outcome] = Sessions()
    for index in (3, 7, 9):
        sessions.open(index)
    # The session that was used least recently is evicted first. This command uses session 3.
    command = Command(session=3, sequence=0, lowest_pending=0, action='x', parameters='0')
    assert sessions.find(command) is not None
    assert [*encode_and_decode_sessions(sessions).by_id] == [*sessions.by_id] == [7, 9, 3]


def test_many_sessions_are_restored():
    sessions: Sessions[Outcome] = Sessions()
    for index in range(1024):
        sessions.open(index)
        sessions.by_id[index].outcomes[0] = Outcome(index)
    by_id = encode_and_decode_sessions(sessions).by_id
    assert {index: session.outcomes[0].value for index, session in by_id.items()} == {
        index: index for index in range(1024)
    }
    assert isinstance(by_id[0], Session)
