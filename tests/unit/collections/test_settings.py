"""Edited arguments of collections on one node, and the names that a subclass had first."""

import asyncio
from contextlib import nullcontext
from dataclasses import dataclass, field, make_dataclass
from functools import partial
from operator import attrgetter

import pytest

from consensual import query
from consensual.collections import Barrier, Counter, Dict, Group, List, Queue, Semaphore, Set
from consensual.objects.machine import ObjectMachine
from consensual.raft.errors import ProgramOutdated
from consensual.raft.schema.compatibility import limit_to_protocol
from tests.support.objects.clusters import one_node
from tests.support.objects.shelf import in_virtual_time


@dataclass
class Before:
    visits: Counter = field(default_factory=Counter)


def with_queue(path, attempts, *more):
    cls, make = Queue[str], lambda: Queue(max_attempts=attempts)
    for name in reversed(path.split('.')):
        fields = [(name, cls, field(default_factory=make)), *more]
        cls = make = make_dataclass('Holder', fields, bases=(Before,))
    return cls()


@pytest.mark.asyncio
@pytest.mark.more
@pytest.mark.parametrize('path', ['jobs', 'branch.jobs'])
@pytest.mark.parametrize('is_added', [False, True])
@pytest.mark.usefixtures('killed_at_stop')
async def test_edited_setting_of_a_queue_takes_effect(path, is_added, tmp_path, caplog):
    async with one_node(Before() if is_added else with_queue(path, 2), tmp_path):
        pass
    extra = 'extra', Counter, field(default_factory=Counter)
    for attempts, *more in (2,), (9,), (9, extra), (2, extra):
        caplog.clear()
        async with one_node(with_queue(path, attempts, *more), tmp_path) as cluster:
            await attrgetter(path)(cluster.state).put('job')
            if more:
                await cluster.state.extra.add()
            assert attrgetter(path)(cluster.state).max_attempts == attempts
        assert 'max_attempts stays' not in caplog.text


def with_part(hint, make):
    return make_dataclass(
        'Holder', [('part', hint, field(default_factory=make))], bases=(Before,)
    )()


@pytest.mark.asyncio
@pytest.mark.more
@pytest.mark.parametrize('is_added', [False, True])
@pytest.mark.usefixtures('killed_at_stop')
async def test_edited_limit_takes_effect_and_a_resized_one_stays(is_added, tmp_path):
    async def deploy(limit, resized=None):
        async with one_node(with_part(Semaphore, lambda: Semaphore(limit)), tmp_path) as cluster:
            async with cluster.state.part.acquire():
                pass
            if resized is not None:
                await cluster.state.part.resize(resized)
            return await cluster.state.part.free()

    if is_added:
        async with one_node(Before(), tmp_path):
            pass
    limits = [await deploy(5), await deploy(2), await deploy(2, resized=7), await deploy(2)]
    assert [*limits, await deploy(5)] == [5, 2, 7, 7, 5]


@pytest.mark.asyncio
@pytest.mark.more
async def test_edited_barrier_stops_the_node_until_the_edit_is_undone(tmp_path):
    async with one_node(Barrier(3), tmp_path):
        pass
    edited = one_node(Barrier(2), tmp_path)
    await edited.start()
    with pytest.raises(ProgramOutdated, match='parties cannot change from 3 to 2: pass 3 again'):
        await edited.ready()
    assert edited.node.status.failure is not None
    await edited.stop()
    async with one_node(Barrier(3), tmp_path) as cluster:
        assert await cluster.state.waiting() == 0


@pytest.mark.asyncio
@pytest.mark.more
@pytest.mark.parametrize('is_added', [False, True])
@pytest.mark.parametrize(
    ('hint', 'make'),
    [
        (Counter, Counter),
        (Dict[str, int], lambda number: Dict[str, int]({'a': number})),
        (Group[int], lambda number: Group[int]({'a': number})),
        (List[int], lambda number: List[int]([number])),
        (Set[int], lambda number: Set[int]({number: None})),
    ],
)
@pytest.mark.usefixtures('killed_at_stop')
async def test_edited_initial_content_is_ignored_unless_an_upgrade_has_added_the_part(
    hint, make, is_added, tmp_path
):
    first, edited = (with_part(hint, partial(make, number)) for number in (5, 2))
    for state in [Before(), first] if is_added else [first]:
        async with one_node(state, tmp_path):
            await state.visits.add()
    with pytest.raises(ProgramOutdated) if is_added else nullcontext():
        async with one_node(edited, tmp_path):
            assert vars(edited.part) == vars(make(5))


def test_default_of_a_nested_queue_has_only_what_its_protocol_version_has():
    shape = ObjectMachine(with_queue('branch.jobs', 2)).shape
    assert 'consensual_ledger' not in limit_to_protocol(shape, 3)


@dataclass
class Own(Queue[int]):
    failures: int = 7

    def cancel(self) -> str:
        return 'own'

    @query
    def status(self) -> str:
        return 'own'


@in_virtual_time
async def test_subclass_keeps_its_own_meaning_of_a_new_name():
    async with one_node(Own()) as cluster:
        queue = cluster.state
        assert (queue.failures, queue.cancel(), await queue.status()) == (7, 'own', 'own')
        waiting = asyncio.create_task(queue.wait(await queue.put(1, keep=60)))
        async with queue.take():
            pass
        assert (await waiting).state == 'done'
