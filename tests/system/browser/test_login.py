"""Logging in to the dashboard and out of it: directly, over TLS, and behind a proxy."""

import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest
from aiohttp import web
from aiohttp.typedefs import Handler, Middleware
from selenium.webdriver import Chrome
from selenium.webdriver.common.keys import Keys

from tests.support.browser import NEEDS_BROWSER
from tests.support.browser import browser as browser  # noqa: PLC0414 - a fixture
from tests.support.cluster import NodeCluster
from tests.support.http.certificates import server_context, write_server_certificate
from tests.support.http.serving import Guarded, served
from tests.support.pages import fragment
from tests.system.browser.dashboard_page import bad_gateway, dashboard, disconnect, evaluate
from tests.system.browser.demo_page import open_page, text, until
from tests.system.network import nginx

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


async def demand_own_token(*_: object) -> web.StreamResponse:
    """Respond as a gateway that checks tokens of its own."""
    headers = {'WWW-Authenticate': 'Bearer error="invalid_token"'}
    return web.Response(status=401, text='Jwt is not valid', headers=headers)


async def show_own_page(*_: object) -> web.StreamResponse:
    return web.Response(text='<h1>Sign in to the network</h1>')


@pytest.fixture
def any_certificate(browser: Chrome) -> Iterator[None]:
    """Let the browser accept the certificates of the tests, whose CA it does not know."""
    browser.execute_cdp_cmd('Security.setIgnoreCertificateErrors', {'ignore': True})
    yield
    browser.execute_cdp_cmd('Security.setIgnoreCertificateErrors', {'ignore': False})


async def log_out(browser: Chrome) -> None:
    await evaluate(browser, 'all("#log-out")[0].click()')


def is_logged_out(browser: Chrome) -> bool:
    """Return whether the page has been reloaded, and asks for the token without an error."""
    return bool(
        browser.execute_script(
            'return document.getElementById("login")?.checkVisibility()'
            ' && document.getElementById("leader").textContent === ""'
            ' && document.getElementById("login-error").textContent === ""'
        )
    )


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
        (demand_own_token, TOKEN, 'status 401'),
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


async def test_keys_neither_stay_behind_the_form_nor_return_after_a_login(browser: Chrome) -> None:
    async with dashboard(browser, 'a', token=TOKEN) as ((node,), proxy):
        await node.execute('put', {'key': 'colour', 'value': 'crimson'})
        await until(lambda: text(browser, '#login'))
        await log_in(browser)
        await until(lambda: 'crimson' in text(browser, '#keys'))
        proxy.fault = without('Cookie')
        await until(lambda: text(browser, '#login'))
        assert 'crimson' not in await evaluate(browser, 'document.body.textContent')
        await node.execute('put', {'key': 'colour', 'value': 'indigo'})
        proxy.fault = None
        await log_in(browser)
        await until(lambda: 'indigo' in text(browser, '#keys'))


async def test_failed_logout_is_reported_and_can_be_repeated(browser: Chrome) -> None:
    async with dashboard(browser, 'a', token=TOKEN) as (_, proxy):
        await until(lambda: text(browser, '#login'))
        await log_in(browser)
        await until(lambda: text(browser, '#leader') == 'a')
        for fault in disconnect, bad_gateway, forbid, show_own_page:
            proxy.fault = fault
            await log_out(browser)
            await until(lambda: 'may still be logged in' in text(browser, '#logout-error'))
        proxy.fault = None
        await until(lambda: text(browser, '#connection') == '')
        assert 'may still be logged in' in text(browser, '#logout-error')
        await log_out(browser)
        await until(lambda: is_logged_out(browser))


async def test_logout_also_clears_the_other_tabs(browser: Chrome) -> None:
    async with dashboard(browser, 'a', token=TOKEN):
        await until(lambda: text(browser, '#login'))
        await log_in(browser)
        await until(lambda: text(browser, '#leader') == 'a')
        first, url = browser.current_window_handle, browser.current_url
        browser.switch_to.new_window('tab')
        await asyncio.to_thread(browser.get, url)
        await until(lambda: text(browser, '#leader') == 'a')
        await log_out(browser)
        await until(lambda: is_logged_out(browser))
        browser.close()
        browser.switch_to.window(first)
        await until(lambda: is_logged_out(browser))


async def log_in_and_out(browser: Chrome) -> list[bool]:
    """Try a wrong token first. Return for each cookie of the session whether it is `Secure`."""
    await until(lambda: text(browser, '#login'))
    browser.delete_all_cookies()
    await log_in(browser, 'wrong')
    await until(lambda: text(browser, '#login-error') == 'Incorrect client token.')
    await log_in(browser)
    await until(lambda: text(browser, '#leader') == 'a')
    cookies = browser.get_cookies()
    await log_out(browser)
    await until(lambda: is_logged_out(browser))
    return [cookie['secure'] for cookie in cookies]


@pytest.mark.usefixtures('any_certificate')
async def test_login_works_over_tls(browser: Chrome) -> None:
    async with dashboard(browser, 'a', token=TOKEN, tls=server_context()):
        assert await log_in_and_out(browser) == [True]
        assert browser.get_cookies() == []


@pytest.mark.skipif(nginx.NGINX is None, reason='nginx is not installed')
@pytest.mark.usefixtures('any_certificate')
@pytest.mark.parametrize('scheme', ['http', 'https'])
async def test_cookie_behind_nginx_is_secure_if_the_browser_uses_tls(
    browser: Chrome, scheme: str, tmp_path: Path
) -> None:
    """The node itself gets plain HTTP. Without `Secure`, the browser would leak the cookie."""
    location = f'proxy_pass http://node; {fragment("operations/security", "proxy_")}'
    certificate = write_server_certificate(tmp_path) if scheme == 'https' else None
    async with (
        NodeCluster('a') as cluster,
        served(cluster['a'], access=Guarded()) as node,
        nginx.proxy(tmp_path, [node.port], location, certificate=certificate) as url,
    ):
        await open_page(browser, url.with_scheme(scheme))
        assert await log_in_and_out(browser) == [scheme == 'https']
        assert browser.get_cookies() == []
        await asyncio.to_thread(browser.get, 'about:blank')
