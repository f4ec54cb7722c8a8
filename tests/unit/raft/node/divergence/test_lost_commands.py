"""A node on which a command fails that had succeeded keeps its log, and reports a problem."""

import asyncio

import pytest

from consensual.raft.driver.apply.failures import LIMIT, Failures
from consensual.raft.driver.checks.divergence import INTERVAL
from consensual.raft.errors import ProcessorFailed, SnapshotFailed
from tests.support.cluster import NodeCluster, join
from tests.support.marks import in_virtual_time, needs_virtual_time
from tests.support.objects.clusters import use_protocol
from tests.unit.raft.node.diverging import NOTICED
from tests.unit.raft.node.guests import Guests, reports
from tests.unit.raft.node.snapshotting_cluster import PausableExecutor

pytestmark = in_virtual_time


async def form(cluster, names, bad=()):
    PausableExecutor()
    for name in names:
        cluster.make(name, state_machine=Guests(bad))
    await join(cluster, names)


async def restart(cluster, machines, **options):
    await asyncio.sleep(NOTICED)
    for name in machines:
        await cluster[name].stop()
    for name, machine in machines.items():
        await cluster.recover(name, state_machine=machine, **options).start()
    await asyncio.sleep(NOTICED)


@pytest.mark.parametrize('action', ['add', 'slowly', 'later'])
async def test_single_node_keeps_the_log_of_a_command_that_fails_after_a_restart(action):
    async with NodeCluster('', heartbeat=0.4) as cluster:
        await form(cluster, 'a')
        await asyncio.gather(*(cluster['a'].execute(action, name) for name in 'xyz'))
        await restart(cluster, {'a': Guests('y')}, snapshot_every=1)
        (report,) = reports(cluster['a'])
        assert 'MemoryError' in report
        for capture in cluster['a'].operations.take_snapshot, cluster['a'].operations.back_up:
            with pytest.raises(SnapshotFailed, match='snapshot --accept'):
                await capture()
        await restart(cluster, {'a': Guests()})
        assert (await cluster['a'].query('names'), reports(cluster['a'])) == ([*'xyz'], [])


@pytest.mark.parametrize('bad', ['xxx', 'xyz', 'xx-'], ids=['same', 'different', 'majority'])
@pytest.mark.more
async def test_three_nodes_keep_their_logs_and_stop_no_right_one(bad):
    async with NodeCluster('', heartbeat=0.4) as cluster:
        await form(cluster, 'abc')
        for name in 'xyz':
            await cluster['a'].execute('add', name)
        await restart(cluster, dict(zip('abc', map(Guests, bad), strict=True)), snapshot_every=1)
        assert [len(reports(cluster[name])) for name in 'abc'] == [each != '-' for each in bad]
        await asyncio.gather(cluster['a'].execute('add', 'x'), return_exceptions=True)
        await asyncio.sleep(8 * NOTICED)
        await asyncio.gather(cluster['a'].execute('add', 'x'), return_exceptions=True)
        await asyncio.sleep(NOTICED)
        assert cluster['c'].status.failure is None
        await restart(cluster, {name: Guests() for name in 'abc'})
        # If no majority shares its failure, `a` is in doubt, and has refused the last commands.
        expected = [*'xyz'] if bad == 'xyz' else [*'xyzxx']
        for name in 'abc':
            assert await cluster[name].query('names') == expected


async def test_commands_right_after_a_snapshot_have_a_record():
    async with NodeCluster('', heartbeat=0.4) as cluster:
        await form(cluster, 'a')
        await cluster['a'].execute('add', 'x')
        await cluster['a'].operations.take_snapshot()
        await cluster['a'].execute('add', 'y')
        await restart(cluster, {'a': Guests('y')})
        assert reports(cluster['a'])


@pytest.mark.parametrize(('bad', 'is_reported'), [('x', False), ('', True), ('y', True)])
async def test_only_other_failures_count_and_not_another_result(bad, is_reported):
    async with NodeCluster('', heartbeat=0.4) as cluster:
        await form(cluster, 'a', bad='x')
        await cluster['a'].execute('add', 'y')
        with pytest.raises(ProcessorFailed):
            await cluster['a'].execute('add', 'x')
        await restart(cluster, {'a': Guests(bad, result='hello')}, snapshot_every=1)
        assert bool(reports(cluster['a'])) == is_reported
        assert bad == 'y' or await cluster['a'].take_snapshot() is None


