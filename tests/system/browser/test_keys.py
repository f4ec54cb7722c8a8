"""The dashboard's list of keys shows each key of the latest search once."""

import asyncio
from base64 import b64encode

import pytest
from aiohttp import web
from aiohttp.typedefs import Handler
from selenium.webdriver import Chrome

from consensual.raft import Node
from tests.support.browser import NEEDS_BROWSER
from tests.support.browser import browser as browser  # noqa: PLC0414 - a fixture
from tests.system.browser.dashboard_page import dashboard, disconnect, evaluate
from tests.system.browser.demo_page import text, until

pytestmark = [pytest.mark.asyncio, *NEEDS_BROWSER]
KEYS = [f'a{number:03}' for number in range(130)]
MORE = 'all("#more")[0].click()'

COUNT_RESPONSES = """{
  const { fetch } = window;
  window.unread = 0;
  window.fetch = async (path, options) => {
    if (!path.startsWith('page/keys')) return fetch(path, options);
    window.unread += 1;
    const response = await fetch(path, options);
    const body = await response.json();
    setTimeout(() => { window.unread -= 1; });
    return Object.assign(response, { json: async () => body });
  };
}"""
"""JavaScript: `window.unread` counts the requests for keys that the page has not handled yet."""


async def fill(browser: Chrome, node: Node) -> None:
    """Store `KEYS` and 'b', and begin to count the page's requests."""
    await asyncio.gather(*(node.execute('put', {'key': key, 'value': 1}) for key in [*KEYS, 'b']))
    await until(lambda: text(browser, '#keys-note'))
    await asyncio.to_thread(browser.execute_script, COUNT_RESPONSES)


async def search(browser: Chrome, prefix: str) -> None:
    await evaluate(
        browser, f'all("#prefix")[0].value = "{prefix}", all("#search button")[0].click()'
    )


async def listed(browser: Chrome, *, unread: int = 0) -> list[str]:
    """Return the keys in the list, once all but `unread` responses have been handled."""
    await until(lambda: browser.execute_script('return window.unread') == unread)
    return list(await evaluate(browser, 'all("#items td:first-child").map((it) => it.textContent)'))


async def test_show_more_continues_the_shown_search_once(browser: Chrome) -> None:
    """It is pressed twice at once, and later with another prefix in the field."""
    async with dashboard(browser, 'a') as ((node,), _):
        await fill(browser, node)
        await search(browser, 'a')
        assert await listed(browser) == KEYS[:50]
        await evaluate(browser, f'{MORE}, {MORE}')
        assert await listed(browser) == KEYS[:100]
        await evaluate(browser, f'all("#prefix")[0].value = "b", {MORE}')
        assert await listed(browser) == KEYS
        assert text(browser, '#more') == ''
        assert 'prefix "a"' in text(browser, '#keys-note')


async def test_late_response_does_not_replace_a_later_search(browser: Chrome) -> None:
    release = asyncio.Event()

    async def delay(request: web.Request, handler: Handler) -> web.StreamResponse:
        if request.query.get('prefix') == 'a':
            await release.wait()
        return await handler(request)

    async with dashboard(browser, 'a') as ((node,), proxy):
        await fill(browser, node)
        proxy.fault = delay
        await search(browser, 'a')
        await search(browser, 'b')
        assert await listed(browser, unread=1) == ['b']
        release.set()
        assert await listed(browser) == ['b']


async def test_failed_search_is_repeated_when_the_node_is_back(browser: Chrome) -> None:
    async with dashboard(browser, 'a') as ((node,), proxy):
        await until(lambda: text(browser, '#keys-note'))
        await node.execute('put', {'key': 'b', 'value': 1})
        proxy.fault = disconnect
        await search(browser, 'b')
        await until(lambda: 'Could not read the keys' in text(browser, '#keys-error'))
        proxy.fault = None
        await until(lambda: text(browser, '#keys-error') == '')
        assert text(browser, '#items td') == 'b'


async def test_note_says_when_a_binary_key_is_left_out(browser: Chrome) -> None:
    async with dashboard(browser, 'a') as ((node,), _):
        await fill(browser, node)
        await node.execute('base64_put', {'key': b64encode(b'b\xff').decode(), 'value': ''})
        await search(browser, 'b')
        assert await listed(browser) == ['b']
        assert 'not UTF-8' in text(browser, '#binary-keys')
        await search(browser, 'a12')
        assert await listed(browser) == KEYS[120:]
        assert text(browser, '#binary-keys') == ''
