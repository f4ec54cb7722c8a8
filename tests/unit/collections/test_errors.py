"""The errors of the collections name the caller's situation, and what to do."""

import asyncio
import traceback
from dataclasses import dataclass, field
from typing import NamedTuple

import pytest

from consensual import (
    InvalidParameters,
    Overloaded,
    TooLarge,
    command,
    direct,
    prepare,
    with_timeout,
)
from consensual._parts import MARK
from consensual.collections import Barrier, Group, Queue, Semaphore
from consensual.raft.calls.waiting import Conditions
from consensual.raft.errors import NoLeader
from tests.support.objects.workers import one_node, working
from tests.unit.collections.queue.sites import QUOTA, Site, serving

pytestmark = [pytest.mark.asyncio, pytest.mark.looptime]


@dataclass
class Office:
    full: Queue[str] = field(default_factory=lambda: Queue(max_size=1))
    empty: Queue[str] = field(default_factory=Queue)
    permits: Semaphore = field(default_factory=lambda: Semaphore(1))
    servers: Group[int] = field(default_factory=Group)
    barrier: Barrier = field(default_factory=lambda: Barrier(2))


async def enter(block):
    async with block:
        pass


WAITS = {
    'put': (lambda it, t: with_timeout(it.full.put, t)('b'), 'the queue was full'),
    'put with a key': (lambda it, t: with_timeout(it.full.put, t)('b', key='k'), 'was full'),
    'put_many': (lambda it, t: with_timeout(it.full.put_many, t)(['b']), 'the queue was full'),
    'take': (lambda it, t: enter(it.empty.take(timeout=t)), 'no job was ready'),
    'acquire': (lambda it, t: enter(it.permits.acquire(timeout=t)), 'too few permits were free'),
    'join': (lambda it, t: enter(it.servers.join('a', 2, timeout=t)), 'another member had that'),
    'await_round': (lambda it, t: with_timeout(it.barrier.await_round, t)(0), 'too few callers'),
}


@pytest.mark.parametrize('seconds', [0, 5])
@pytest.mark.parametrize('name', WAITS)
async def test_wait_that_times_out_says_what_was_in_its_way(name, seconds):
    wait, obstacle = WAITS[name]
    office = Office()
    async with one_node(office), office.permits.acquire(), office.servers.join('a', 1):
        await office.full.put('a')
        with pytest.raises(TimeoutError, match=obstacle) as raised:
            await wait(office, seconds)
    assert type(raised.value) is TimeoutError


@pytest.mark.parametrize('cls', [Barrier, Group, Queue, Semaphore])
async def test_each_built_in_condition_has_its_own_words(cls):
    methods = [getattr(getattr(cls, name), MARK, None) for name in vars(cls)]
    assert not [each for each in methods if each and each.when and not each.obstacle]


@pytest.mark.parametrize('seconds', [0, 5])
async def test_put_that_times_out_beyond_the_quota_names_the_quota(seconds):
    async with serving(site := Site()):
        await site.mails.put('x' * QUOTA)
        with pytest.raises(Overloaded, match='the quota of 24,000 bytes is used up'):
            await with_timeout(site.mails.put, seconds)('')


async def test_put_in_a_bulk_call_says_that_the_queue_was_full():
    async with one_node(queue := Queue[str](max_size=1)) as cluster:
        await queue.put('a')
        [outcome] = [each async for each in cluster.execute_many([prepare(queue.put)('b')])]
    with pytest.raises(TimeoutError, match='the queue was full'):
        outcome.result()


async def test_put_with_a_condition_of_a_subclass_does_not_blame_the_size():
    class Closed(Queue[str]):
        @command(when=lambda _: False)
        def put(self, item: str) -> int:
            return len(item)

    async with one_node(queue := Closed()):
        with pytest.raises(TimeoutError, match='its condition did not hold within 5 s'):
            await with_timeout(queue.put, 5)('a')


async def test_queue_is_not_called_full_if_no_node_has_said_so():
    """The node still knows its leader, but gets no response to its checks."""

    async def fail(*_, **__):
        await asyncio.sleep(1)
        raise NoLeader('no response')

    conditions = Conditions(fail, 1, can_retry=lambda _: True)
    with pytest.raises(TimeoutError, match='within 5 s: the cluster was too busy, or did not'):
        await conditions.execute('put', '{}', fail, 5, obstacle='the queue was full')


@pytest.mark.parametrize('items', [['x' * 2000] * 1000, ['x'] * 1001], ids=['large', 'long'])
async def test_put_many_that_is_too_large_advises_smaller_calls(items):
    async with one_node(queue := Queue[str]()):
        with pytest.raises(InvalidParameters, match='smaller calls') as raised:
            await queue.put_many(items)
        assert len([*await queue.put_many(items[:500]), *await queue.put_many(items[500:])]) > 999
    assert isinstance(raised.value, TooLarge) is (len(items) == 1000)


@pytest.mark.parametrize('make', [tuple, set, iter])
async def test_put_many_advises_to_make_a_list_of_other_iterables(make):
    async with one_node(queue := Queue[str]()):
        with pytest.raises(InvalidParameters, match=r'pass list\(…\) as items$'):
            await queue.put_many(make(['a', 'b']))


class Point(NamedTuple):
    x: int
    y: int


async def test_put_many_advises_brackets_for_one_iterable_item():
    async with one_node(queue := Queue[Point]()):
        with pytest.raises(InvalidParameters, match=r'pass \[…\] as items$'):
            await queue.put_many(Point(1, 2))


async def test_put_many_does_not_take_a_tuple_of_tuples_for_one_item():
    async with one_node(queue := Queue[tuple]()):
        with pytest.raises(InvalidParameters, match=r'pass list\(…\) as items$'):
            await queue.put_many(((1, 2), (3, 4)))


@pytest.mark.parametrize('items', ['ann', {'ann': 1}, 7, [7]])
async def test_put_many_gives_no_advice_that_would_add_the_wrong_jobs(items):
    async with one_node(queue := Queue[str]()):
        with pytest.raises(InvalidParameters) as raised:
            await queue.put_many(items)
    assert 'list(' not in str(raised.value)
    assert 'smaller calls' not in str(raised.value)


async def test_error_of_a_job_has_the_traceback_that_its_handler_adds_as_a_note():
    async def load_icon(page):
        try:
            return page['icon']
        except KeyError as error:
            error.add_note(traceback.format_exc(-3))
            raise

    async with one_node(pages := Queue[dict[str, str]](max_attempts=1)), working(pages, load_icon):
        status = await pages.wait(await pages.put({}))
    assert status.error.startswith("KeyError: 'icon'\nTraceback")
    assert "return page['icon']" in status.error


async def test_command_can_declare_the_error_of_a_direct_put_into_a_full_queue():
    class Twice(Office):
        @command(raises=TimeoutError)
        def put_twice(self) -> None:
            direct(self.full.put)('a')
            direct(self.full.put)('b')

    async with one_node(office := Twice()):
        with pytest.raises(TimeoutError, match='cannot wait'):
            await office.put_twice()
