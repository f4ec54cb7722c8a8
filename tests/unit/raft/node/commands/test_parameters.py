"""Parameters of commands: any JSON value up to 1 MiB is accepted, and no others (design §2)."""

import asyncio
import datetime as dt
import decimal
import enum
import math
import uuid
from collections.abc import Callable
from typing import Any

import msgspec
import pytest

from consensual.raft import Node
from consensual.raft.errors import InvalidParameters
from tests.support.cluster import NodeCluster
from tests.support.ids import readable
from tests.support.marks import in_virtual_time, needs_virtual_time

pytestmark = in_virtual_time

MEBIBYTE = 1 << 20


class Colour(enum.Enum):
    RED = 'red'


def nested(depth: int) -> Any:
    """Return a text in that many nested lists."""
    value: Any = 'leaf'
    for _ in range(depth):
        value = [value]
    return value


def cyclic() -> Any:
    """Return a list that contains itself."""
    value: list[Any] = []
    value.append(value)
    return value


@pytest.mark.parametrize(
    'parameters',
    [
        None,
        True,
        0,
        -1,
        1.5,
        -0.0,
        1e308,
        5e-324,
        2**53 + 1,
        2**63 - 1,
        -(2**63),
        '',
        'naïve ☃ 𝄞',
        '\x00\x1f"\\/\u2028',
        [],
        {},
        [[], {}, [None]],
        {'': {'a': [1, 2.5, None, True]}},
        {'id': 1, 'action': 'add', 'version': 7},
        nested(50),
    ],
    ids=readable,
)
async def test_json_parameters_arrive_unchanged_on_every_node(parameters: Any) -> None:
    """Each node decodes its own copy, which has the same values and types."""
    async with NodeCluster('abc') as cluster:
        await cluster['b'].execute('add', parameters)
        await cluster.until_equal()
        for ledger in cluster.ledgers.values():
            assert ledger.entries == [parameters]
            assert type(ledger.entries[0]) is type(parameters)


async def test_parameters_can_be_json_text() -> None:
    async with NodeCluster('ab') as cluster:
        await cluster['b'].execute('add', msgspec.Raw(b'{"a": [1]}'))
        assert cluster.ledgers['b'].entries == [{'a': [1]}]
        with pytest.raises(InvalidParameters, match='JSON cannot represent them'):
            await cluster['b'].execute('add', msgspec.Raw(b'{"a": [1}'))


async def test_processor_can_decode_its_parameters_itself() -> None:
    """Then they have the types that it needs."""
    added: list[set[int]] = []

    def add(numbers: set[int]) -> None:
        added.append(numbers)

    add.decode = msgspec.json.Decoder(set[int]).decode  # type: ignore[attr-defined]
    async with NodeCluster('a', processors={'add': add}, state_machine=None) as cluster:
        await cluster['a'].execute('add', [1, 2, 1])
        with pytest.raises(InvalidParameters, match='Expected `int`, got `str`'):
            await cluster['a'].execute('add', ['one'])
    assert added == [{1, 2}]


async def test_processor_can_have_a_size_limit_of_its_own() -> None:
    def measure(text: str) -> int:
        return len(text)

    measure.size_limit = 2 * MEBIBYTE  # type: ignore[attr-defined]
    async with NodeCluster('ab', processors={'measure': measure}) as cluster:
        assert await cluster['b'].execute('measure', 'x' * (MEBIBYTE + 1)) == MEBIBYTE + 1
        with pytest.raises(InvalidParameters, match=r'too large.*\(2 MiB less the command name'):
            await cluster['b'].execute('measure', 'x' * 2 * MEBIBYTE)


@pytest.mark.parametrize('leaf', ['[[[', '"]]]', '\\', '\\"[', '', {'[': None}, [], {}], ids=repr)
async def test_depth_counts_containers_and_not_brackets_in_strings(leaf: Any) -> None:
    """An empty container counts as a value, like a string."""
    value: Any = leaf
    for level in range(99 if isinstance(leaf, dict) and leaf else 100):
        value = [']', value] if level % 2 else {'}"': value}
    async with NodeCluster('a') as cluster:
        await cluster['a'].execute('add', value)
        with pytest.raises(InvalidParameters, match='nested too deeply'):
            await cluster['a'].execute('add', [value])
        assert cluster.ledgers['a'].entries == [value]


