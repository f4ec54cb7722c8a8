"""A parent that creates everything and starts nothing, as a preloading server does.

    python preloading.py PORT PORT FORKS

The forks run one after the other. Each uses every feature, and prints all packets between its
nodes, which include the whole log, and then a form feed. A new feature needs a line in `use`.
"""

import asyncio
import multiprocessing
import sys
from contextlib import AsyncExitStack
from dataclasses import dataclass, field

from consensual import Client, Cluster, Node, http, prepare, raft
from consensual.collections import Counter, Cron, Queue, Schedule
from consensual.machines import KeyValueStore

URLS = ['test://a', 'test://b', 'test://c']
STORE_URLS = ['test://x', 'test://y']


@dataclass
class State:
    total: Counter = field(default_factory=Counter)
    jobs: Queue[str] = field(default_factory=Queue)
    cron: Cron = field(default_factory=Cron)


class Printing(raft.OneWayTransport):
    """Connects the nodes of one process, and prints what they send."""

    packet_size = 1 << 20

    async def open(self, url):
        transports[url] = self

    async def write(self, url, data):
        sys.stdout.write(f'{data.decode()}\n')
        if url in transports:
            asyncio.get_running_loop().call_soon(transports[url].deliver, data)

    async def close(self):
        pass


def make_cluster(url, **options):
    transport = Printing()
    options |= {'sender': transport, 'receiver': transport.receiver_for, 'timeout': 60}
    return Cluster(url, peers=URLS, state=State(), data=None, heartbeat=0.3, **options)


def make_store(url):
    transport = Printing()
    node = Node.from_url(
        url, sender=transport, state_machine=KeyValueStore(), peers=STORE_URLS, heartbeat=0.3
    )
    return node, transport.receiver_for(node)


async def report(_due):
    pass


async def use(handle, lock):
    state, stop = handle.object(State), asyncio.Event()

    async def run_job(_item):
        stop.set()

    # A job has a time. So from now on, two forks cannot have the same state and digest by chance.
    await state.jobs.put('job')
    async for outcome in handle.execute_many([prepare(state.total.add)(1)] * 3):
        outcome.result()
    async with lock, handle.lease(ttl=70):
        await state.total.add(1)
    await state.jobs.work(run_job, stop=stop)
    await handle.run_exclusively('job', run_job)
    stop.clear()
    async with asyncio.TaskGroup() as group:
        group.create_task(state.cron.run(SCHEDULE, stop=stop))
        async for schedules in handle.watch(state.cron.schedules):
            if schedules:
                break
        await state.cron.runs.wait(await state.cron.trigger(SCHEDULE.name))
        stop.set()


async def live():
    async with AsyncExitStack() as stack:
        for cluster in clusters:
            await cluster.start()
            stack.push_async_callback(cluster.stop)
        await asyncio.gather(*(cluster.verify() for cluster in clusters))
        await stack.enter_async_context(client)
        for handle, lock in locks.items():
            await use(handle, lock)
        for cluster in clusters[:2]:  # at least one of them is a follower, and sends its requests
            await cluster.node.operations.demote(URLS[2:])
            await cluster.node.operations.promote(URLS[2:])

        for node, receiver in stores:
            await stack.enter_async_context(receiver)
            await node.start()
            stack.push_async_callback(node.stop)
        await stack.enter_async_context(store_server)
        async with store_client, store_lock:
            await store_client.execute('put', {'key': 'a', 'value': 1})
    sys.stdout.write('\f')


SCHEDULE = Schedule('report', '0 0 29 2 *', report)

port, store_port, count = map(int, sys.argv[1:])
transports = {}
clusters = [make_cluster(URLS[0], bind=f'127.0.0.1:{port}'), *map(make_cluster, URLS[1:])]
client = Client([f'http://127.0.0.1:{port}'], timeout=60)
locks = {handle: handle.lock('made early') for handle in (*clusters[:2], client)}
stores = [*map(make_store, STORE_URLS)]
store_server = http.Receiver(stores[0][0], host='127.0.0.1', port=store_port, accepts_peers=False)
store_client = Client([f'http://127.0.0.1:{store_port}'], timeout=60)
store_lock = store_client.lock('made early')

for _ in range(count):
    fork = multiprocessing.get_context('fork').Process(target=lambda: asyncio.run(live()))
    fork.start()
    fork.join()
    assert fork.exitcode == 0