async def test_command_that_runs_while_a_record_is_written_gets_the_next_one():
    async with NodeCluster('', heartbeat=0.4) as cluster:
        await form(cluster, 'a')
        await cluster['a'].execute('add', 'x')
        await asyncio.sleep(INTERVAL - 0.005)
        await cluster['a'].execute('slowly', 'y')
        await restart(cluster, {'a': Guests('y')})
        assert reports(cluster['a'])


async def test_operator_accepts_the_state_for_good():
    async with NodeCluster('', heartbeat=0.4) as cluster:
        await form(cluster, 'a')
        for name in 'xy':
            await cluster['a'].execute('add', name)
        await restart(cluster, {'a': Guests('x')})
        await cluster['a'].operations.accept_state()
        assert reports(cluster['a']) == []
        await restart(cluster, {'a': Guests('x')})
        assert (await cluster['a'].query('names'), reports(cluster['a'])) == (['y'], [])


async def test_failures_before_protocol_4_are_not_recorded_as_successes(monkeypatch):
    async with NodeCluster('', heartbeat=0.4) as cluster:
        with monkeypatch.context() as patch:
            use_protocol(patch, 3)
            await form(cluster, 'a', bad='x')
        with pytest.raises(ProcessorFailed):
            await cluster['a'].execute('add', 'x')
        last_index = cluster['a'].status.last_index
        await asyncio.sleep(NOTICED)
        assert cluster['a'].status.last_index == last_index
        await restart(cluster, {'a': Guests('x')})
        await cluster['a'].operations.upgrade()
        await cluster['a'].execute('add', 'y')
        await restart(cluster, {'a': Guests('x')})
        assert reports(cluster['a']) == []


@pytest.mark.more
async def test_failures_that_a_writer_has_forgotten_are_outside_of_its_record():
    writer, reader, error = Failures(), Failures(), ValueError()
    for index in range(1, LIMIT + 3):
        writer.add(index, 'add', error)
    reader.add(2, 'add', error)
    reader.check(record := writer.record(LIMIT + 2))
    assert (record.after, reader.lost) == (2, None)


@pytest.mark.parametrize('cure', ['reset', 'snapshot'])
@pytest.mark.more
async def test_node_compacts_its_log_again_once_its_state_is_replaced(cure):
    async with NodeCluster('', heartbeat=1, snapshot_every=20) as cluster:
        await form(cluster, 'a')
        await cluster['a'].execute('add', 'x')
        await asyncio.sleep(2 * INTERVAL)
        guests = Guests('x')
        node = cluster.make('r', state_machine=guests)
        await node.start()
        guests.names = ['x']  # with a different state, the node would stop
        await cluster['a'].operations.attach_nodes([node.url], voter=False)
        await cluster.until(lambda: reports(node))
        if cure == 'reset':
            await node.operations.leave()
            await node.operations.reset()
            await node.operations.solo()
        else:
            cluster.network.cut_off('r')
            await asyncio.sleep(7)  # until the leader keeps no entries for it
            for _ in range(25):
                await cluster['a'].execute('add', 'y')
            await cluster['a'].operations.take_snapshot()
            cluster.network.heal()
        await node.execute('add', 'z')
        await node.operations.take_snapshot()
        assert reports(node) == []


@needs_virtual_time
async def test_failed_timer_is_known_by_the_index_of_its_context():
    """The records of failures in existing logs have that index."""
    indexes = []

    def ring(_, *, context):
        indexes.append(context.index)
        if len(indexes) == 4:  # the replay of the second timer of a batch
            raise MemoryError

    processors = {'set': lambda _, *, context: context.call_later(0, 'ring'), 'ring': ring}
    async with NodeCluster('', heartbeat=1, processors=processors) as cluster:
        await form(cluster, 'a')
        await asyncio.gather(*(cluster['a'].execute('set') for _ in range(2)))
        await restart(cluster, {'a': Guests()})
        (report,) = reports(cluster['a'])
        assert f'index {indexes[1]}' in report
