"""The dashboard does not disturb or mislead its reader: events, problems and copy buttons."""

import json

import pytest
from aiohttp import web
from aiohttp.typedefs import Handler, Middleware
from selenium.webdriver import Chrome

from tests.support.browser import NEEDS_BROWSER
from tests.support.browser import browser as browser  # noqa: PLC0414 - a fixture
from tests.system.browser.dashboard_page import dashboard, evaluate
from tests.system.browser.demo_page import text, until

pytestmark = [pytest.mark.asyncio, *NEEDS_BROWSER]


def with_state(**fields: object) -> Middleware:
    """Return a proxy's fault that replaces fields of the state."""

    async def replace(request: web.Request, handler: Handler) -> web.StreamResponse:
        response = await handler(request)
        if request.path != '/page/state':
            return response
        assert isinstance(response, web.Response)
        body = json.loads(response.text or '')
        body['result'] |= fields
        return web.json_response(body)

    return replace


async def test_events_follow_the_end_only_while_the_reader_is_there(browser: Chrome) -> None:
    events = [{'time': number, 'text': f'event {number}'} for number in range(41)]
    async with dashboard(browser, 'a') as (_, proxy):
        proxy.fault = with_state(events=events[:40])
        await until(lambda: 'event 39' in text(browser, '#events'))
        assert await evaluate(browser, 'all("#events")[0].scrollTop') > 100
        await evaluate(browser, 'all("#events")[0].scrollTop = 30')
        proxy.fault = with_state(events=events)
        await until(lambda: 'event 40' in text(browser, '#events'))
        assert await evaluate(browser, 'all("#events")[0].scrollTop') == 30


async def test_problems_are_set_apart(browser: Chrome) -> None:
    async with dashboard(browser, 'a') as (_, proxy):
        proxy.fault = with_state(problems=['first', 'second'])
        await until(lambda: 'second' in text(browser, '#problems'))
        boxes = 'all("#problems li").map((it) => it.getBoundingClientRect())'
        first, second = await evaluate(browser, boxes)
        assert second['top'] > first['bottom']


async def test_rare_status_comes_first_and_a_heading_sorts_the_queues(browser: Chrome) -> None:
    idle = {'ready': 0, 'delayed': 0, 'taken': 0, 'failed': 0, 'queue_oldest_ready_seconds': 0}
    queues = [
        idle | {'name': 'a', 'ready': 900, 'taken': 1, 'queue_oldest_ready_seconds': 300},
        idle | {'name': 'b', 'ready': 1, 'queue_oldest_ready_seconds': 300},
        idle | {'name': 'c', 'ready': 2, 'queue_oldest_ready_seconds': 300},
        idle | {'name': 'd', 'taken': 1, 'queue_oldest_running_seconds': 7200},
        idle | {'name': 'e', 'failed': 1},
    ]
    read_rows = 'all(".queue").map(({ cells: [a, b] }) => `${a.textContent} ${b.textContent}`)'
    async with dashboard(browser, 'a') as (_, proxy):
        proxy.fault = with_state(queues=[{'queue_paused': 0} | it for it in queues])
        await until(lambda: text(browser, '.queue'))
        rows = await evaluate(browser, read_rows)
        assert rows == ['e failed jobs', 'd long run', 'b no worker', 'c no worker', 'a ']
        await evaluate(browser, 'all("#queue-table thead button")[1].click()')
        assert [row[0] for row in await evaluate(browser, read_rows)] == list('acbde')


async def test_only_the_last_copy_is_confirmed_and_only_for_a_moment(browser: Chrome) -> None:
    copy_two = """(async () => {
      navigator.clipboard.writeText = async () => {};
      const buttons = all('#members button').slice(0, 2);
      for (const button of buttons) {
        button.click();
        await new Promise((resolve) => setTimeout(resolve));
      }
      return buttons.map((it) => it.textContent);
    })()"""
    async with dashboard(browser, 'a'):
        await until(lambda: text(browser, '#members'))
        await evaluate(browser, 'all("#members details")[0].open = true')
        assert await evaluate(browser, copy_two) == ['Copy', 'Copied']
        await until(lambda: 'Copied' not in text(browser, '#members'))
