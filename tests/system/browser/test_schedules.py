"""What operators see of overdue, failed and paused schedules."""

import asyncio
import sys
from datetime import UTC, datetime
from pathlib import Path

import pytest
from aiohttp import ClientSession
from prometheus_client.parser import text_string_to_metric_families
from selenium.webdriver import Chrome

from consensual import Cluster
from consensual.collections import Cron, Retry, Schedule
from consensual.collections.cron.plans import Plan
from consensual.testing.free_ports import free_url
from tests.support.browser import NEEDS_BROWSER, set_screen
from tests.support.browser import browser as browser  # noqa: PLC0414 - a fixture
from tests.support.processes.program import Program
from tests.system.browser.dashboard_page import evaluate
from tests.system.browser.demo_page import open_page, text, until

pytestmark = [pytest.mark.asyncio, *NEEDS_BROWSER]

NAME = '<b id="markup">"}\n\x1b[2J'
SHOWN = r'<b id="markup">"}\n\x1b[2J'
DUE = datetime(2020, 1, 6, 9, tzinfo=UTC)


async def test_name_of_a_schedule_stays_text(browser: Chrome, tmp_path: Path) -> None:
    url = free_url()
    async with Cluster(url, peers=[url], state=(cron := Cron()), data=None) as cluster:
        async with cluster.lease() as lease:  # as a process that died long ago has left them
            for name in NAME, 'report':
                plan = Plan('0 9 * * MON-FRI', 'Europe/Berlin', DUE, DUE, 'web-1', 'shop', DUE)
                await cron.consensual_swap(lease, name, 0, plan.to_texts(), 60, DUE)

        await open_page(browser, url)
        await until(lambda: text(browser, '#schedules'))
        browser.find_element('id', 'schedules').screenshot(str(tmp_path / 'parts.png'))
        assert text(browser, '#schedules tbody td') == SHOWN
        assert f"A schedule is overdue: '{SHOWN}'" in text(browser, 'body')
        assert browser.execute_script('return document.getElementById("markup")') is None
        await asyncio.to_thread(browser.get, 'about:blank')

        async with ClientSession() as session, session.get(url / 'metrics') as response:
            families = {it.name: it for it in text_string_to_metric_families(await response.text())}
        samples = families['consensual_part_cron_overdue_seconds'].samples
        assert [it.labels['schedule'] for it in samples] == [f"'{SHOWN}'", 'report']
        assert all(it.value > 300 for it in samples)

        for words in ['status'], ['jobs'], ['jobs', 'list'], ['call', 'schedules']:
            program = Program([sys.executable, '-m', 'consensual', *words, '--node', url])
            await (await program.start()).ended()
            (line,) = (it for it in program.log if 'markup' in it)
            assert '[2J' in line
            assert line.rstrip('\n').isprintable()


async def fail(_: datetime) -> None:
    raise OSError('the disk is full')


async def test_page_says_which_schedule_has_failed(browser: Chrome, tmp_path: Path) -> None:
    url, stop = free_url(), asyncio.Event()
    schedules = [Schedule(f'report-{number}', '0 0 29 2 *', repr) for number in range(54)]
    schedules.append(Schedule('nightly-backup', '0 3 29 2 *', fail, retry=Retry(attempts=1)))
    async with Cluster(url, peers=[url], state=(cron := Cron()), data=None) as cluster:
        task = asyncio.create_task(cron.run(*schedules, concurrency=1, stop=stop))
        async for stored in cluster.watch(cron.schedules):
            if len(stored) == len(schedules):
                break
        for name in 'nightly-backup', 'report-7':
            await cron.runs.wait(await cron.trigger(name))
        await cron.pause('report-7')

        await open_page(browser, url)
        await until(lambda: text(browser, '#schedules-note') == '1 to 50 of 55')
        assert text(browser, '#schedules tbody td') == 'nightly-backup'
        assert text(browser, '#schedules td[data-column=error]') == 'OSError: the disk is full'
        assert 'overdue' not in text(browser, 'main')
        assert '1 voters' not in text(browser, 'body')
        cells = [
            browser.find_element('xpath', f'//td[.="{it}"]') for it in ('failed', 'paused', 'done')
        ]
        assert len({cell.value_of_css_property('color') for cell in cells}) == 3
        for width in 360, 1280:
            set_screen(browser, width, 1100)
            browser.execute_script('document.getElementById("schedules").scrollIntoView()')
            browser.save_screenshot(str(tmp_path / f'{width}.png'))
            row = [it.rect for it in cells[0].find_elements('xpath', '../td') if it.text]
            assert all(it['x'] + it['width'] <= width for it in row)
            assert max(it['height'] for it in row) < 45  # at most two lines

        read_names = 'all("#schedules td:first-child").map((it) => it.textContent)'
        names = await evaluate(browser, read_names)
        await evaluate(browser, 'all("#later-schedules")[0].click()')
        await until(lambda: text(browser, '#schedules-note') == '51 to 55 of 55')
        names += await evaluate(browser, read_names)
        assert sorted(names) == sorted(it.name for it in schedules)
        await asyncio.to_thread(browser.get, 'about:blank')
        stop.set()
        await task
