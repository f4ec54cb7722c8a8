"""`consensual jobs` pauses a queue, ends backoffs, and selects the jobs of one tenant."""

import asyncio
import io
import json
import re
from contextlib import suppress
from dataclasses import dataclass, field

import pytest

from consensual import command
from consensual.cli.jobs import changes
from consensual.cli.jobs.filters import JobFilter, Match
from consensual.collections import Cron, Queue, QueueSizes, Retry
from tests.support.objects.job_steps import fail_next
from tests.unit.cli.test_jobs import serve as serve  # noqa: PLC0414 - a fixture

in_a_loop = pytest.mark.asyncio

ITEM = {'tenant': 'acme', 'n': 7, 'to': ['a*', '[b]?'], 'ok': True, 'url': 'x?a=1', 'note': None}


@pytest.mark.parametrize(
    ('text', 'is_selected'),
    [
        ('item.tenant=acme', True),
        ('item.tenant=acm', False),
        ('item.tenant=cme', False),
        ('item.tenant=ACME', False),
        ('item.tenant=ac*', True),
        ('item.tenant=acm?', False),
        ('item.tenant=[a]cme', False),
        (r'item.tenant=a\*', False),
        (r'item.to.0=a\*', True),
        ('item.to.1=[b]?', True),
        ('item.to.2=*', False),
        ('item.n=7', True),
        ('item.ok=true', True),
        ('item.url=x?a=1', True),
        ('item.tenant.name=*', False),
        ('item.note=*', False),
        ('item=acme', False),
        ('key=*', False),
        ('error=*503*', True),
        ('error=503', False),
    ],
)
def test_match_compares_a_whole_field(text, is_selected):
    job = {'item': ITEM, 'key': None, 'error': 'OSError: 503\nsee the log'}
    assert bool(JobFilter([Match.parse(text)]).select([job])) == is_selected


@pytest.mark.parametrize('text', ['acme', 'tenant=acme', 'item.=a', 'key.a=b', 'item.tenant='])
def test_malformed_match_is_refused(text):
    with pytest.raises(ValueError, match='invalid filter'):
        Match.parse(text)


@dataclass
class Hook:
    tenant: str


TENANTS = 'acme', 'acme-eu', 'acme'


async def fill(queue):
    """Add three jobs that are failed, in a backoff, for tomorrow and ready: ids 1 to 12."""
    hooks = [Hook(tenant) for tenant in TENANTS]
    await queue.put_many(hooks * 2)
    for reason in '503', '503', '410':
        await fail_next(queue, reason)
    for _ in hooks:
        with suppress(OSError):
            async with queue.take(retry=Retry(delay=3000), ttl=600):
                raise OSError
    for hook in hooks:
        await queue.put(hook, delay=86_400)
    await queue.put_many(hooks)


async def read_states(queue):
    """Return the first letter of the state of each job of `fill`; 'g' if it is gone."""
    letters = ''.join([(await queue.status(number)).state[0] for number in range(1, 13)])
    return ' '.join(re.findall('...', letters))


@in_a_loop
@pytest.mark.more
@pytest.mark.parametrize(
    ('line', 'output', 'states'),
    [
        ('retry 4', 'retried 1 job', 'fff rdd ddd rrr'),
        ('retry 7', 'retried 1 job', 'fff ddd rdd rrr'),
        ('retry --all', 'retried 3 jobs', 'rrr ddd ddd rrr'),
        ('retry --all --state delayed', 'retried 3 jobs', 'fff rrr ddd rrr'),
        ('retry ACME', 'retried 2 jobs', 'rfr ddd ddd rrr'),
        ('retry ACME --match error=*503', 'retried 1 job', 'rff ddd ddd rrr'),
        ('retry ACME --state delayed', 'retried 2 jobs', 'fff rdr ddd rrr'),
        ('drop ACME --yes', 'dropped 2 jobs', 'gfg ddd ddd rrr'),
        ('drop --all --yes --older-than 1h', 'dropped 0 jobs', 'fff ddd ddd rrr'),
        ('cancel ACME --yes', 'cancelled 6 jobs', 'fff gdg gdg grg'),
        ('cancel ACME --yes --state ready', 'cancelled 2 jobs', 'fff ddd ddd grg'),
    ],
)
async def test_action_changes_only_the_selected_jobs(serve, monkeypatch, line, output, states):
    monkeypatch.setattr(changes, 'BATCH_SIZE', 4)
    async with serve(Queue[Hook]()) as (queue, jobs):
        await fill(queue)
        text = await jobs(line.replace('ACME', '--match item.tenant=acme'))
        assert (text.splitlines()[0], await read_states(queue)) == (output, states)


