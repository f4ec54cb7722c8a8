"""A login to the dashboard that fails says why."""

import asyncio

import pytest
from aiohttp import web
from aiohttp.typedefs import Handler, Middleware
from selenium.webdriver import Chrome
from selenium.webdriver.common.keys import Keys

from tests.support.browser import NEEDS_BROWSER
from tests.support.browser import browser as browser  # noqa: PLC0414 - a fixture
from tests.system.browser.dashboard_page import bad_gateway, dashboard, disconnect
from tests.system.browser.demo_page import text, until

pytestmark = [pytest.mark.asyncio, *NEEDS_BROWSER]
TOKEN = 'sesame'  # noqa: S105


def without(*names: str) -> Middleware:
    """Return a proxy's fault that removes these headers."""

    async def forward(request: web.Request, handler: Handler) -> web.StreamResponse:
        headers = {name: value for name, value in request.headers.items() if name not in names}
        return await handler(request.clone(headers=headers))

    return forward


async def forbid(*_: object) -> web.StreamResponse:
    return web.Response(status=403, text='<h1>Forbidden</h1>')


async def log_in(browser: Chrome, token: str = TOKEN) -> None:
    field = browser.find_element('id', 'token')
    await asyncio.to_thread(field.clear)
    await asyncio.to_thread(field.send_keys, token, Keys.ENTER)


@pytest.mark.parametrize(
    ('fault', 'token', 'reason'),
    [
        (disconnect, TOKEN, 'not responding'),
        (bad_gateway, TOKEN, 'not responding'),
        (forbid, TOKEN, 'status 403'),
        (without('Authorization'), TOKEN, 'must forward the headers'),
        (without('Host', 'Sec-Fetch-Site'), TOKEN, 'must forward the headers'),
        (without('Cookie'), TOKEN, 'sticky sessions'),
        (None, 'wrong', 'Incorrect client token'),
        (None, '“sesame”', 'special characters'),
    ],
)
async def test_failed_login_names_its_cause_and_can_be_repeated(
    browser: Chrome, fault: Middleware | None, token: str, reason: str
) -> None:
    async with dashboard(browser, 'a', token=TOKEN) as (_, proxy):
        await until(lambda: text(browser, '#login'))
        assert text(browser, '#login-error') == ''
        proxy.fault = fault
        await log_in(browser, token)
        await until(lambda: text(browser, '#login-error'))
        assert reason in text(browser, '#login-error')
        proxy.fault = None
        await log_in(browser)
        await until(lambda: text(browser, '#leader') == 'a')


async def test_session_that_is_lost_later_is_explained(browser: Chrome) -> None:
    """A load balancer may send the first requests to the node of the login."""
    async with dashboard(browser, 'a', token=TOKEN) as (_, proxy):
        await until(lambda: text(browser, '#login'))
        await log_in(browser)
        await until(lambda: text(browser, '#leader') == 'a')
        proxy.fault = without('Cookie')
        await until(lambda: text(browser, '#login'))
        assert 'sticky sessions' in text(browser, '#login-error')
