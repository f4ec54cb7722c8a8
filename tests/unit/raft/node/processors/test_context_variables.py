"""Processors, conditions and watches see the context variables of no caller."""

import asyncio
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from typing import Any

import pytest

from consensual._host import scheduling
from consensual.raft import CommandHandler, Node
from consensual.raft.driver.apply import capture
from tests.support.cluster import NodeCluster
from tests.support.ledger import Ledger
from tests.support.marks import in_virtual_time

pytestmark = in_virtual_time

tenant = ContextVar('tenant', default='nobody')


class Tenants(Ledger):
    """Each function adds the tenant that it sees to `seen`."""

    def __init__(self) -> None:
        super().__init__()
        self.seen: set[str] = set()
        self.processors['see'] = CommandHandler(self.see, when=self.see)
        self.queries = {'see': self.see, 'switch': self.switch}

    def see(self, _: Any) -> str:
        self.seen.add(tenant.get())
        return tenant.get()

    def switch(self, name: str) -> None:
        tenant.set(name)


async def call_as(name: str, call: Callable[[], Awaitable[Any]]) -> Any:
    async def run() -> Any:
        tenant.set(name)
        return await call()

    return await asyncio.create_task(run())


CALLS: dict[str, Callable[[Node], Awaitable[Any]]] = {
    'command': lambda node: node.execute('see'),
    'condition': lambda node: node.execute_when('see'),
    'watch': lambda node: anext(node.watch_query('see')),
}


@pytest.mark.parametrize('call', CALLS.values(), ids=list(CALLS))
@pytest.mark.parametrize('expected', ['creator', 'starter'])
async def test_functions_see_the_variables_of_the_starter_or_else_of_the_creator(
    expected: str, call: Callable[[Node], Awaitable[Any]]
) -> None:
    async with NodeCluster('') as cluster:
        tenant.set('creator')
        node = cluster.make('a', state_machine=(machine := Tenants()))
        if expected == 'starter':
            await call_as('starter', node.start)
        await call_as('first caller', node.operations.solo)
        await call_as('caller', lambda: call(node))
        assert machine.seen == {expected}


async def test_variable_that_a_watched_query_sets_does_not_reach_the_next() -> None:
    async with NodeCluster('a', state_machine=Tenants()) as cluster:
        watches = cluster['a'].watch_query('switch', 'ann'), cluster['a'].watch_query('see')
        assert await asyncio.gather(*map(anext, watches)) == [None, 'nobody']


async def test_commands_that_waited_for_a_capture_do_not_see_the_variables_of_its_caller(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(capture, 'SLICE_TIME', -1.0)  # every state is large
    monkeypatch.setattr(scheduling, 'SLICE_TIME', -1.0)
    async with NodeCluster('a', state_machine=(machine := Tenants())) as cluster:
        node = cluster['a']
        await node.execute('add', [{'row': number} for number in range(10_000)])
        commands = []
        machine.on_snapshot = lambda: commands.append(asyncio.create_task(node.execute('see')))
        await call_as('operator', node.take_snapshot)
        assert await asyncio.gather(*commands) == ['nobody']
