"""A machine that contains a store, and has no `next_expiry` of its own."""

import asyncio
from dataclasses import replace
from functools import partial

import pytest

from consensual.machines import KeyValueStore
from consensual.raft import CommandHandler, Node
from consensual.testing import Simulation


def call_through(handler, parameters, *, context):
    return handler(parameters, context=context)


def in_closure(handler):
    return lambda parameters, *, context: handler(parameters, context=context)


def in_default(handler):
    return lambda parameters, *, context, inner=handler: inner(parameters, context=context)


WRAPPERS = {
    'unwrapped': lambda handler: handler,
    'closure': in_closure,
    'default': in_default,
    'partial': lambda handler: partial(call_through, handler),
    'handler': lambda handler: replace(CommandHandler(handler), function=in_closure(handler)),
}

SESSION = {'key': 'session', 'value': 'ann', 'ttl': 10}


class Sessions:
    def __init__(self, wrap=WRAPPERS['unwrapped']):
        store = KeyValueStore()
        self.processors = {**store.processors, 'expire': wrap(store.processors['expire'])}
        self.queries = store.queries
        self.snapshot, self.restore, self.reset = store.snapshot, store.restore, store.reset


@pytest.mark.asyncio
@pytest.mark.looptime
@pytest.mark.parametrize('wrap', WRAPPERS.values(), ids=WRAPPERS)
async def test_keys_of_a_contained_store_expire_in_an_idle_cluster(wrap):
    url = 'memory://a'
    async with Node.from_url(url, peers=[url], state_machine=Sessions(wrap)) as node:
        await node.execute('put', SESSION)
        assert await node.query('get', {'key': 'session'}) is not None
        await asyncio.sleep(11)
        assert await node.query('get', {'key': 'session'}) is None


def test_simulator_expires_them_too():
    with Simulation(Sessions) as simulation:
        (node,) = simulation.start_cluster(1)
        node.execute('put', SESSION).result()
        simulation.run(11)
        assert node.query('get', {'key': 'session'}).result() is None


@pytest.mark.asyncio
@pytest.mark.looptime
async def test_leader_never_sends_an_ordinary_command_that_is_named_expire():
    url = 'memory://a'
    machine = Sessions()
    ended = []
    machine.processors['expire'] = ended.append
    async with Node.from_url(url, peers=[url], state_machine=machine) as node:
        await node.execute('put', SESSION)
        await asyncio.sleep(11)
        await node.execute('expire', 'gold')
    assert ended == ['gold']