@pytest.mark.parametrize(('age', 'is_selected'), [(61.0, True), (59.0, False), (None, False)])
def test_older_than_selects_only_jobs_that_are_known_to_be_older(age, is_selected):
    assert bool(JobFilter(older_than=60).select([{'age': age}])) == is_selected


@in_a_loop
@pytest.mark.more
async def test_list_counts_only_matching_jobs_and_points_out_a_misspelt_field(serve):
    async with serve(Queue[Hook]()) as (queue, jobs):
        await fill(queue)
        lines = (await jobs('list --json --match item.tenant=acme --limit 3')).splitlines()
        assert [json.loads(line)['id'] for line in lines] == [1, 3, 4, 6, 7, 10, 12]
        assert 'has the field' not in await jobs('list --match item.tenant=bolt')
        for action in 'list', 'drop':
            assert 'has the field item.tennant' in await jobs(f'{action} --match item.tennant=a')


@in_a_loop
@pytest.mark.more
async def test_value_that_matches_no_job_is_pointed_out(serve):
    async with serve(Queue[Hook]()) as (queue, jobs):
        await fill(queue)
        for action in 'list', 'retry':
            text = await jobs(f'{action} --match item.tenant=acme --match error=50')
            assert re.findall(r'(\S+) matches in none', text) == ['error']
        assert 'matches in none' not in await jobs('list --match item.tennant=acme')


@in_a_loop
@pytest.mark.more
@pytest.mark.parametrize(
    ('action', 'question', 'states'),
    [('drop', '2 of the 3', 'gfg ddd ddd frr'), ('cancel', '6 of the 9', 'fff gdg gdg frg')],
)
async def test_removal_touches_only_the_jobs_that_it_has_counted(
    serve, monkeypatch, action, question, states
):
    async def change_queue():
        await fail_next(queue)  # job 10
        await queue.put(Hook('acme'))

    def answer():
        asyncio.run_coroutine_threadsafe(change_queue(), loop).result()
        return 'yes\n'

    loop = asyncio.get_running_loop()
    keyboard = io.StringIO()
    keyboard.isatty = lambda: True
    keyboard.readline = answer
    async with serve(Queue[Hook]()) as (queue, jobs):
        await fill(queue)
        assert 'pass --yes' in await jobs(f'{action} --match item.tenant=acme', 2)
        monkeypatch.setattr('sys.stdin', keyboard)
        assert question in await jobs(f'{action} --match item.tenant=acme')
        assert (await read_states(queue), (await queue.status(13)).state) == (states, 'ready')


@dataclass(kw_only=True)
class OwnNames(Queue[str]):
    is_paused: bool = False

    @command
    def pause(self) -> None:
        raise AssertionError

    @command
    def resume(self) -> None:
        raise AssertionError

    @command
    def run_now(self, id: int) -> None:  # noqa: A002
        raise AssertionError(id)


@in_a_loop
async def test_pause_and_retry_work_whatever_names_a_subclass_has(serve):
    async with serve(OwnNames()) as (queue, jobs):
        await queue.put('a', delay=600)
        assert (await jobs('pause')).startswith('paused;')
        again = json.loads(await jobs('pause --json'))
        assert again == {'paused': True, 'is_paused': True, 'changed': False}
        assert (await jobs()).splitlines()[1].split()[-1] == 'yes'
        assert await jobs('retry --all') == 'retried 0 jobs\n'
        assert re.fullmatch('retried 1 job\n.*jobs resume.*\n', await jobs('retry 1'))
        assert [await jobs('resume'), await jobs('resume')] == ['resumed\n', 'not paused\n']
        assert json.loads(await jobs('--json'))['paused'] is False
        assert await queue.sizes() == QueueSizes(ready=1, delayed=0, taken=0, failed=0)


@dataclass
class Service:
    cron: Cron = field(default_factory=Cron)
    mails: Queue[str] = field(default_factory=Queue[str])


@in_a_loop
@pytest.mark.more
async def test_unclear_request_is_refused_and_pauses_nothing(serve):
    async with serve(Service()) as (service, jobs):
        for line, status, advice in (
            ('pause', 2, 'pass --queue'),
            ('pause mails', 1, 'pass its name with --queue'),
            ('pause --queue cron.runs', 2, 'name a SCHEDULE'),
            ('retry 1 --state delayed', 2, 'needs --all or --match'),
            ('drop 1 --older-than 1d', 2, 'needs --all or --match'),
            ('drop 1 --match key=a', 2, 'not allowed'),
        ):
            assert advice in await jobs(line, status)
        assert [await service.mails.is_paused(), await service.cron.runs.is_paused()] == [False] * 2
