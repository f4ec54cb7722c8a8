"""A result that leaves the node as JSON arrives whole, or the call fails."""

import asyncio
from collections import Counter, OrderedDict, defaultdict
from dataclasses import dataclass
from datetime import date
from enum import Enum
from math import inf, nan
from typing import Any, NamedTuple

import attrs
import pytest
from msgspec import Raw, Struct, json
from yarl import URL

from consensual import Node
from consensual.raft.commands.results import encode_result
from consensual.raft.errors import ConsensualError
from tests.support.cluster import NodeCluster
from tests.support.ledger import Ledger


@dataclass
class Order:
    day: date
    sizes: Any


DAY = date(2030, 1, 2)


@pytest.mark.parametrize(
    ('result', 'expected'),
    [
        (None, None),
        (0.1, 0.1),
        ([(2**70, 'a'), (2, None)], [[2**70, 'a'], [2, None]]),
        (Order(DAY, (1, 2)), {'day': '2030-01-02', 'sizes': [1, 2]}),
        ({'set': {1}, 'bytes': b'a'}, {'set': [1], 'bytes': 'YQ=='}),
        ((URL('memory://a'), Raw(b'{"a": 1}')), ['memory://a', {'a': 1}]),
    ],
)
def test_result_that_loses_nothing_gets_its_usual_form(result: Any, expected: Any) -> None:
    assert json.decode(encode_result(result)) == expected


@pytest.mark.parametrize(
    ('result', 'place'),
    [
        (nan, 'result is nan'),
        ({'price': inf}, "result['price'] is inf"),
        ([(1, -inf)], 'result[0][1] is -inf'),
        ({7: 3}, 'result has the key 7'),
        ({1: 'a', '1': 'b'}, 'result has the key 1'),
        ([(2**70, {7: 3})], 'result[0][1] has the key 7'),
        (Order(DAY, {7: 3}), "result['sizes'] has the key 7"),
        (object(), 'cannot encode a object'),
    ],
)
def test_result_that_json_would_change_is_refused_with_its_place(result: Any, place: str) -> None:
    with pytest.raises(ConsensualError, match='the call succeeded') as caught:
        encode_result(result)
    assert place in str(caught.value)


@pytest.mark.asyncio
@pytest.mark.looptime
async def test_watch_fails_if_json_would_change_its_result() -> None:
    ledger = Ledger()
    ledger.queries['stock'] = lambda _: {7: 3}
    async with NodeCluster('a', state_machine=ledger) as cluster:
        assert await cluster['a'].query('stock') == {7: 3}
        with pytest.raises(ConsensualError, match='has the key 7'):
            await anext(cluster['a'].watch_query('stock'))


@pytest.mark.asyncio
@pytest.mark.looptime
@pytest.mark.parametrize('is_async', [False, True])
@pytest.mark.parametrize(
    'wrap',
    [
        lambda sizes: sizes,
        lambda sizes: {'sizes': sizes},
        lambda sizes: [(1, sizes)],
        lambda sizes: Order(DAY, sizes),
    ],
    ids=['list', 'in a dict', 'in a row', 'in a record'],
)
async def test_later_command_does_not_change_a_result(wrap: Any, is_async: bool) -> None:
    sizes = []

    def add(size):
        sizes.append(size)
        return wrap(sizes)

    async def add_async(size):
        return add(size)

    url = 'memory://results'
    async with Node.from_url(url, processors={'add': add_async if is_async else add}) as node:
        await node.solo()
        results = await asyncio.gather(node.execute('add', 1), node.execute('add', 2))

    assert results == [wrap([1]), wrap([1, 2])]


class Price(Struct):
    cents: int
    notes: list[str]

    def __post_init__(self):
        self.cents *= 100


class Row(NamedTuple):
    item: Any


@dataclass(slots=True, frozen=True)
class Slotted:
    item: Any


@attrs.frozen
class Attrs:
    item: Any


class Items(list):
    pass


@pytest.mark.asyncio
@pytest.mark.looptime
@pytest.mark.parametrize(
    'wrap',
    [
        lambda price: price,
        lambda price: defaultdict(list, a=price),
        lambda price: OrderedDict(a=price),
        lambda price: [Counter('aab'), {1}, bytearray(b'a'), price],
        lambda price: Items([price]),
        Row,
        Slotted,
        Attrs,
    ],
    ids=[
        'alone',
        'defaultdict',
        'OrderedDict',
        'others',
        'subclass of list',
        'NamedTuple',
        'slots',
        'attrs',
    ],
)
async def test_result_is_copied_without_running_its_hook_again(wrap: Any) -> None:
    price = Price(3, [])
    processors = {'get': lambda _: wrap(price)}
    async with Node.from_url('memory://results', processors=processors) as node:
        await node.solo()
        result = await node.execute('get')
    price.notes.append('later')

    assert (type(result), result) == (type(wrap(price)), wrap(Price(3, [])))


class FrozenDict(dict):
    def __copy__(self):
        return self


@dataclass(slots=True, frozen=True)
class FrozenRecord:
    item: Any

    def __copy__(self):
        return self


class FrozenStruct(Struct, frozen=True):
    item: Any

    def __copy__(self):
        return self


@pytest.mark.asyncio
@pytest.mark.looptime
@pytest.mark.parametrize('kind', [FrozenDict, FrozenRecord, FrozenStruct])
async def test_result_that_is_its_own_copy_stays_part_of_the_state(kind: Any) -> None:
    names = []
    view = kind(item=names)
    async with Node.from_url('memory://results', processors={'get': lambda _: view}) as node:
        await node.solo()
        result = await node.execute('get')
    names.append('later')

    assert (result, view) == (kind(item=[]), kind(item=['later']))


class Journal(defaultdict):
    def __init__(self, *_):
        super().__init__(int)
        self.writes = []

    def __setitem__(self, key, value):
        self.writes.append(key)
        super().__setitem__(key, value)


class Audited(dict):
    def __init__(self):
        self.writes = []

    def __setitem__(self, key, value):
        self.writes.append(key)
        super().__setitem__(key, value)


@pytest.mark.asyncio
@pytest.mark.looptime
@pytest.mark.parametrize('kind', [Audited, Journal])
async def test_copy_of_a_container_shares_no_attribute_with_the_state(kind: Any) -> None:
    state = kind()
    state['a'] = 1
    async with Node.from_url('memory://results', processors={'get': lambda _: state}) as node:
        await node.solo()
        result = await node.execute('get')
    state['b'] = 2

    assert (result, result.writes, state.writes) == ({'a': 1}, ['a'], ['a', 'b'])
    assert getattr(result, 'default_factory', int) is int


@dataclass(frozen=True)
class Limits:
    size: int


class Plan(Limits, Enum):
    FREE = 1


@pytest.mark.asyncio
@pytest.mark.looptime
async def test_enum_member_with_fields_stays_the_same_object() -> None:
    async with Node.from_url('memory://results', processors={'get': lambda _: Plan.FREE}) as node:
        await node.solo()
        assert await node.execute('get') is Plan.FREE


@pytest.mark.asyncio
@pytest.mark.looptime
async def test_result_that_cannot_leave_the_process_is_not_copied() -> None:
    result = [asyncio.Event()]
    async with Node.from_url('memory://results', processors={'get': lambda _: result}) as node:
        await node.solo()
        assert await node.execute('get') is result
