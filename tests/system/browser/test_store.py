"""The dashboard of a `Store`: directly, over TLS, and behind a proxy."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer
from selenium.webdriver import Chrome
from selenium.webdriver.common.keys import Keys

from consensual import Cluster, Store
from consensual.collections import Schedule
from consensual.collections.queue.steps import lifecycle
from consensual.http import Rest
from tests.support.browser import NEEDS_BROWSER, set_screen
from tests.support.browser import browser as browser  # noqa: PLC0414 - a fixture
from tests.support.http.certificates import server_context, write_server_certificate
from tests.support.http.serving import Guarded
from tests.support.objects.clusters import one_node
from tests.support.objects.job_steps import fail_next
from tests.support.pages import fragment
from tests.system.browser.dashboard_page import (
    abort_connections,
    check_layout,
    evaluate,
    open_queue,
)
from tests.system.browser.demo_page import open_page, text, until
from tests.system.network import nginx

pytestmark = [pytest.mark.asyncio, *NEEDS_BROWSER]
ERROR = 'the mail server has refused the recipient, because its mailbox is full or does not exist'
NEEDS_NGINX = pytest.mark.skipif(nginx.NGINX is None, reason='nginx is not installed')


@dataclass
class Sms:
    number: int


@asynccontextmanager
async def busy_store() -> AsyncIterator[Cluster[Store]]:
    """Yield a store with a key, a schedule, a failed mail, and an SMS that no worker can read."""
    stop = asyncio.Event()
    async with one_node(Store()) as cluster, asyncio.TaskGroup() as tasks:
        await cluster.keyspace('orders/').set('17', {'item': 'lamp'})
        await cluster.queue('mails').put_many(['ann', 'bob'])
        await fail_next(cluster.queue('mails'), ERROR)
        await cluster.queue('sms').put({'number': 1, 'language': 'fr'})
        tasks.create_task(cluster.queue('sms', Sms).work(repr, stop=stop))
        tasks.create_task(cluster.cron().run(Schedule('report', '0 0 29 2 *', repr), stop=stop))
        yield cluster
        stop.set()


@pytest.mark.parametrize('way', ['direct', 'TLS', pytest.param('proxy', marks=NEEDS_NGINX)])
async def test_page_shows_keys_queues_schedules_and_bad_jobs(
    browser: Chrome, way: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lifecycle, 'MAX_UNREAD', 1)  # instead of waiting for four minutes
    browser.execute_cdp_cmd('Security.setIgnoreCertificateErrors', {'ignore': True})
    async with busy_store() as cluster, AsyncExitStack() as stack:
        app = web.Application()
        Rest(cluster.node, Guarded(), accepts_peers=False).install(app)
        server = TestServer(app)
        await server.start_server(ssl=server_context() if way == 'TLS' else None)
        stack.push_async_callback(server.close)
        stack.callback(abort_connections, server)
        url = server.make_url('/')
        if way == 'proxy':
            location = f'proxy_pass http://node; {fragment("operations/security", "proxy_")}'
            certificate = write_server_certificate(tmp_path)
            proxy = nginx.proxy(tmp_path, [url.port or 0], location, certificate=certificate)
            url = (await stack.enter_async_context(proxy)).with_scheme('https')
        stack.push_async_callback(asyncio.to_thread, browser.get, 'about:blank')
        await open_page(browser, url)
        await until(lambda: text(browser, '#login'))
        await asyncio.to_thread(browser.find_element('id', 'token').send_keys, 'sesame', Keys.ENTER)

        await until(lambda: 'cannot read' in text(browser, '#problems'))
        await until(lambda: 'report' in text(browser, '#schedules') and text(browser, '#items td'))
        assert text(browser, '#problems').startswith('sms: ')
        assert 'language' in text(browser, '#problems')
        assert text(browser, '#items tbody').split()[:2] == ['orders/17', '{"item":"lamp"}']
        assert text(browser, '#keys-warning') == ''
        assert 'jobs cancel 1 --queue sms --node http' in text(browser, '#problems code')
        titles = await evaluate(browser, 'all(".queue button").map((it) => it.textContent)')
        assert titles == ['mails', 'sms', 'cron.runs']
        await open_queue(browser, 'mails')
        assert text(browser, '.details td[data-column=error]') == f'FailJob: {ERROR}'
        assert not any(it in text(browser, 'body') for it in ('@queue', '@jobs'))

        await evaluate(browser, 'all("details")[0].open = true')
        read_note = '(it) => getComputedStyle(it, "::after").content'
        for note in await evaluate(
            browser, f'all("#problems, .commands, details").map({read_note})'
        ):
            assert ('--token-file' in note, '--tls-ca' in note) == (True, way != 'direct')

        if way == 'direct':
            await asyncio.to_thread(check_layout, browser, tmp_path)
            for width in 1280, 375:
                await asyncio.to_thread(set_screen, browser, width, 2600)
                await asyncio.to_thread(browser.save_screenshot, tmp_path / f'{width}.png')
            share = '(it) => it.offsetWidth / it.parentElement.offsetWidth'
            assert await evaluate(browser, f'all("td[data-column=error]").map({share})[0]') > 0.9
