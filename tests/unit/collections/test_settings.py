"""A queue keeps its stored settings, and a subclass keeps the names that it had first."""

import asyncio
from dataclasses import dataclass, field, make_dataclass
from operator import attrgetter

import pytest

from consensual import query
from consensual.collections import Counter, Queue
from consensual.objects.machine import ObjectMachine
from consensual.raft.schema.compatibility import limit_to_protocol
from tests.unit.objects.clusters import one_node
from tests.unit.objects.shelf import in_virtual_time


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
