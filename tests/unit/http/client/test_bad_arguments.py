"""Whatever a caller sends, and whatever the checks of it raise, only that call fails."""

import asyncio
import json
from collections import Counter, deque
from dataclasses import dataclass, field, make_dataclass
from datetime import datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from ipaddress import IPv4Address
from pathlib import PurePosixPath
from random import Random
from typing import Any, Literal, NamedTuple, TypedDict
from uuid import UUID

import msgspec
import pytest
from aiohttp import ClientSession

from consensual import Client, Cluster, command, query
from consensual.raft import CommandHandler
from consensual.raft.errors import (
    BulkFailed,
    CallerError,
    InvalidParameters,
    ProcessorFailed,
    TooLarge,
)
from consensual.testing.free_ports import free_url
from tests.support import cluster as nodes
from tests.support.marks import seeds
from tests.support.objects.clusters import one_node

pytestmark = pytest.mark.asyncio

ERRORS = [KeyError('no'), StopIteration(), SystemExit(), asyncio.CancelledError(), MemoryError()]


def raising(option, error):
    def fail(*_):
        raise error

    return nodes.NodeCluster(
        'a', processors={'bad': CommandHandler(str, **{option: fail}), 'ok': str}
    )


@pytest.mark.parametrize('error', ERRORS, ids=repr)
async def test_exception_in_the_completion_of_arguments_fails_only_its_call(error):
    async with raising('complete', error) as cluster:
        with pytest.raises(InvalidParameters, match=type(error).__name__):
            await cluster['a'].execute('bad')
        with pytest.raises(BulkFailed) as caught:
            await anext(aiter(cluster['a'].execute_many([('bad', None)])))
        assert isinstance(caught.value.__cause__, InvalidParameters)
        assert await cluster['a'].execute('ok', 1) == '1'


@pytest.mark.parametrize('error', ERRORS, ids=repr)
@pytest.mark.parametrize('option', ['check', 'decode', 'validate'])
async def test_exception_in_a_check_becomes_an_error_for_the_client(option, error):
    async with raising(option, error) as cluster:
        sessions = cluster['a'].client_sessions
        with pytest.raises(InvalidParameters, match=type(error).__name__):
            sessions.execute('bad', '1', session=1, sequence=0, lowest=0, timeout=5)


@dataclass
class Page:
    text: str = 'x' * 100_000


class Book:
    @command
    def write(self, pages: list[Page]) -> int:
        return len(pages)


async def test_defaults_cannot_make_a_command_too_large_to_replicate():
    async with one_node(Book()) as cluster:
        with pytest.raises(TooLarge, match='defaults'):
            await cluster.node.execute('write', {'pages': [{}] * 50})
        assert await cluster.node.execute('write', {'pages': [{}] * 20}) == 20


LEAVES = [
    (int, 7),
    (float, 1.5),
    (str, 'tea'),
    (bytes, 'dGVh'),
    (Any, {'a': [1]}),
    (Decimal, '1.50'),
    (datetime, '2026-03-01T09:00:00+01:00'),
    (time, '09:00:00'),
    (timedelta, 'PT5S'),
    (UUID, str(UUID(int=1))),
    (PurePosixPath, 'a/b'),
    (IPv4Address, '127.0.0.1'),
    (Literal['a', 'b'], 'a'),
    (Enum('Kind', {'MAIL': 'mail'}), 'mail'),
    (frozenset[Decimal], ['1']),
    (dict[Decimal, int], [['1', 1]]),
    (dict[tuple[int, str], int], [[[1, 'a'], 1]]),
]
ODD = [None, True, 0, -1, 10**400, 1e308, '', 'NaN', 'sNaN', '-Infinity', '1e999999999', '\0', 'é']
ODD += ['0001-01-01T00:00:00+23:59', 'P999999999D', [], {}]
KEYS = ['value', 'a', 'b', 'sNaN', '', 'type', '$type', '$set', '$exact']


