"""`consensual jobs pause` and `resume`, and the pause in `consensual call schedules`."""

import asyncio
import json
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

import pytest

from consensual import Cluster, query
from consensual.collections import Cron, Queue, Schedule
from consensual.testing.free_ports import free_url
from tests.support.http.served_cluster import consensual

pytestmark = pytest.mark.asyncio


@dataclass
class Shop:
    mails: Queue[str] = field(default_factory=Queue[str])
    cron: Cron = field(default_factory=Cron)

    @query
    def schedules(self) -> list[str]:
        return ['own']


@dataclass
class Mall(Shop):
    other: Cron = field(default_factory=Cron)


@asynccontextmanager
async def serve(capsys, state, cron=None):
    """Store the schedule 'job' in `cron`, and yield a function that runs a command."""

    async def shell(line, status=0):
        assert await consensual(*line.split(), '--node', url) == status
        return ''.join(capsys.readouterr())

    url, stop = free_url(), asyncio.Event()
    async with Cluster(url, peers=[url], state=state, data=None) as cluster:
        if cron is not None:
            task = asyncio.create_task(cron.run(Schedule('job', '0 0 29 2 *', repr), stop=stop))
            async for schedules in cluster.watch(cron.schedules):
                if schedules:
                    break
            stop.set()
            await task
        yield shell


async def test_schedule_is_paused_shown_as_paused_and_resumed(capsys):
    async with serve(capsys, cron := Cron(), cron) as shell:
        before = await shell('call schedules')
        assert (await shell('jobs pause job')).startswith('paused')
        again = json.loads(await shell('jobs pause job --json'))
        assert again == {'paused': True, 'is_paused': True, 'changed': False}
        assert json.loads(await shell('call schedules'))['job']['is_paused'] is True
        assert await shell('jobs resume job') == 'resumed\n'
        assert await shell('call schedules') == before


async def test_only_cron_is_found_among_other_queues(capsys):
    async with serve(capsys, shop := Shop(), shop.cron) as shell:
        await shell('jobs pause job')
        assert '`consensual jobs --node ' in await shell('jobs pause unknown', 1)
        assert json.loads(await shell('call cron.schedules'))['job']['is_paused'] is True
        assert json.loads(await shell('call schedules')) == ['own']
        assert 'cron.runs' in await shell('jobs pause job --queue mails', 2)


async def test_one_of_several_crons_is_chosen_by_its_queue(capsys):
    async with serve(capsys, mall := Mall(), mall.other) as shell:
        assert 'cron.runs, other.runs' in await shell('jobs pause job', 2)
        await shell('jobs pause job --queue other.runs')
        assert (await mall.other.schedules())['job'].is_paused


async def test_cluster_without_a_cron_is_named_as_the_cause(capsys):
    async with serve(capsys, Queue[str]()) as shell:
        assert 'has no Cron' in await shell('jobs resume job', 1)
