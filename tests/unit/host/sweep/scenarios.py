"""What applications do. Each scenario checks its own result."""

import asyncio

from consensual import Cluster
from consensual.collections import Counter, Cron, Queue, Retry, Schedule
from tests.unit.host.sweep.world import URLS, Host, World


async def start_hosts(world, number, **options):
    for host in world.add_hosts(number, **options):
        await host.start_node()
    return world.hosts


def lone_cluster(state):
    return Cluster(URLS[0], peers=URLS[:1], state=state, data=None)


# Scenarios in which a part fails.


async def write_and_restart(world, number=3):
    for host in await start_hosts(world, number, peers=URLS[:number]):
        await world.check_cluster_works()
        await host.restart()
    await world.check_cluster_works()


async def write_alone(world):
    await write_and_restart(world, 1)


async def replay(world):
    (host,) = await start_hosts(world, 1, peers=URLS[:1])
    await host.add()
    await host.add()
    await host.restart()
    await world.check_cluster_works()


async def discover_peers(world):
    async def find_peers():
        await world.reach_async('peers')
        return URLS if next(is_registered, True) else []

    is_registered = iter([False] * 3)
    await start_hosts(world, 3, peers=find_peers, expect=3)
    await world.check_cluster_works()


async def restore_backup(world):
    async def load_backup():
        await world.reach_async('load_backup')
        return backup

    async with Host(World(), URLS[0], {'peers': URLS[:1]}).node as source:
        await source.execute('add', 'saved')
        backup = await source.operations.back_up()
    world.acknowledged.append('saved')
    await start_hosts(world, 1, peers=URLS[:1], load_backup=load_backup)
    await world.check_cluster_works()


async def work_on_queue(world):
    async def handle(item):
        await world.reach_async('queue job')
        done.append(item)

    done = []
    async with lone_cluster(Queue[int]()) as cluster, asyncio.TaskGroup() as tasks:
        worker = tasks.create_task(cluster.state.work(handle, retry=Retry(delay=0.1)))
        for item in range(2):
            await cluster.state.wait(await cluster.state.put(item))
        assert worker.cancel()
    assert done == [0, 1]


async def run_exclusively(world):
    async def job(_):
        await world.reach_async('exclusive job')
        return 'done'

    async with lone_cluster(Counter()) as cluster:
        for _ in range(2):
            assert await cluster.run_exclusively('job', job) == 'done'


async def run_cron(world):
    async def job(_):
        await world.reach_async('cron job')
        done.append('job')

    async def load():
        await world.reach_async('cron load')
        loaded.release()
        return [Schedule('job', '0 0 29 2 *', job, retry=Retry(delay=0.1))]

    done, loaded = [], asyncio.Semaphore(0)
    async with lone_cluster(Cron()) as cluster, asyncio.TaskGroup() as tasks:
        running = tasks.create_task(cluster.state.run(load))
        for _ in range(3):
            await loaded.acquire()
        for _ in range(2):
            await cluster.state.runs.wait(await cluster.state.trigger('job'))
        assert running.cancel()
    assert done == ['job', 'job']


# Scenarios in which a call is cancelled. Each returns whether the call lasted until that turn.


async def enter_and_leave(node):
    async with node:
        pass


async def cancel_entry(world, turn):
    (host,) = await start_hosts(world, 1, peers=URLS[:1])
    await host.add()
    await host.stop()
    was_cancelled = await world.cancel_at(turn, enter_and_leave(host.node))
    await world.check_nothing_runs()
    async with host.node:
        await world.check_cluster_works()
    return was_cancelled


async def cancel_shared_entry(world, turn):
    async def enter():
        await host.node.__aenter__()

    (host,) = world.add_hosts(1, peers=URLS[:1])
    was_cancelled, _ = await asyncio.gather(world.cancel_at(turn, enter()), host.node.start())
    await world.check_cluster_works()
    return was_cancelled


async def cancel_solo(world, turn):
    (host,) = world.add_hosts(1)
    was_cancelled = await world.cancel_at(turn, host.node.solo())
    assert await host.node.solo() is None
    await world.check_cluster_works()
    return was_cancelled


async def cancel_attach(world, turn):
    leader, _ = await start_hosts(world, 2)
    assert await leader.node.solo() is None
    await leader.add()
    was_cancelled = await world.cancel_at(turn, leader.node.attach_nodes(URLS[1:2]))
    await asyncio.sleep(0.5)  # the change either completes, or was never requested
    if len(leader.node.status.voters) == 1:
        assert await leader.node.attach_nodes(URLS[1:2]) is None
    await world.check_cluster_works()
    return was_cancelled


async def cancel_stop(world, turn):
    leader, *_ = await start_hosts(world, 3)
    assert await leader.node.solo() is None
    assert await leader.node.attach_nodes(URLS[1:]) is None
    await leader.add()
    was_cancelled = await world.cancel_at(turn, leader.node.stop())
    await leader.node.start()
    await world.check_cluster_works()
    return was_cancelled