def draw_type(random, depth):
    """Return a type, and JSON that fits to it."""
    attrs, pydantic = pytest.importorskip('attrs'), pytest.importorskip('pydantic')
    if not depth:
        return random.choice(LEAVES)
    inner, value = draw_type(random, depth - 1)
    record = {'a': value, 'b': 1}

    def plain(**namespace):
        return type('R', (), {'__annotations__': {'a': inner, 'b': int}, 'b': 1, **namespace})

    makers = [
        lambda: (list[inner], [value]),
        lambda: (deque[inner], {'items': [value], 'maxlen': None}),
        lambda: (dict[str, inner], {'a': value}),
        lambda: (tuple[inner, int] | None, [value, 1]),
        lambda: (NamedTuple('R', [('a', inner)]), [value]),
        lambda: (TypedDict('R', {'a': inner, 'b': int}), record),
        lambda: (make_dataclass('R', [('a', inner), ('b', int, field(default=None))]), record),
        lambda: (dataclass(plain(__post_init__=lambda self: 1 // self.b)), record),
        lambda: (attrs.define(plain()), record),
        lambda: (msgspec.defstruct('R', [('a', inner), ('b', int, 1)]), record),
    ]
    if depth == 1:
        factory = pydantic.Field(default_factory=int)
        makers += 3 * [
            lambda: (pydantic.create_model('R', a=(inner, ...), b=(int, 1)), record),
            lambda: (pydantic.dataclasses.dataclass(plain(b=factory)), record),
        ]
    return random.choice(makers)()


def draw_json(random, depth=2):
    if not depth or random.random() < 0.6:
        return random.choice(ODD)
    items = {key: draw_json(random, depth - 1) for key in random.sample(KEYS, 2)}
    return items if random.random() < 0.6 else [*items.values()]


def spoil(random, value):
    """Return the JSON with one item replaced, removed or added."""
    if not isinstance(value, dict | list) or not value or random.random() < 0.05:
        return draw_json(random)
    items = dict(value) if isinstance(value, dict) else dict(enumerate(value))
    key, chance = random.choice([*items]), random.random()
    if chance < 0.12:
        del items[key]
    elif chance < 0.2:
        items[random.choice(KEYS)] = draw_json(random)
    else:
        items[key] = spoil(random, items[key])
    return items if isinstance(value, dict) else [*items.values()]


def state_of(type_):
    @dataclass
    class State:
        values: list[type_] = field(default_factory=list)

        @command
        def put(self, value: type_) -> type_:
            self.values.append(value)
            return value

        @command(when=lambda self, value: value in self.values or True)
        def offer(self, value: type_) -> None:
            self.values.append(value)

        @query
        def has(self, value: type_) -> bool:
            return value in self.values

    return State()


@pytest.mark.parametrize('seed', seeds(quick=0, more=21, total=60))
async def test_no_json_stops_a_node(seed):
    random, url, outcomes = Random(seed), free_url(), Counter()
    type_, value = draw_type(random, seed % 3)
    right = {'value': value}
    texts = [spoil(random, right) for _ in range(25)] + [draw_json(random) for _ in range(5)]
    async with (
        Cluster(url, peers=[url], state=state_of(type_), data=None) as cluster,
        Client([url], timeout=50) as client,
        ClientSession(headers={'Content-Type': 'application/json'}) as http,
    ):
        calls = {'put': client.execute, 'offer': client.execute_when, 'has': client.query}
        for arguments in right, *texts:
            for name, call in calls.items():
                async with http.post(
                    url / name % {'timeout': 50}, data=json.dumps(arguments)
                ) as it:
                    assert it.status in (200, 400, 422), (arguments, await it.text())
                try:
                    await call(name, arguments)
                    outcomes['accepted'] += 1
                except (CallerError, ProcessorFailed):
                    assert arguments is not right
                    outcomes['refused'] += 1
                assert cluster.node.status.failure is None, arguments
    assert outcomes.keys() == {'accepted', 'refused'}
