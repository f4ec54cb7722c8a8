"""The dashboard names the process that holds a job, a permit or a lock."""

import asyncio
import os
import re
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest
from selenium.webdriver import Chrome

from consensual import Cluster
from consensual.collections import Cron, Queue, Schedule, Semaphore
from consensual.raft.commands.built_in import OPEN_LEASE
from consensual.testing.free_ports import free_url
from tests.support.browser import NEEDS_BROWSER
from tests.support.browser import browser as browser  # noqa: PLC0414 - a fixture
from tests.system.browser.dashboard_page import check_layout, evaluate, open_queue
from tests.system.browser.demo_page import open_page, text, until

pytestmark = [pytest.mark.asyncio, *NEEDS_BROWSER]
PROCESS, SHOWN = '<img src=x>\u202e:17', r'<img src=x>\u202e:17'
AGE = re.compile(r'\d+ (s|min)')


@dataclass
class Office:
    mails: Queue[str] = field(default_factory=Queue)
    printers: Semaphore = field(default_factory=lambda: Semaphore(3))


async def read_column(browser: Chrome, title: str, column: str) -> Any:
    table = f'all("table").find(it => it.caption?.innerText === "{title}")'
    cells = f'[...{table}.querySelectorAll(`[data-column="{column}"]`)]'
    return await evaluate(browser, f'{cells}.map(it => it.innerText)')


async def test_holders_are_shown_as_text_above_the_members(browser: Chrome, tmp_path: Path) -> None:
    url = free_url()
    async with Cluster(url, peers=[url], state=(office := Office()), data=None) as cluster:
        jobs = [await office.mails.put('mail', priority=-number) for number in range(2)]
        for group in f'new {PROCESS}', 'old':  # an earlier release names no process
            lease, _ = await cluster.node.execute(OPEN_LEASE, {'group': group, 'ttl': 600})
            await office.mails.claim(lease)
            await office.printers.claim(lease)
            await cluster.node.execute('@locks.request', {'name': group[:3], 'lease': lease})

        await open_page(browser, url)
        await open_queue(browser, 'mails')
        for title in 'Running jobs', 'Held permits', 'Held locks':
            assert await read_column(browser, title, 'process') == [SHOWN, '']
        assert await read_column(browser, 'Running jobs', 'id') == [*map(str, reversed(jobs))]
        assert await read_column(browser, 'Held locks', 'name') == ['new', 'old']
        ages = await read_column(browser, 'Running jobs', 'running for')
        ages += await read_column(browser, 'Held locks', 'held for')
        assert [bool(AGE.fullmatch(age)) for age in ages] == [True] * 4
        assert await evaluate(browser, 'all("main img")') == []
        tops = [browser.find_element('id', it).rect['y'] for it in ('parts', 'locks', 'members')]
        assert tops == sorted(tops)
        await asyncio.to_thread(check_layout, browser, tmp_path)
        await asyncio.to_thread(browser.get, 'about:blank')


async def test_run_of_a_schedule_and_its_lock_are_shown_until_they_end(browser: Chrome) -> None:
    url, stop = free_url(), asyncio.Event()

    async def hang(_: datetime) -> None:
        async with cluster.lock('archive', ttl=600):
            await stop.wait()

    async with Cluster(url, peers=[url], state=(cron := Cron()), data=None) as cluster:
        task = asyncio.create_task(cron.run(Schedule('backup', '0 3 29 2 *', hang), stop=stop))
        async for stored in cluster.watch(cron.schedules):
            if stored:
                break
        await cron.trigger('backup')
        await open_page(browser, url)
        await open_queue(browser, 'runs')
        await until(lambda: text(browser, '#locks') and 'Running jobs' in text(browser, '#queues'))
        assert await read_column(browser, 'Running jobs', 'key') == ['backup']
        for title in 'Running jobs', 'Held locks':
            (process,) = await read_column(browser, title, 'process')
            assert process.endswith(f':{os.getpid()}')
        stop.set()
        await task
        await until(lambda: not re.search('Running jobs|Held locks', text(browser, 'main')))
        await asyncio.to_thread(browser.get, 'about:blank')