async def test_tuples_arrive_as_lists() -> None:
    """JSON has only arrays. The node that was called also applies lists."""
    async with NodeCluster('abc') as cluster:
        await cluster['a'].execute('add', (1, (2, {'k': ()})))
        await cluster.until_equal()
        for ledger in cluster.ledgers.values():
            assert ledger.entries == [[1, [2, {'k': []}]]]


@pytest.mark.parametrize('number', [2**64, -(2**64), 10**40, 2**63])
async def test_huge_integers_arrive_unchanged_or_are_refused(number: int) -> None:
    """The integers must not be rounded to floating-point numbers."""
    async with NodeCluster('ab') as cluster:
        try:
            await cluster['b'].execute('add', {'n': number})
        except InvalidParameters:
            assert cluster.ledgers['a'].entries == []
            return
        await cluster.until_equal()
        for ledger in cluster.ledgers.values():
            assert ledger.entries == [{'n': number}]
            assert type(ledger.entries[0]['n']) is int


@pytest.mark.parametrize(
    'parameters',
    [
        math.nan,
        math.inf,
        -math.inf,
        [1, {'deep': math.nan}],
        {1, 2},
        frozenset(),
        b'bytes',
        bytearray(b'x'),
        {1: 'int key'},
        {'a': {2.5: 'float key'}},
        {None: 'none key'},
        {(1, 2): 'tuple key'},
        {True: 'bool key'},
        object(),
        dt.datetime(2020, 1, 1, tzinfo=dt.UTC),
        decimal.Decimal('1.1'),
        uuid.UUID(int=7),
        Colour.RED,
        'lone \ud800 surrogate',
        {'\udfff': 1},
        print,
        1j,
    ],
    ids=lambda value: f'{type(value).__name__} {ascii(readable(value))[1:-1]}',
)
@needs_virtual_time
async def test_parameters_that_json_cannot_represent_are_refused_at_once(parameters: Any) -> None:
    await check_refused(parameters)


@pytest.mark.parametrize('make', [lambda: nested(100_000), lambda: nested(101), cyclic])
@needs_virtual_time
async def test_parameters_nested_too_deeply_are_refused_at_once(make: Callable[[], Any]) -> None:
    """At most 100 levels are allowed, so that no node exceeds a recursion limit."""
    await check_refused(make())


async def check_refused(parameters: Any) -> None:
    """Check that `execute` and `enqueue` fail at once, and append nothing to the log."""
    async with NodeCluster('ab') as cluster:
        loop = asyncio.get_running_loop()
        last, began = cluster['a'].status.last_index, loop.time()
        with pytest.raises(InvalidParameters, match='parameters') as raised:
            await cluster['b'].execute('add', parameters)
        assert isinstance(raised.value, ValueError)
        assert len(str(raised.value)) < 2000
        assert 'parameters' in str(await cluster['b'].enqueue('add', parameters))
        assert loop.time() == began
        assert cluster['a'].status.last_index == last


async def test_error_contains_the_path_of_the_invalid_value() -> None:
    async with NodeCluster('a') as cluster:
        with pytest.raises(InvalidParameters, match=r"\['b'\]\[1\].*nan"):
            await cluster['a'].execute('add', {'a': 1, 'b': [0, math.nan]})


@pytest.mark.parametrize('text', ['x', 'é', '\n'])
async def test_command_above_1_mib_is_refused(text: str) -> None:
    """The error contains the size and the limit."""
    async with NodeCluster('a') as cluster:
        # The limit is 1 MiB (1048576 bytes), less the length of 'add'.
        with pytest.raises(InvalidParameters, match=r'bytes.*1048573'):
            await cluster['a'].execute('add', text * (MEBIBYTE + 1))
        assert cluster.ledgers['a'].entries == []


