"""The dashboard never shows old data as current."""

import asyncio
import json
import re

import pytest
from aiohttp import web
from aiohttp.typedefs import Handler, Middleware
from selenium.webdriver import Chrome

from consensual.machines import Lock
from tests.support.browser import NEEDS_BROWSER
from tests.support.browser import browser as browser  # noqa: PLC0414 - a fixture
from tests.system.browser.dashboard_page import bad_gateway, dashboard, disconnect, evaluate
from tests.system.browser.demo_page import text, until

pytestmark = [pytest.mark.asyncio, *NEEDS_BROWSER]
DATE, TIME = r'\d+ \w+', r'\d\d:\d\d:\d\d'
TWO_DAYS = 2 * 86400


def is_grey(browser: Chrome) -> bool:
    return 'grayscale' in browser.find_element('id', 'cluster').value_of_css_property('filter')


async def overloaded(*_: object) -> web.StreamResponse:
    return web.json_response({'error': 'too many connections', 'result': None}, status=503)


@pytest.mark.parametrize('fault', [disconnect, bad_gateway, overloaded])
async def test_page_is_grey_and_dated_while_it_gets_no_data(
    browser: Chrome, fault: Middleware
) -> None:
    async with dashboard(browser, 'a') as (_, proxy):
        await until(lambda: text(browser, '#leader') == 'a')
        proxy.fault = fault
        await until(lambda: text(browser, '#connection'))
        assert re.search(f'Last update: {DATE} {TIME}', text(browser, '#connection'))
        assert (is_grey(browser), browser.title) == (True, 'not updating · consensual')
        proxy.fault = None
        await until(lambda: not text(browser, '#connection'))
        assert (is_grey(browser), browser.title) == (False, 'a · consensual')


async def test_hidden_page_is_grey_until_it_has_new_data(browser: Chrome) -> None:
    async with dashboard(browser, 'a'):
        await until(lambda: text(browser, '#leader') == 'a')
        browser.minimize_window()
        try:
            await until(lambda: is_grey(browser))
        finally:
            browser.maximize_window()
        await until(lambda: not is_grey(browser))


async def test_keys_keep_their_date_until_they_are_read_again(browser: Chrome) -> None:
    show = 'all("#search button")[0].click()'
    async with dashboard(browser, 'a') as ((node,), proxy):
        await until(lambda: text(browser, '#keys-note'))
        note = text(browser, '#keys-note')
        assert re.match(f'No keys found as of {DATE} {TIME}', note)
        await node.execute('put', {'key': 'primary', 'value': 'pg-1'})
        proxy.fault = bad_gateway
        await evaluate(browser, show)
        await until(lambda: 'not responding' in text(browser, '#keys'))
        assert text(browser, '#keys-note') == note
        proxy.fault = None
        await evaluate(browser, show)
        await until(lambda: 'pg-1' in text(browser, '#keys'))
        assert re.match(f'Keys as of {DATE} {TIME}', text(browser, '#keys-note'))
        assert 'not responding' not in text(browser, '#keys')


async def test_events_and_rates_of_an_earlier_visit_do_not_look_current(browser: Chrome) -> None:
    async def backdate(request: web.Request, handler: Handler) -> web.StreamResponse:
        response = await handler(request)
        if request.path != '/page/state':
            return response
        assert isinstance(response, web.Response)
        body = json.loads(response.text or '')
        for event in body['result']['events']:
            event['time'] -= TWO_DAYS
        for point in body['result']['points']:
            point[0] -= TWO_DAYS
        return web.json_response(body)

    async with dashboard(browser, 'a') as (_, proxy):
        await until(lambda: text(browser, '#rate') == '0')
        assert text(browser, '#events time') == 'earlier'
        proxy.fault = backdate
        await until(lambda: text(browser, '#rate') == '\N{EN DASH}')
        tooltip = await evaluate(browser, 'all("#events time")[0].title')
        assert re.fullmatch(f'before {DATE} {TIME}', tooltip)


async def test_lock_is_listed_only_in_the_table_of_locks(browser: Chrome) -> None:
    async with dashboard(browser, 'a', machine=Lock) as ((node,), _):
        await node.execute('acquire', {'name': 'printer', 'owner': 'me', 'ttl': 600})
        await until(lambda: 'printer' in text(browser, '#locks'))
        assert 'printer' not in text(browser, '#application-rows')


async def test_newest_event_is_visible_when_the_page_opens(browser: Chrome) -> None:
    async def add_events(request: web.Request, handler: Handler) -> web.StreamResponse:
        response = await handler(request)
        if request.path != '/page/state':
            return response
        assert isinstance(response, web.Response)
        body = json.loads(response.text or '')
        event = {'time': 0, 'text': 'b is responding again.', 'is_bad': False, 'is_earlier': False}
        body['result']['events'] = [event] * 40
        return web.json_response(body)

    async with dashboard(browser, 'a') as (_, proxy):
        proxy.fault = add_events
        await asyncio.to_thread(browser.refresh)
        await until(lambda: 'responding again' in text(browser, '#events'))
        rest = 'all("#events").map((it) => it.scrollHeight - it.scrollTop - it.clientHeight)[0]'
        assert await evaluate(browser, rest) <= 1


async def test_keys_of_a_node_outside_its_cluster_have_a_warning_and_no_date(
    browser: Chrome,
) -> None:
    show = 'all("#search button")[0].click()'
    async with dashboard(browser, 'a', 'b') as ((a, b), _):
        await until(lambda: text(browser, '#keys-note'))
        await a.execute('put', {'key': 'primary', 'value': 'pg-1'})
        await a.operations.leave()
        await b.execute('put', {'key': 'primary', 'value': 'pg-2'})
        await evaluate(browser, show)
        await until(lambda: 'pg-1' in text(browser, '#keys'))
        assert 'is not in a cluster' in text(browser, '#keys-warning')
        assert text(browser, '#keys-note').startswith("Keys in this node's copy.")

        await a.operations.reset()
        await until(lambda: 'has no data yet' in text(browser, '#keys-warning'))
        assert 'as of' not in text(browser, '#keys')
        assert 'pg-1' not in text(browser, '#keys')

        await b.operations.attach_nodes([a.url])
        await until(lambda: 'pg-2' in text(browser, '#keys'))
        assert text(browser, '#keys-warning') == ''
