"""What operators see of an overdue schedule whose name is markup and control characters."""

import asyncio
import sys
from datetime import UTC, datetime
from pathlib import Path

import pytest
from aiohttp import ClientSession
from prometheus_client.parser import text_string_to_metric_families
from selenium.webdriver import Chrome

from consensual import Cluster
from consensual.collections import Cron
from consensual.collections.cron.plans import Plan
from consensual.testing.free_ports import free_url
from tests.integration.processes.program import Program
from tests.support.browser import NEEDS_BROWSER
from tests.support.browser import browser as browser  # noqa: PLC0414 - a fixture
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
        await until(lambda: 'Schedules' in text(browser, '#parts'))
        browser.find_element('id', 'parts').screenshot(str(tmp_path / 'parts.png'))
        assert text(browser, '#parts tbody td') == SHOWN
        assert f"A schedule is overdue: '{SHOWN}'" in text(browser, 'body')
        assert browser.execute_script('return document.getElementById("markup")') is None
        await asyncio.to_thread(browser.get, 'about:blank')

        async with ClientSession() as session, session.get(url / 'metrics') as response:
            families = {it.name: it for it in text_string_to_metric_families(await response.text())}
        samples = families['consensual_part_cron_overdue_seconds'].samples
        assert [it.labels['schedule'] for it in samples] == [f"'{SHOWN}'", 'report']
        assert all(it.value > 300 for it in samples)

        for words in ['status'], ['jobs', 'list'], ['call', 'schedules']:
            program = Program([sys.executable, '-m', 'consensual', *words, '--node', url])
            await (await program.start()).ended()
            (line,) = (it for it in program.log if 'markup' in it)
            assert '[2J' in line
            assert line.rstrip('\n').isprintable()
