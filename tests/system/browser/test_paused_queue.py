"""The dashboard shows a pause, and stops showing it when the queue is resumed."""

import asyncio
import shlex
from dataclasses import dataclass, field
from pathlib import Path

import pytest
from selenium.webdriver import Chrome

from consensual import Client, Cluster
from consensual.collections import Cron, Queue
from consensual.testing.free_ports import free_url
from tests.integration.processes import webhooks
from tests.integration.processes.webhooks import Hook, Service
from tests.support.browser import FIND_LAYOUT_PROBLEMS, NEEDS_BROWSER
from tests.support.browser import browser as browser  # noqa: PLC0414 - a fixture
from tests.support.http.served_cluster import consensual
from tests.support.processes.cluster import Process, free_urls, started_cluster
from tests.system.browser.dashboard_page import open_queue
from tests.system.browser.demo_page import open_page, text, until

pytestmark = [pytest.mark.asyncio, *NEEDS_BROWSER]


@pytest.mark.long
async def test_pause_is_shown_while_it_lasts(browser: Chrome, tmp_path: Path) -> None:
    urls = free_urls(3)
    flags = '--state-machine', f'{webhooks.__name__}:Service'
    nodes = [Process(url, tmp_path / str(url.port), flags=flags) for url in urls]
    async with started_cluster(nodes), Client(urls, timeout=60) as client:
        hooks = client.object(Service).hooks
        await hooks.put_many([Hook('acme', 'invoice')] * 21)
        await hooks.pause()
        await open_page(browser, urls[0])
        await open_queue(browser, 'hooks')
        assert text(browser, '.queue .status') == 'paused'
        assert browser.execute_script(FIND_LAYOUT_PROBLEMS) == []
        browser.save_screenshot(tmp_path / 'paused.png')
        await hooks.resume()
        await until(lambda: 'resume' not in text(browser, '#queues'))
        await asyncio.to_thread(browser.get, 'about:blank')


@dataclass
class Shop:
    mails: Queue[str] = field(default_factory=Queue[str])
    cron: Cron = field(default_factory=Cron)


@pytest.mark.parametrize('name', ['mails', 'cron.runs'])
async def test_suggested_command_resumes_its_queue(browser: Chrome, name: str) -> None:
    url = free_url()
    async with Cluster(url, peers=[url], state=(shop := Shop()), data=None):
        queue = shop.mails if name == 'mails' else shop.cron.runs
        await queue.pause()
        await open_page(browser, url)
        await open_queue(browser, name)
        _, *words = shlex.split(text(browser, '.commands code'))
        assert await consensual(*words) == 0
        assert not await queue.is_paused()
        await asyncio.to_thread(browser.get, 'about:blank')
