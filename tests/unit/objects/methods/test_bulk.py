"""`prepare` and `execute_many` of `Cluster` and `BlockingCluster`."""

import threading
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import partial
from itertools import repeat
from typing import assert_type

import pytest

from consensual import (
    BulkFailed,
    InvalidParameters,
    NodeStopped,
    PreparedCommand,
    ProcessorFailed,
    command,
    prepare,
)
from tests.support.marks import in_virtual_time
from tests.support.objects.clusters import blocking_node, one_node, three_nodes
from tests.support.objects.stock import Delivery, Size


@dataclass
class Box:
    """Has a condition, and methods with the names of the bulk call."""

    items: list[int] = field(default_factory=list)

    @command(when=lambda self: len(self.items) < 2)
    def prepare(self, item: int) -> int:
        self.items.append(item)
        return item

    @command
    def execute_many(self) -> None:
        self.items.clear()


class TestCluster:
    pytestmark = in_virtual_time

    async def test_arguments_and_results_have_the_types_of_the_method(self) -> None:
        async with three_nodes() as (cluster, *_):
            deliver, pears = prepare(cluster.state.deliver), Delivery('pear', 2)
            take, fail = prepare(cluster.state.take), prepare(cluster.state.fail)
            commands = deliver(pears, sizes=frozenset([Size.LARGE])), fail(), take('pear')
            first, second, third = [each async for each in cluster.execute_many(commands)]
            assert (first.result(), third.result()) == (pears, True)
            assert isinstance(second.error, ProcessorFailed)
            assert (cluster.state.items['pear'], cluster.state.sizes) == (1, {Size.LARGE})

    async def test_condition_that_does_not_hold_is_an_outcome(self) -> None:
        async with one_node(Box()) as cluster:
            put, clear = prepare(cluster.state.prepare), prepare(cluster.state.execute_many)
            call = cluster.execute_many([put(1), put(2), put(3), clear(), put(4)])
            outcomes = [type(each.error) if each.error else each.result() async for each in call]
            assert (outcomes, cluster.state.items) == ([1, 2, TimeoutError, None, 4], [4])

    async def test_wrong_calls_are_refused_at_once(self) -> None:
        async with one_node() as cluster:
            with pytest.raises(InvalidParameters):
                prepare(cluster.state.take)(1)
            with pytest.raises(TypeError, match='is a query'):
                prepare(cluster.state.left)
            with pytest.raises(TypeError, match='not a command'):
                prepare(cluster.state.total)


def test_blocking_call_reads_the_commands_in_the_thread_of_its_caller() -> None:
    def commands() -> Iterator[PreparedCommand[bool]]:
        for _ in range(5):
            assert threading.current_thread() is caller
            yield take('apple')

    caller = threading.current_thread()
    with blocking_node() as cluster:
        take = prepare(cluster.state.take)
        results = [assert_type(each.result(), bool) for each in cluster.execute_many(commands())]
        assert results == [True] * 3 + [False] * 2
        (outcome,) = cluster.execute_many([prepare(cluster.object().take)('apple', 0)])
        assert outcome.result() is True


def test_blocking_call_on_a_stopped_cluster_has_sent_nothing() -> None:
    with blocking_node() as cluster:
        commands = [prepare(cluster.state.take)('apple')]
    with pytest.raises(BulkFailed) as raised:
        cluster.execute_many(commands)
    assert isinstance(raised.value.__cause__, NodeStopped)
    assert (raised.value.unknown, raised.value.unsent) == ([], commands)


@pytest.mark.parametrize('collection', [list, tuple, deque])
def test_blocking_call_applies_a_collection_before_it_returns(collection: type) -> None:
    with blocking_node() as cluster:
        call = cluster.execute_many(collection([prepare(cluster.state.take)('apple')] * 3))
        assert (call.applied, cluster.object().take('apple')) == (3, False)
        assert [each.result() for each in call] == [True] * 3
        cluster.execute_many(collection())  # does not warn


def test_blocking_call_raises_if_it_applies_only_a_part_of_a_collection() -> None:
    with blocking_node() as cluster:
        take = prepare(cluster.state.take)('apple')
        with pytest.raises(BulkFailed) as raised:
            cluster.execute_many([take, ('unknown', None), take])
    assert raised.value.applied == 1


@dataclass
class ProgressBar:
    """Has `__len__` whatever it wraps, as `tqdm` does."""

    items: Iterator[PreparedCommand[bool]]
    error: type[Exception] = TypeError

    def __iter__(self) -> Iterator[PreparedCommand[bool]]:
        return self.items

    def __len__(self) -> int:
        raise self.error('unknown length')


@pytest.mark.parametrize(
    'wrap', [iter, ProgressBar, partial(ProgressBar, error=NotImplementedError)]
)
def test_blocking_call_streams_an_input_of_unknown_length(wrap: type) -> None:
    with blocking_node() as cluster:
        call = cluster.execute_many(wrap(repeat(prepare(cluster.state.take)('apple'), 50)))
        assert (next(call).result(), call.applied) == (True, 1)
