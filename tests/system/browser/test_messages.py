"""How the dashboard shows messages and titles."""

import asyncio
import json
import time
from functools import partial

import pytest
from aiohttp import web
from aiohttp.typedefs import Handler
from selenium.webdriver import Chrome

from consensual import Cluster
from consensual.collections import Queue
from consensual.testing.free_ports import free_url
from tests.support.browser import NEEDS_BROWSER, PHONE, set_screen
from tests.support.browser import browser as browser  # noqa: PLC0414 - a fixture
from tests.system.browser.dashboard_page import dashboard, evaluate, open_queue
from tests.system.browser.demo_page import open_page, text, until

pytestmark = [pytest.mark.asyncio, *NEEDS_BROWSER]

MESSAGE = 'Run `solo <img src=x>` with' + ' --peer-token-file' * 9
COUNT_LINES = """(it) => {
    const range = new Range();
    range.selectNodeContents(it);
    return new Set([...range.getClientRects()].map(({ top }) => top)).size;
}"""


async def add_messages(
    request: web.Request, handler: Handler, message: str = MESSAGE
) -> web.StreamResponse:
    response = await handler(request)
    if request.path != '/page/state':
        return response
    assert isinstance(response, web.Response)
    body = json.loads(response.text or '')
    event = {'time': time.time() // 86400 * 86400 - 200_000, 'text': message, 'is_bad': True}
    events = [event | {'is_earlier': is_earlier} for is_earlier in (True, False)]
    body['result'].update(problems=[message], events=events)
    return web.json_response(body)


async def test_code_has_no_backticks_and_no_flag_or_time_is_broken(browser: Chrome) -> None:
    async with dashboard(browser, 'a') as (_, proxy):
        await asyncio.to_thread(set_screen, browser, *PHONE)
        proxy.fault = add_messages
        await until(lambda: text(browser, '#problems') == MESSAGE.replace('`', ''))
        code = await evaluate(
            browser, 'all("#problems code, #events code").map(it => it.innerText)'
        )
        assert code == ['solo <img src=x>'] * 3
        unbroken = 'all("#problems .flag, #events .flag, #events time")'
        assert await evaluate(browser, f'{unbroken}.map({COUNT_LINES})') == [1] * (3 * 9 + 2)


async def test_quoted_value_is_never_shown_as_code(browser: Chrome) -> None:
    values = 'run `a`', "it's `b`", 'it\'s "`c`"', b'`d`', '`'
    start = f"The node's timers need {', '.join(map(repr, values))}."
    async with dashboard(browser, 'a') as (_, proxy):
        proxy.fault = partial(add_messages, message=f"{start} Run `solo`. A value is cut: '`e`…")
        await until(lambda: 'is cut' in text(browser, '#problems'))
        assert text(browser, '#problems') == f"{start} Run solo. A value is cut: '`e`…"
        assert await evaluate(browser, 'all("#problems code").map(it => it.innerText)') == ['solo']


async def test_row_of_the_object_itself_has_the_name_of_its_class(browser: Chrome) -> None:
    url = free_url()
    async with Cluster(url, peers=[url], state=Queue(), data=None):
        await open_page(browser, url)
        await until(lambda: text(browser, '.queue button'))
        assert text(browser, '.queue button') == 'Queue'
        await open_queue(browser, 'Queue')
        assert 'jobs list --queue . --node' in text(browser, '.details')
        await asyncio.to_thread(browser.get, 'about:blank')