async def test_command_just_below_1_mib_is_applied() -> None:
    """The large command reaches the followers, and so does the next one."""
    text = 'x' * (MEBIBYTE - 100)
    async with NodeCluster('abc') as cluster:
        assert await cluster['b'].execute('add', text) == 1
        assert await cluster['b'].execute('add', 1) == 2
        await cluster.until_equal()
        assert all(ledger.entries == [text, 1] for ledger in cluster.ledgers.values())


async def test_many_concurrent_large_commands_reach_all_nodes() -> None:
    """The size of a message is limited, so the commands are sent in several messages."""
    texts = [f'{number}'.ljust(MEBIBYTE // 2) for number in range(12)]
    async with NodeCluster('abc') as cluster:
        await asyncio.gather(*(cluster['b'].execute('add', text, timeout=60) for text in texts))
        await cluster.until_equal()
        for ledger in cluster.ledgers.values():
            assert sorted(ledger.entries) == sorted(texts)


async def test_parameters_changed_during_the_call_are_the_same_on_all_nodes() -> None:
    """Parameters are encoded once, either before or after the change."""
    async with NodeCluster('ab') as cluster:
        parameters = {'items': [1]}
        call = asyncio.create_task(cluster['b'].execute('add', parameters))
        await asyncio.sleep(0)
        parameters['items'].append(2)
        await call
        await cluster.until_equal()
        for ledger in cluster.ledgers.values():
            assert ledger.entries in ([{'items': [1]}], [{'items': [1, 2]}])
        assert cluster.ledgers['a'].entries == cluster.ledgers['b'].entries


async def test_processor_that_changes_its_parameters_affects_no_other_node() -> None:
    """Every node decodes its own copy. The object of the caller does not change either."""
    seen: dict[str, list[Any]] = {'a': [], 'b': [], 'c': []}

    def processors_of(name: str) -> dict[str, Any]:
        def change(parameters: Any) -> None:
            seen[name].append(repr(parameters))
            parameters['list'].append(name)
            parameters[name] = name

        return {'change': change}

    async with NodeCluster('', state_machine=None) as cluster:
        for name in 'abc':
            cluster.make(name, processors=processors_of(name))
        assert await cluster['a'].solo() is None
        parameters = {'list': [1]}
        assert await cluster['a'].enqueue('change', parameters) is None
        assert parameters == {'list': [1]}, 'the object of the caller was changed'
        urls = [cluster[name].url for name in 'bc']
        assert await cluster['a'].attach_nodes(urls) is None
        assert await cluster['c'].enqueue('change', parameters) is None
        await cluster.until_equal()
        assert all(values == ["{'list': [1]}"] * 2 for values in seen.values())


async def test_caller_that_changes_a_result_affects_no_other_node() -> None:
    """The result comes from the processor on the node that was called."""
    states: dict[str, dict[str, Any]] = {name: {} for name in 'ab'}

    def give_of(name: str) -> dict[str, Any]:
        def give(parameters: Any) -> Any:
            states[name].update(parameters)
            return states[name]

        return {'give': give}

    async with NodeCluster('', state_machine=None) as cluster:
        nodes: list[Node] = [cluster.make(name, processors=give_of(name)) for name in 'ab']
        assert await nodes[0].solo() is None
        assert await nodes[0].attach_nodes([nodes[1].url]) is None
        result = await nodes[1].execute('give', {'k': 1})
        result['k'] = 2
        await cluster.until_equal()
        assert states['a'] == {'k': 1}


@pytest.mark.parametrize('action', [1, None, ['add'], {'a': 1}])
async def test_action_that_is_not_a_string_is_refused(action: Any) -> None:
    """`enqueue` returns an error text, and raises no `TypeError`."""
    async with NodeCluster('a') as cluster:
        text = await cluster['a'].enqueue(action, 1)
        assert text is not None
        assert cluster.ledgers['a'].entries == []
