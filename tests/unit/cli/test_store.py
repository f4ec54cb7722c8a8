"""The command line shows the queues of a `Store` under their own names, and loses no job."""

import asyncio
import json
from contextlib import asynccontextmanager

import pytest

from consensual import Cluster, ConsensualError, Store
from consensual.collections import Queue, QueueSizes, Schedule
from consensual.machines import KeyValueStore
from consensual.storage.backup import write_backup
from consensual.testing.free_ports import free_url
from tests.support.http.served_cluster import consensual, nodes_served
from tests.support.objects.job_steps import fail_next

pytestmark = [pytest.mark.asyncio, pytest.mark.more]


@pytest.fixture
def serve(capsys):
    """Return a block with a node. It yields the cluster, and a function that runs a command."""

    @asynccontextmanager
    async def serving(kind=Store, data=None, **options):
        async def run(line, status=0):
            actual = await consensual(*line.split(), '--node', url)
            text = ''.join(capsys.readouterr())
            assert actual == status, text
            assert '@queue' not in text
            return text

        url = free_url()
        async with Cluster(url, peers=[url], state=kind(), data=data, **options) as cluster:
            yield cluster, run

    return serving


async def test_each_command_uses_the_names_of_the_queues(serve):
    async with serve() as (cluster, run):
        assert await run('call mails.put {"item":"hello"}') == '1\n'
        await cluster.queue('sms').put('hi')
        await fail_next(cluster.queue('sms'))
        rows = [line.split() for line in (await run('jobs')).splitlines()[1:3]]
        assert rows == [['mails', '1', '0', '0', '0', 'no'], ['sms', '0', '0', '0', '1', 'no']]
        assert 'no address' in await run('jobs list --queue sms')
        assert await run('jobs retry --queue sms --all') == 'retried 1 job\n'
        assert 'paused' in await run('jobs pause --queue mails')
        assert 'one of mails, sms' in await run('jobs list', 2)
        assert 'one of mails, sms' in await run('jobs pause --queue mials', 1)
        assert "'mails.put'" in await run('call mails.put {}', 2)
        for line in 'describe', 'describe --json':
            text = await run(line)
            assert all(name in text for name in ('mails.put', 'sms.put', 'cron.trigger'))
        status = await run('status')
        assert all(text in status for text in ('mails ', 'sms ', 'PAUSED'))
        assert 'replay' not in status  # nobody can edit the commands of a built-in store


async def test_store_without_a_queue_is_no_error(serve):
    async with serve() as (_, run):
        assert await run('jobs') == 'the store has no queue yet; the first job creates one\n'
        assert 'no queue yet' in await run('jobs list')
        assert 'no queue yet' in await run('jobs list --queue mails', 1)
        assert 'command QUEUE.put(' in await run('describe')


async def test_node_outside_a_cluster_does_not_claim_that_there_is_no_queue():
    async with nodes_served(1, machine=Store) as (node,):
        await node.start()
        assert await consensual('jobs', '--node', node.url) == 3


async def test_error_lists_only_some_of_many_queues(serve):
    async with serve() as (cluster, run):
        await asyncio.gather(*(cluster.queue(f'q{number:02}').put(1) for number in range(13)))
        assert (await run('jobs list', 2)).endswith('q11, or another that `jobs` lists\n')


async def test_only_a_named_queue_without_jobs_is_deleted(serve):
    async with serve() as (cluster, run):
        mails = cluster.queue('mails')
        await mails.put_many(['a', 'b'])
        await fail_next(mails)
        assert 'it has 2 job(s)' in await run('jobs delete --queue mails', 1)
        assert await mails.sizes() == QueueSizes(ready=1, delayed=0, taken=0, failed=1)
        await run('jobs cancel --all --yes')
        await run('jobs drop --all --yes')
        for line in 'jobs delete', 'jobs delete mails', 'jobs delete --queue mails 1':
            assert 'pass only --queue NAME' in await run(line, 2)
        assert await run('jobs delete --queue mails') == 'deleted the queue mails\n'
        assert cluster.node.overview().parts == []
    async with serve(Queue) as (_, run):
        assert 'not a named queue' in await run('jobs delete --queue .', 1)


async def test_schedule_is_paused_and_its_queue_is_not_deleted(serve):
    stop = asyncio.Event()
    async with serve() as (cluster, run):
        cron = cluster.cron()
        task = asyncio.create_task(cron.run(Schedule('report', '0 0 29 2 *', repr), stop=stop))
        async for schedules in cluster.watch(cron.schedules):
            if schedules:
                break
        assert 'paused' in await run('jobs pause report')
        assert json.loads(await run('call cron.schedules'))['report']['is_paused']
        assert 'not a named queue' in await run('jobs delete --queue cron.runs', 1)
        stop.set()
        await task


async def test_key_value_store_names_the_store_that_has_queues(serve):
    async with serve(KeyValueStore) as (_, run):
        assert 'run its nodes with a Store' in await run('jobs', 1)


async def test_export_says_that_it_leaves_out_the_jobs(serve):
    line = '{"key":"a","value":1}\n'
    async with serve() as (cluster, run):
        await run('kv put a 1')
        assert await run('kv export') == line
        await cluster.queue('mails').put('hello')
        assert 'leaves out queues, jobs and schedules' in (await run('kv export')).removeprefix(
            line
        )


async def test_backup_has_the_jobs_in_each_state(serve, tmp_path, capsys):
    backup = tmp_path / 'backup.db'
    async with serve() as (cluster, run):
        mails = cluster.queue('mails')
        await mails.put_many(['failed', 'ready'])
        await mails.put('delayed', delay=3600)
        await fail_next(mails)
        await run(f'backup {backup}')
    assert await consensual('storage', 'verify', backup) == 0
    assert await consensual('state', 'jobs.queues.mails', '--backup', backup) == 0
    printed = capsys.readouterr().out
    assert all(f'"item": "{item}"' in printed for item in ('failed', 'ready', 'delayed'))
    async with serve(data=tmp_path / 'restored', restore=backup) as (cluster, run):
        jobs = map(json.loads, (await run('jobs list --json')).splitlines())
        assert [job['item'] for job in jobs if job['item'] == job['state']] == [
            'failed',
            'delayed',
            'ready',
        ]


async def test_timers_of_named_queues_are_printed_like_those_of_parts(serve):
    async with serve() as (cluster, run):
        await cluster.queue('mails').put('hello', delay=3600)
        [timer] = json.loads(await run('state --timers'))
    del timer['time']
    assert timer == {'key': 'consensual 1', 'command': 'mails.end_delay', 'arguments': {'id': 1}}


@pytest.mark.parametrize('source', ['log', 'snapshot', 'backup'])
async def test_key_value_store_refuses_jobs_and_names_the_store(source, tmp_path, caplog):
    def open_with(kind, data, **options):
        return Cluster('memory://a', peers='memory://a', state=kind(), data=data, **options)

    data, options = tmp_path / 'data', {}
    async with open_with(Store, data) as cluster:
        await cluster.queue('mails').put('hello')
        if source == 'snapshot':
            await cluster.node.take_snapshot()
        elif source == 'backup':
            write_backup(tmp_path / 'backup.db', await cluster.node.operations.back_up())
            data, options = tmp_path / 'restored', {'restore': tmp_path / 'backup.db'}
    with pytest.raises(ConsensualError, match=r'consensual\.Store') as raised:
        async with open_with(KeyValueStore, data, **options):
            pass
    assert 'new Node' not in str(raised.value)
    assert 'Traceback' not in caplog.text
    async with open_with(Store, data, **options) as cluster:
        assert (await cluster.queue('mails').sizes()).ready == 1
