"""The names, the number and the costs of a store's queues, and the errors of a wrong cluster."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, suppress
from contextvars import copy_context
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

import pytest

from consensual import (
    BlockingCluster,
    InvalidParameters,
    LeaseLost,
    NamedQueue,
    NoLeader,
    Overloaded,
    Store,
    UnknownAction,
    UnknownQuery,
    with_timeout,
)
from consensual.collections import Counter, Cron, Queue, Schedule
from consensual.machines import KeyValueStore
from consensual.objects.machine import MethodMachine
from consensual.raft.overview import Metric
from consensual.raft.schema.types import decode
from consensual.store.keyspace import attempts
from tests.support.work import count_calls
from tests.unit.store.simulated import collect, on_store, run, simulate, working


def create(client, names):
    async def add():
        for name in names:
            await client.queue(name).put_on_commit(1)

    return client.transact(add)


@pytest.mark.parametrize('name', ['', 'cron', 'a.b', '-a', 'é', 'a\n', 'a' * 65, 7])
@on_store()
async def test_caller_and_node_refuse_an_invalid_name(client, name) -> None:
    with pytest.raises(InvalidParameters, match='name'):
        client.queue(name)
    with pytest.raises(InvalidParameters):
        await client.execute('@queue.pause', {'queue': name})


def test_only_a_job_a_setting_or_a_pause_creates_a_queue() -> None:
    async def main(client):
        await client.queue('put').put(1)
        await client.queue('configured').configure(max_size=1)
        await client.queue('paused').pause()
        typo = client.queue('typo')
        await typo.cancel(1), await typo.resume(), await typo.delete(), await collect(typo)
        with pytest.raises(ValueError, match='max_size'):
            await typo.configure(max_size=0)

    with simulate() as simulation:
        [node] = simulation.start_cluster(1)
        run(simulation, main)
        assert [it.path for it in node.node.overview().parts] == ['configured', 'paused', 'put']


def test_jobs_that_never_had_a_worker_become_a_problem() -> None:
    with simulate(heartbeat=5) as simulation:
        [node] = simulation.start_cluster(1)
        run(simulation, lambda client: client.queue('typo').put(1))
        assert node.node.problems() == []
        simulation.run(65)
        assert [(it.kind, it.text[:5]) for it in node.node.problems()] == [('no_worker', 'typo:')]


@on_store()
async def test_store_refuses_queue_1001_until_one_is_deleted(client) -> None:
    await create(client, map(str, range(999)))
    with pytest.raises(InvalidParameters, match='at most 1000 queues'):
        await create(client, 'ab')
    a, b = client.queue('a'), client.queue('b')
    assert await a.put(1) == 1
    with pytest.raises(InvalidParameters, match='at most 1000 queues'):
        await b.put(1)
    with pytest.raises(ValueError, match='has 1 job'):
        await a.delete()
    await a.cancel(1)
    await a.delete()
    assert await b.put(1) == 2  # or `wait(1)` on a queue that comes back would get another job


@on_store()
async def test_worker_goes_on_after_its_queue_was_deleted(client) -> None:
    mails = client.queue('mails')
    worker = asyncio.create_task(collect(mails, 3))
    for item in 'ab':
        await mails.wait(await mails.put(item))
        await mails.delete()
    assert await worker == ['a', 'b']


@on_store()
async def test_queues_have_their_own_timers(client) -> None:
    a, b = client.queue('a'), client.queue('b')
    await a.put('a', delay=0.2)
    await b.cancel(await b.put('b', delay=0.2))
    assert (await collect(a), await collect(b)) == (['a'], [])


@pytest.mark.parametrize('is_restored', [False, True])
def test_end_of_a_lease_returns_its_jobs_in_all_queues(is_restored) -> None:
    async def hold(client):
        await create(client, 'ab')
        async with client.lease(ttl=5) as lease:
            for name in 'ab':
                await client.queue(name).claim(lease)
            await asyncio.sleep(100)

    with simulate() as simulation:
        [node] = simulation.start_cluster(1)
        holder = simulation.client(main=hold)
        simulation.run(2)
        holder.crash()
        if is_restored:
            node.take_snapshot().result()
            node.restart()
        simulation.run(20)
        assert [it.sizes['ready'] for it in node.node.overview().parts] == [1, 1]


def test_used_quota_is_the_size_of_all_queues_after_each_kind_of_change() -> None:
    def check():
        [used] = (
            it.value
            for it in node.node.measure_parts()
            if isinstance(it, Metric) and it.name == 'jobs_quota_used_bytes'
        )
        stored = node.machine.snapshot()['@jobs']['queues']
        assert used == sum(it['consensual_size'] for it in stored.values()) > 0

    async def echo(size):
        return 'x' * size

    async def main(client):
        a, b = client.queue('a'), client.queue('b')
        await create(client, 'c')
        async with working(a, echo), working(b, echo):
            await a.wait(await a.put(40_000, keep=600))
            check()
            statuses = client.watch(a.status, 1)
            assert (await anext(statuses)).state == 'done'
            changed = asyncio.ensure_future(anext(statuses))
            await b.wait(await b.put(40_000, keep=600))  # evicts the result in the other queue
            assert (await asyncio.wait_for(changed, 0.5)).state == 'gone'
            check()
        await b.delete()
        check()

    with simulate(quota=100_000) as simulation:
        [node] = simulation.start_cluster(1)
        simulation.run(1)
        run(simulation, main)
        node.take_snapshot().result()
        node.restart()
        simulation.run(5)
        check()


@pytest.mark.parametrize('item', [1, 2**70, -0.0, 'é😀"{', {'a': [None, {'b': 1e300}]}])
def test_job_and_result_use_as_much_quota_as_in_a_part(item) -> None:
    async def echo(item):
        return item

    async def use(queue):
        async with working(queue, echo):
            await queue.wait(await queue.put(item, keep=600))
        await queue.put(item)

    def fill(machine, open_queue):
        with simulate(machine, quota=10**6) as simulation:
            [node] = simulation.start_cluster(1)
            simulation.run(1)
            run(simulation, lambda client: use(open_queue(client)))
            return node.machine

    part = fill(Queue[Any], lambda client: client.object(Queue[Any]))
    named = fill(Store, lambda client: client.queue('a')).snapshot()['@jobs']['queues']['a']
    assert named['consensual_size'] == part.consensual_size > 0


@on_store(quota=10**8)
async def test_node_measures_a_job_without_a_call_for_each_number(client) -> None:
    put = {'item': list(range(5000)), 'priority': 0, 'delay': 0.0, 'key': None, 'keep': 0.0}
    command = {'queue': 'a', 'arguments': put}
    await client.execute('@queue.put?', command)
    with count_calls() as calls:
        await client.execute('@queue.put?', command)
    assert calls[0] < 5000


@on_store(quota=100_000, timeout=1)
async def test_backlog_of_jobs_leaves_room_for_keys(client) -> None:
    mails = client.queue('mails')
    await mails.put('x' * 60_000)
    with pytest.raises(Overloaded, match='mails, because the quota of 50,000 bytes'):
        await with_timeout(mails.put, 1)('x')
    await client.keyspace('k/').set('a', 'x' * 90_000)


@on_store(quota=100_000, timeout=1)
async def test_refusal_by_the_quota_and_its_cause_name_the_queue(client) -> None:
    puts = (with_timeout(client.queue('mails').put, 0)('x' * 60_000) for _ in range(2))
    _, error = await asyncio.gather(*puts, return_exceptions=True)
    assert isinstance(error, Overloaded)
    assert '@queue' not in f'{error} {error.__cause__}'


async def write_key(client):
    await client.keyspace('k/').set('a', 1)


async def pass_job(client):
    await client.queue('mails').put(1)
    async with client.queue('mails').take():
        pass


async def end_lease(client):
    with suppress(LeaseLost):
        async with client.lease():
            pass


async def create_and_delete(client):
    await client.queue('new').pause()
    await client.queue('new').delete()


@pytest.mark.parametrize('call', [write_key, pass_job, end_lease, create_and_delete])
@on_store(quota=10**8, heartbeat=5)
async def test_work_does_not_grow_with_other_queues_and_their_workers(client, call) -> None:
    async def measure(names):
        for name in names:
            await workers.enter_async_context(working(client.queue(name), asyncio.sleep, ttl=900))
            await client.queue(name).wait(await client.queue(name).put(0))
        counts = []
        for _ in range(5):
            with count_calls() as calls:
                await call(client)
            counts += calls
        return sorted(counts)[1]

    async with AsyncExitStack() as workers:
        few = await measure('a')
        assert await measure(map(str, range(30))) < 1.03 * few


def test_queue_without_tables_has_the_same_metrics() -> None:
    with simulate() as simulation:
        [node] = simulation.start_cluster(1)
        run(simulation, lambda client: create(client, map(str, range(10, 50))))
        metrics = [it for it in node.node.measure_parts() if isinstance(it, Metric)]
        first, last = (
            [(it.name, it.value, it.labels) for it in metrics if it.part == name]
            for name in ('10', '49')
        )
        assert sorted(first, key=repr) == sorted(
            last, key=lambda it: repr((it[0], 1.0 * it[1], it[2]))
        )
        assert ('queue_jobs', 1, {'state': 'ready'}) in last


CALLS = {
    'put': lambda client: client.queue('mails').put(1),
    'sizes': lambda client: client.queue('mails').sizes(),
    'wait': lambda client: client.queue('mails').wait(1),
    'watch': lambda client: anext(client.watch(client.queue('mails').sizes)),
    'work': lambda client: client.queue('mails').work(print),
    'transact': lambda client: create(client, ['mails']),
    'cron': lambda client: client.cron().run(Schedule('report', '@daily', print)),
}


@pytest.mark.parametrize('machine', [KeyValueStore, Counter])
def test_jobs_on_another_state_machine_name_the_store(machine) -> None:
    async def main(client):
        for call in CALLS.values():
            with pytest.raises((UnknownAction, UnknownQuery), match=r'consensual\.Store') as caught:
                await call(client)
            assert '@' not in str(caught.value)

    with simulate(machine) as simulation:
        simulation.start_cluster(1)
        run(simulation, main)


@pytest.mark.parametrize(
    'call',
    [
        lambda client: client.object(Queue).put(1),
        lambda client: client.object(Queue).cancel(1),
        lambda client: client.object(Queue).sizes(),
        lambda client: client.object(Queue).work(print),
        lambda client: client.object(Cron).schedules(),
    ],
)
@on_store()
async def test_object_on_a_store_names_queue_and_cron(client, call) -> None:
    with pytest.raises((UnknownAction, UnknownQuery), match=r'call queue\(…\) or cron\(\)'):
        await call(client)


def test_outage_is_reported_under_the_name_of_the_queue(caplog) -> None:
    async def main(_):
        mails = node.cluster.queue('mails')
        with pytest.raises(NoLeader, match=r"^'mails\.cancel' was not applied"):
            await mails.cancel(1)
        with pytest.raises(TimeoutError, match=r"^'mails\.put' was not applied") as caught:
            await with_timeout(mails.put, 15)(1)
        return str(caught.value)

    with simulate(heartbeat=0.2) as simulation:
        node, *others = simulation.start_cluster(3)
        for other in others:
            other.crash()
        simulation.run(5)
        assert '@' not in node.call(main(None)).result() + caplog.text
        assert "'mails.put' is still waiting" in caplog.text


def test_store_as_a_part_names_the_remedy() -> None:
    class Shop:
        keys: Store
        visits: Counter

        def __init__(self) -> None:
            self.visits = Counter()
            self.keys = Store()

    with pytest.raises(TypeError, match=r'whole state.*queue\(\)'):
        MethodMachine(Shop())


def test_blocking_forms_have_every_method_and_finish_jobs() -> None:
    def names(proxy):
        return {name for name in dir(proxy) if not name.startswith(('_', 'consensual_'))}

    def record():
        store.keyspace('k/', int).set('n', 1)
        mails.put_on_commit('second')

    url = 'memory://blocking-store'
    with BlockingCluster(url, peers=[url], state=Store(), data=None, timeout=60) as store:
        mails = store.queue('mails', str)
        assert names(mails) >= names(store.object(NamedQueue)) - {'end_delay'}
        assert names(store.cron()) >= names(store.object(Cron))
        with_timeout(mails.put, 60)('first')
        with mails.take():
            store.transact(record, finish_job=True)
            assert next(store.watch(mails.sizes)).taken == 0
        assert [job.item for job in mails.list_jobs().jobs] == ['second']
        assert store.cron().runs.sizes().ready == 0


def test_only_the_thread_of_a_blocking_transaction_adds_jobs_without_the_loop(monkeypatch) -> None:
    threads = {}

    @dataclass
    class Probe:
        name: str

        def __post_init__(self) -> None:  # `put_on_commit` reads each item back
            threads[self.name] = threading.current_thread().name

    def record():
        probes.put_on_commit(Probe('own'), priority=1)
        pool.submit(copy_context().run, probes.put_on_commit, Probe('other')).result()

    monkeypatch.setattr(attempts, 'THREADS_INHERIT_CONTEXT', False)
    url = 'memory://blocking-commit'
    store = BlockingCluster(url, peers=[url], state=Store(), data=None, timeout=60)
    with store, ThreadPoolExecutor(1) as pool:
        probes = store.queue('probes', Probe)
        store.transact(record)
        assert threads['own'] == threading.current_thread().name
        assert threads['other'].startswith('consensual')
        with pytest.raises(RuntimeError, match='only inside transact'):
            probes.put_on_commit(Probe('outside'))
        jobs = probes.list_jobs().jobs
        assert {job.item.name: job.priority for job in jobs} == {'own': 1, 'other': 0}


@pytest.mark.parametrize('part', [NamedQueue[int], Cron])
def test_queues_have_gained_nothing_since_the_store_began(part) -> None:
    """`Jobs` neither narrows envelopes nor converts its queues, which an addition needs."""
    shape = MethodMachine(part()).shape
    assert [it for it in decode(shape).additions if it.protocol > 11] == []


@pytest.mark.parametrize(
    ('call', 'text'),
    [
        (lambda it: it.put(1, delay=datetime(2030, 1, 1, tzinfo=UTC)), r'timestamp\(\) - time'),
        (lambda it: it.put(1, delay=1.9e9), r'invalid delay.*subtract time\.time'),
        (lambda it: it.put(1, keep=-1), 'invalid keep -1'),
        (lambda it: it.put_many([1], keep=1e9), 'invalid keep'),
    ],
)
@on_store()
async def test_bad_duration_is_the_mistake_of_the_caller(client, call, text) -> None:
    with pytest.raises(InvalidParameters, match=text):
        await call(client.queue('mails'))
    assert await client.queue('mails').put(1, delay=1e9, keep=1e8) == 1


@on_store()
async def test_type_in_quotes_is_refused(client) -> None:
    with pytest.raises(TypeError, match='without quotes'):
        client.queue('mails', 'Mail')


def test_cancelled_take_leaves_the_job_to_the_next_caller() -> None:
    """Each round cancels at another moment around the wake-up, on a node with a busy loop."""

    async def take(queue):
        async with queue.take() as item:
            return item

    with simulate() as simulation:
        [node] = simulation.start_cluster(1)
        leaver, stayer, producer = (simulation.client() for _ in range(3))
        node.slow_down(0.005)
        for number in range(22, 42):
            name = f'queue{number}'
            leaving = leaver.call(take(leaver.queue(name)))
            simulation.run(0.5)
            staying = stayer.call(take(stayer.queue(name)))
            simulation.run(0.5)
            producer.call(producer.queue(name).put('job'))
            simulation.run(number * 0.001)
            leaving.cancel()
            simulation.run_until(lambda: staying.is_done, 3)  # noqa: B023
            assert producer.call(producer.queue(name).sizes()).result().ready == 0, number
            staying.cancel()
