"""A collection keeps its stored settings, and a subclass keeps the names that it had first."""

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
async def test_changed_setting_is_named_and_does_not_change_a_replay(
    path, is_added, tmp_path, caplog
):
    async with one_node(Before() if is_added else with_queue(path, 2), tmp_path):
        pass
    extra = 'extra', Counter, field(default_factory=Counter)
    for attempts, *more in (2,), (9,), (9, extra), (2, extra):
        caplog.clear()
        async with one_node(with_queue(path, attempts, *more), tmp_path) as cluster:
            await attrgetter(path)(cluster.state).put('job')
            if more:
                await cluster.state.extra.add()
            assert attrgetter(path)(cluster.state).max_attempts == 2
        assert (f'{path}.max_attempts stays 2' in caplog.text) == (attempts == 9)


def with_part(hint, make):
    return make_dataclass(
        'Holder', [('part', hint, field(default_factory=make))], bases=(Before,)
    )()


@pytest.mark.asyncio
@pytest.mark.more
@pytest.mark.parametrize('is_added', [False, True])
@pytest.mark.usefixtures('killed_at_stop')
async def test_changed_limit_of_a_semaphore_is_named_with_its_cure(is_added, tmp_path, caplog):
    async def deploy(limit, resized=None):
        caplog.clear()
        async with one_node(with_part(Semaphore, lambda: Semaphore(limit)), tmp_path) as cluster:
            async with cluster.state.part.acquire():
                pass
            if resized is not None:
                await cluster.state.part.resize(resized)
            warnings = [each for each in caplog.messages if 'part.limit stays' in each]
            return await cluster.state.part.free(), warnings

    if is_added:
        async with one_node(Before(), tmp_path):
            pass
    assert await deploy(5) == (5, [])
    free, [warning] = await deploy(2)
    assert (free, 'call part.resize(limit=2) once' in warning) == (5, True)
    await deploy(2, resized=2)
    assert await deploy(2) == (2, [])


@pytest.mark.asyncio
@pytest.mark.more
@pytest.mark.parametrize('is_added', [False, True])
@pytest.mark.parametrize(
    ('hint', 'make'),
    [
        (Barrier, Barrier),
        (Counter, Counter),
        (Dict[str, int], lambda number: Dict[str, int]({'a': number})),
        (Group[int], lambda number: Group[int]({'a': number})),
        (List[int], lambda number: List[int]([number])),
        (Set[int], lambda number: Set[int]({number: None})),
    ],
)
@pytest.mark.usefixtures('killed_at_stop')
async def test_edited_argument_is_ignored_unless_an_upgrade_has_added_the_part(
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
