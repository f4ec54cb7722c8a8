"""A call that nobody awaits fails its transaction or its plain job, and nothing is written."""

import asyncio
import inspect
import weakref
from contextlib import suppress
from functools import partial, wraps

import pytest

from consensual import BlockingCluster, Client, Cluster, Keyspace, Store
from consensual.collections import Retry
from tests.unit.store.simulated import on_store, working

pytestmark = pytest.mark.filterwarnings('ignore:coroutine .* was never awaited')

CALLS = {
    'get': lambda client: client.keyspace('k/').get('b'),
    'get_many': lambda client: client.keyspace('k/').get_many(['b']),
    'items': lambda client: client.keyspace('k/').items(),
    'count': lambda client: client.keyspace('k/').count(),
    'set': lambda client: client.keyspace('k/').set('b', 1),
    'delete': lambda client: client.keyspace('k/').delete('b'),
    'clear': lambda client: client.keyspace('k/').clear(),
    'put_on_commit': lambda client: client.queue('mails').put_on_commit('ann'),
    'put': lambda client: client.queue('mails').put('ann'),
    'trigger': lambda client: client.cron().trigger('report'),
    'transact': lambda client: client.transact(client.keyspace('k/').set, 'b', 1),
}


async def run_job(client, handler):
    """Return the status of a job after its only attempt."""
    jobs = client.queue('jobs')
    async with working(jobs, handler, retry=Retry(attempts=1)):
        return await jobs.wait(await jobs.put('item', keep=60))


@pytest.mark.parametrize('name', CALLS)
@on_store()
async def test_dropped_call_fails_its_transaction(client, name):
    keys, audits = client.keyspace('k/'), client.queue('audits')

    async def forget_await():
        await keys.set('a', 1)
        await audits.put_on_commit('a')
        CALLS[name](client)

    with pytest.raises(RuntimeError, match=rf'nothing was written.*\)\.{name}\(\): add `await`'):
        await client.transact(forget_await)
    assert (await keys.items(), (await audits.sizes()).ready) == ([], 0)


@pytest.mark.parametrize('name', CALLS)
@on_store()
async def test_dropped_call_fails_its_plain_job(client, name):
    def handle(_):
        CALLS[name](client)

    status = await run_job(client, handle)
    assert status.state == 'failed'
    assert f'.{name}() has not run' in status.error


@pytest.mark.parametrize('container', [list, tuple])
@on_store()
async def test_calls_that_a_transaction_returns_in_a_list_are_dropped(client, container):
    keys = client.keyspace('k/')

    async def forget_gather():
        await keys.set('a', 1)
        return container(keys.set(key, 1) for key in 'bc')

    with pytest.raises(RuntimeError, match=r"Keyspace\('k/'\)\.set\(\)"):
        await client.transact(forget_gather)
    assert await keys.items() == []


def test_dropped_call_fails_a_blocking_transaction():
    with BlockingCluster('memory://a', peers='memory://a', state=Store(), data=None) as store:
        keys, other = store.keyspace('k/'), Client('http://127.0.0.1:1').keyspace('k/')

        def mix_up():
            keys.set('a', 1)
            other.set('b', 1)

        with pytest.raises(RuntimeError, match='dropped a call'):
            store.transact(mix_up)
        assert keys.items() == []


@on_store()
async def test_transaction_awaits_a_returned_coroutine_before_it_finishes_its_job(client):
    keys = client.keyspace('k/')

    async def helper():
        await keys.set('b', 2)
        return 'result'

    async def forget_await():
        await keys.set('a', 1)
        return helper()

    status = await run_job(client, lambda _: client.transact(forget_await, finish_job=True))
    assert (status.state, status.result) == ('done', 'result')
    assert await keys.items() == [('a', 1), ('b', 2)]


async def close(call):
    call.close()


async def cancel_at_once(call):
    asyncio.create_task(call).cancel()


async def cancel_and_wait(call):
    task = asyncio.create_task(call)
    task.cancel()
    await asyncio.wait([task])


async def time_out(call):
    with suppress(TimeoutError):
        await asyncio.wait_for(call, 0)


@pytest.mark.parametrize('abandon', [close, cancel_at_once, cancel_and_wait, time_out])
@on_store()
async def test_cancelled_call_is_not_dropped(client, abandon):
    keys = client.keyspace('k/')

    async def read_ahead():
        await keys.set('a', 1)
        await abandon(keys.get('b'))

    await client.transact(read_ahead)
    assert await keys.get('a') == 1


@on_store()
async def test_call_that_is_kept_for_later_is_not_dropped(client):
    keys, later = client.keyspace('k/'), []

    async def defer():
        later.append(keys.set('a', 1))
        return ['a']

    assert await client.transact(defer) == ['a']
    await later.pop()
    assert await keys.get('a') == 1


@pytest.mark.parametrize(
    'method', [Keyspace.get, Keyspace.set, Cluster.transact, partial(Keyspace.count, None)]
)
def test_watched_method_is_a_coroutine_function_but_its_plain_wrapper_is_not(method):
    """Libraries such as tenacity choose by this whether to await a call."""
    assert inspect.iscoroutinefunction(method)
    assert not inspect.iscoroutinefunction(wraps(method)(lambda: None))


@on_store()
async def test_task_that_outlives_its_transaction_keeps_none_of_its_calls(client):
    has_ended = asyncio.Event()

    async def count_later():
        await has_ended.wait()
        call = client.queue('mails').sizes()
        await call
        find_call = weakref.ref(call)
        del call
        return find_call()

    async def start():
        return asyncio.create_task(count_later())

    task = await client.transact(start)
    has_ended.set()
    assert await task is None
