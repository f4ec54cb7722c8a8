"""Nothing loses the jobs of a `Store`: not a backup, a wiped member, or another state machine."""

import asyncio

import pytest

from consensual import NotInUse, Overloaded, Store
from consensual.collections import FailJob, Schedule
from consensual.machines import KeyValueStore
from consensual.raft.errors import ProgramOutdated
from tests.unit.store.simulated import collect, run, simulate, working


async def fill(client):
    async def handle(item):
        if item == 'bad':
            raise FailJob('no address')
        return item

    mails = client.queue('mails', str)
    await client.keyspace('k/').set('a', 1)
    await mails.put_many(['good', 'bad'], keep=600)
    running = asyncio.create_task(client.cron().run(Schedule('report', '@yearly', print)))
    async with working(mails, handle):
        await asyncio.sleep(1)
    running.cancel()
    await asyncio.wait([running])
    await mails.put('ready')
    await mails.put('delayed', delay=60)
    await client.queue('paused').pause()


async def check(client):
    mails = client.queue('mails', str)
    statuses = [await mails.status(number) for number in (1, 2)]
    assert [(it.state, it.result) for it in statuses] == [('done', 'good'), ('failed', None)]
    assert await client.queue('paused').is_paused()
    assert list(await client.cron().schedules()) == ['report']
    assert await client.keyspace('k/').get('a') == 1
    assert await collect(mails, 65) == ['ready', 'delayed']


def test_restored_backup_has_the_jobs() -> None:
    with simulate() as simulation:
        [node] = simulation.start_cluster(1)
        run(simulation, fill)
        backup = node.call(node.node.operations.back_up()).result()
    with simulate() as simulation:
        node = simulation.add('restored')
        node.start().result()
        node.call(node.node.operations.restore(backup)).result()
        run(simulation, check)


def test_wiped_member_gets_the_jobs() -> None:
    with simulate(heartbeat=0.5) as simulation:
        *others, wiped = simulation.start_cluster(3)
        run(simulation, fill)
        for node in others:
            node.take_snapshot().result()
        wiped.restart(with_disk=False)
        simulation.run(15)
        simulation.leader.transfer_leadership(wiped).result()
        run(simulation, check)
        assert not wiped.call(wiped.node.verify()).result().differing


def test_verify_notices_a_node_that_lacks_a_job() -> None:
    with simulate(heartbeat=0.5) as simulation:
        leader, _, odd = simulation.start_cluster(3)
        run(simulation, lambda client: client.queue('mails').put(1))
        simulation.run(2)
        state = odd.machine.snapshot()
        del state['@jobs']
        odd.machine.restore(state)
        assert leader.call(leader.node.verify()).result().differing == (odd.url,)


def test_store_and_key_value_store_share_snapshots_only_without_jobs() -> None:
    with simulate() as simulation:
        [node] = simulation.start_cluster(1)
        run(simulation, lambda client: client.keyspace('k/').set('a', 1))
        plain = KeyValueStore()
        plain.restore(node.machine.snapshot())
        assert plain.snapshot() == node.machine.snapshot()
        run(simulation, lambda client: client.queue('mails').put(1))
        with pytest.raises(ProgramOutdated, match=r'consensual\.Store'):
            plain.restore(node.machine.snapshot())


def test_store_replaces_a_key_value_store_node_by_node(caplog) -> None:
    async def is_refused(client):
        mails = client.queue('mails')
        for call in mails.put(1), mails.sizes(), client.transact(mails.put_on_commit, 1):
            with pytest.raises(NotInUse, match=r'Store\(\), on all members.*consensual upgrade'):
                await call

    with simulate(KeyValueStore, heartbeat=0.3) as simulation:
        first, *others = simulation.start_cluster(3)
        first.restart_with(Store).result()
        simulation.run(3)
        first.call(is_refused(first.cluster)).result()
        worker = first.call(collect(first.cluster.queue('mails'), 20))
        for node in others:
            simulation.run(3)
            node.restart_with(Store).result()
        simulation.run(5)
        run(simulation, lambda client: client.queue('mails').put('a'))
        assert worker.result() == ['a']
        assert 'consensual upgrade' in caplog.text


@pytest.mark.parametrize(
    ('queues', 'size', 'is_copied'), [(1, 1, True), (1, 10**6, False), (20, 1, False)]
)
def test_store_with_many_jobs_prefers_a_fork_to_a_pause(queues, size, is_copied) -> None:
    async def main(client):
        await client.keyspace('k/').set('a', 'x' * 10_000)  # of a size that is copied
        for name in range(queues):
            await client.queue(str(name)).put('x' * size)

    with simulate() as simulation:
        [node] = simulation.start_cluster(1)
        run(simulation, main)
        assert node.machine.consensual_hooks.prefers_copy() is is_copied


def test_first_schedule_leaves_a_restored_node_equal_to_the_others() -> None:
    """A full quota also touches the queue of the runs, which snapshots omit until it is used."""

    async def fill_the_quota(client):
        mails = client.queue('mails', str)
        with pytest.raises(Overloaded):  # noqa: PT012
            for _ in range(100):
                await mails.put('x' * 10_000)
        await client.queue('alerts').put('the reserve admits this job')
        await collect(mails)

    with simulate(quota=50_000) as simulation:
        first, second = simulation.start_cluster(2)
        simulation.run(2)
        run(simulation, fill_the_quota)
        second.take_snapshot().result()
        second.restart()
        simulation.client(main=lambda it: it.cron().run(Schedule('report', '@yearly', print)))
        simulation.run(10)
        assert run(simulation, lambda it: it.cron().schedules())
        assert not first.call(first.node.verify()).result().differing
