"""Each command that `jobs` or a store's problem advises ends the trouble when it is pasted."""

import asyncio
import json
import re
import shlex
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from datetime import UTC, datetime

import pytest

from consensual import Cluster, Store
from consensual._protocol_versions import STORE_JOBS
from consensual.collections.cron.plans import PAUSED, Plan
from consensual.collections.queue.steps import lifecycle
from consensual.store import queue as named_queue
from consensual.testing.free_ports import free_url
from tests.support.http.served_cluster import consensual
from tests.support.objects.clusters import use_protocol
from tests.support.objects.job_steps import fail_next, keep_result
from tests.support.objects.workers import echo, working
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.more]

LONG_AGO = datetime(2020, 1, 6, 9, tzinfo=UTC)
NEXT_CENTURY = datetime(2120, 1, 6, 9, tzinfo=UTC)


@pytest.fixture
def serve(capsys, tmp_path):
    """Return a block with a store. It yields the cluster, and two functions that run commands."""
    url, token = free_url(), tmp_path / 'my token'
    token.write_text('a-token-of-sufficient-length')

    @asynccontextmanager
    async def serving(**options):
        async def run(line, status=0):
            return await paste(
                f'{line} --node {url} --token-file {shlex.quote(str(token))}', status
            )

        async def paste(line, status=0):
            words = shlex.split(line.removeprefix('consensual '))
            actual = await consensual(*words, *['--yes'] * ('--all' in words))
            text = ''.join(capsys.readouterr())
            assert actual == status, text
            return text

        options |= {'data': options.get('data'), 'token': token.read_text()}
        async with Cluster(url, peers=[url], state=Store(), **options) as cluster:
            yield cluster, run, paste

    return serving


def commands_in(text):
    return re.findall('`(consensual [^`]*)`', text)


async def add_waiting(cluster, _, item='x'):
    await cluster.queue('mails').put(item)


async def add_failed(cluster, stack, item='x'):
    await add_waiting(cluster, stack, item)
    await fail_next(cluster.queue('mails'))


async def add_failed_and_waiting(cluster, stack):
    await add_failed(cluster, stack)
    await add_waiting(cluster, stack)


async def add_failed_and_pause(cluster, stack):
    await add_failed(cluster, stack)
    await cluster.queue('mails').pause()


async def add_running(cluster, stack):
    await add_waiting(cluster, stack)
    await stack.enter_async_context(working(cluster.queue('mails'), hang, grace=0))
    await until(lambda: cluster.node.overview().running_jobs)


async def hang(_):
    await asyncio.Event().wait()


async def add_schedule(cluster, stack, name='nightly', next_due=LONG_AGO, due=LONG_AGO):
    lease = await stack.enter_async_context(cluster.lease(ttl=600))
    plan = Plan('0 9 * * *', 'UTC', next_due, LONG_AGO, 'web-1', 'shop').to_texts()
    await cluster.cron().consensual_swap(lease, name, 0, plan, 60, due)


async def pause_runs(cluster, stack):
    await add_schedule(cluster, stack)
    await cluster.cron().runs.pause()


@pytest.mark.parametrize(
    ('arrange', 'line', 'status', 'check', 'expected'),
    [
        (add_waiting, 'delete', 1, 'delete', 'deleted the queue'),
        (add_failed, 'delete', 1, 'delete', 'deleted the queue'),
        (add_failed_and_waiting, 'delete', 1, 'delete', 'deleted the queue'),
        (add_waiting, 'drop 1', 1, 'delete', 'deleted the queue'),
        (add_failed, 'cancel 1', 1, 'delete', 'deleted the queue'),
        (add_failed, 'abort 1', 1, 'delete', 'deleted the queue'),
        (add_running, 'cancel 1', 1, 'abort 1', None),
        (add_running, 'drop 1', 1, 'abort 1', None),
        (add_failed_and_pause, 'retry 1', 0, 'resume', 'not paused'),
        (add_failed_and_pause, 'retry --all', 0, 'resume', 'not paused'),
        (add_failed_and_pause, 'list', 0, 'resume', 'not paused'),
        (add_failed_and_pause, 'show 1', 0, 'resume', 'not paused'),
        (add_waiting, 'list --match item.to=x', 0, 'list --match item=x', '"x"'),
    ],
)
async def test_advice_of_jobs_works_when_pasted(serve, arrange, line, status, check, expected):
    async with serve() as (cluster, run, paste), AsyncExitStack() as stack:
        await arrange(cluster, stack)
        commands = commands_in(await run(f'jobs {line} --queue mails', status))
        assert commands
        for command in commands:
            await paste(command)
        if expected is None:
            await until(lambda: not cluster.node.overview().running_jobs)
            assert 'has no job 1' in await run(f'jobs {check} --queue mails', 1)
        else:
            assert expected in await run(f'jobs {check} --queue mails')


@pytest.mark.parametrize(('line', 'status'), [('list', 0), ('resume', 2)])
async def test_advice_for_the_runs_of_a_cron_resumes_them(serve, line, status):
    async with serve() as (cluster, run, paste), AsyncExitStack() as stack:
        await pause_runs(cluster, stack)
        [command] = commands_in(await run(f'jobs {line} --queue cron.runs', status))
        await paste(command)
        assert not await cluster.cron().runs.is_paused()


async def test_advice_for_an_unknown_schedule_lists_the_known_ones(serve):
    async with serve() as (cluster, run, paste), AsyncExitStack() as stack:
        await add_schedule(cluster, stack)
        [command] = commands_in(await run('jobs pause nihgtly', 1))
        assert 'nightly' in await paste(command)


async def test_store_that_is_not_upgraded_advises_that(serve, monkeypatch, tmp_path):
    with monkeypatch.context() as patch:
        use_protocol(patch, STORE_JOBS - 1)
        async with serve(data=tmp_path / 'data'):
            pass
    async with serve(data=tmp_path / 'data') as (_, run, paste):
        texts = {await run(line, 1) for line in ('jobs', 'jobs list', 'jobs pause nightly')}
        [command] = commands_in(''.join(texts))
        await paste(command)
        assert await run('call mails.put \'{"item": 1}\'') == '1\n'


@dataclass
class Sms:
    number: int


async def add_unreadable(cluster, _):
    await cluster.queue('sms').put({'number': 1, 'language': 'fr'})
    worker = asyncio.create_task(
        cluster.queue('sms', Sms).work(echo, stop=(stop := asyncio.Event()))
    )
    await until(cluster.node.problems)
    stop.set()
    await worker


async def fill_with_waiting(cluster, stack):
    await add_waiting(cluster, stack, 'x' * 600_000)


async def fill_with_failed(cluster, stack):
    await add_failed(cluster, stack, 'x' * 600_000)
    await cluster.queue('sms').put(1)


async def fill_while_paused(cluster, stack):
    await cluster.queue('mails').pause()
    await stack.enter_async_context(working(cluster.queue('mails'), len))
    await fill_with_waiting(cluster, stack)


@pytest.mark.parametrize(
    ('arrange', 'cause', 'action'),
    [
        (add_unreadable, "the field language is not in the worker's class", 'cancel 1 --queue sms'),
        (fill_with_waiting, 'run more workers', 'cancel --all --queue mails'),
        (fill_with_failed, 'The failed jobs of mails', 'drop --all --queue mails'),
        (fill_while_paused, 'end its pause', 'resume --queue mails'),
        (fill_while_paused, 'end its pause', 'cancel --all --queue mails'),
        (add_schedule, 'previous run has not ended', 'abort 1 --queue cron.runs'),
    ],
)
async def test_advice_of_a_problem_works_when_pasted(serve, monkeypatch, arrange, cause, action):
    async def is_gone():
        return cause not in await run('status')

    monkeypatch.setattr(lifecycle, 'MAX_UNREAD', 1)  # instead of waiting for four minutes
    async with serve(quota=1_000_000) as (cluster, run, paste), AsyncExitStack() as stack:
        await arrange(cluster, stack)
        text = await run('status')
        assert cause in text
        [command] = (it for it in commands_in(text) if f'jobs {action} ' in it)
        await paste(command)
        await until(is_gone)


async def test_quota_that_results_fill_advises_no_change_of_jobs(serve):
    async with serve(quota=1_000_000) as (cluster, run, _):
        await keep_result(cluster.queue('reports'), 520_000)
        text = await run('status')
    assert ('The kept results of reports' in text, commands_in(text)) == (True, [])


async def test_queues_without_a_worker_get_one_line_until_they_have_one(serve, monkeypatch):
    monkeypatch.setattr(named_queue, 'MAX_UNNOTICED', -1)
    async with serve() as (cluster, run, _):
        for name in 'abcde':
            await cluster.queue(name).put(1)
        [line] = re.findall('problem: .*', await run('status'))
        assert line.startswith('problem: 5 queues have no worker: a, b, c and 2 more. Check')
        for name in 'abcde':
            async with cluster.queue(name).take():
                pass
        assert 'problem' not in await run('status')


async def test_schedules_and_the_quota_are_listed_below_the_queues(serve):
    async with serve(quota=2_000_000) as (cluster, run, _), AsyncExitStack() as stack:
        await add_schedule(cluster, stack, 'backup', NEXT_CENTURY)
        await fail_next(cluster.cron().runs, 'full')
        await add_schedule(cluster, stack, 'a\x1b[2J', PAUSED, None)
        text = await run('jobs')
        [line] = map(json.loads, (await run('jobs --json')).splitlines())
        assert re.search(r'quota of jobs +[\d,]+ bytes of 1.0 MB used', await run('status'))
    assert re.sub('  +', '|', text).splitlines()[2:-1] == [
        '',
        'schedule|cron|time zone|next run|paused|last run',
        r'a\x1b[2J|0 9 * * *|UTC|-|yes|-',
        'backup|0 9 * * *|UTC|2120-01-06T09:00:00Z|no|failed (job 1): FailJob: full',
        '',
    ]
    assert re.search(r'quota of jobs: [\d,]+ bytes of 1.0 MB used \(0%\)\n$', text)
    assert (line['queue'], line['failed'], line['paused']) == ('cron.runs', 1, False)
    assert [(it['name'], it['paused'], it['next_due']) for it in line['schedules']] == [
        ('a\x1b[2J', True, None),
        ('backup', False, '2120-01-06T09:00:00Z'),
    ]
