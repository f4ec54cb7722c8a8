"""Among many queues, the dashboard leads to the dead member and to the one failed job."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import pytest
from selenium.webdriver import ActionChains, Chrome
from selenium.webdriver.common.keys import Keys

from consensual import Client
from consensual.collections import Retry, Schedule
from tests.support.browser import DESKTOP, NEEDS_BROWSER, PHONE, set_screen
from tests.support.browser import browser as browser  # noqa: PLC0414 - a fixture
from tests.support.objects.job_steps import fail_next
from tests.support.processes.cluster import Process, free_urls, started_cluster
from tests.system.browser.dashboard_page import check_layout, evaluate, open_queue
from tests.system.browser.demo_page import open_page, text, until

pytestmark = [pytest.mark.asyncio, *NEEDS_BROWSER]

ERROR = '<img src=x> has no address'
NAMES = 'all(".queue button").map((it) => it.textContent)'


async def is_on_screen(browser: Chrome, selector: str) -> bool:
    box = await evaluate(browser, f'all("{selector}")[0].getBoundingClientRect()')
    return bool(0 <= box['top'] < box['bottom'] <= await evaluate(browser, 'innerHeight'))


async def click(browser: Chrome, selector: str) -> None:
    await asyncio.to_thread(lambda: browser.find_element('css selector', selector).click())


async def press(browser: Chrome, *keys: str) -> None:
    await asyncio.to_thread(ActionChains(browser).send_keys(*keys).perform)


async def tab_to(browser: Chrome, selector: str) -> None:
    for _ in range(12):
        await press(browser, Keys.TAB)
        if await evaluate(browser, f'document.activeElement === all("{selector}")[0]'):
            return
    raise AssertionError(f'the tab key does not reach {selector}')


@asynccontextmanager
async def bad_day(browser: Chrome, directory: Path, queues: int) -> AsyncIterator[str]:
    """Open the page of a store with these queues and 30 schedules. Yield its dead member."""
    urls, stop = free_urls(3), asyncio.Event()
    nodes = [Process(url, directory / str(url.port)) for url in urls]
    schedules = [Schedule(f'report-{number}', '0 0 29 2 *', repr) for number in range(30)]
    async with started_cluster(nodes) as cluster, Client(urls, timeout=60) as client:
        await asyncio.gather(*(client.queue(f'q{number:03}').put(1) for number in range(queues)))
        await fail_next(client.queue('q021'), ERROR)
        await client.queue('q022').pause()
        with suppress(OSError):
            async with client.queue('q023').take(retry=Retry(delay=3000), ttl=600):
                raise OSError('timed out')
        cron = asyncio.create_task(client.cron().run(*schedules, concurrency=1, stop=stop))
        leader = await cluster.leader()
        dead = next(node for node in nodes if node is not leader)
        await dead.kill()
        await open_page(browser, leader.url)
        await until(lambda: text(browser, '#schedule-count') == '30')
        yield dead.url.authority
        await asyncio.to_thread(browser.get, 'about:blank')
        stop.set()
        await cron


@pytest.mark.parametrize('queues', [30, pytest.param(1000, marks=pytest.mark.long)])
async def test_dead_member_comes_first_and_the_error_is_two_clicks_away(
    browser: Chrome, tmp_path: Path, queues: int
) -> None:
    link = "nav [href='#queues']"
    async with bad_day(browser, tmp_path, queues) as dead:
        url = browser.current_url
        if queues == 1000:  # that takes a minute
            for _ in range(2):
                with suppress(TimeoutError):
                    await until(lambda: '997 queues have no worker' in text(browser, '#problems'))
            assert text(browser, '#problems').count('no worker') == 1
        for size, has_mouse in (DESKTOP, True), (PHONE, True), (DESKTOP, False):
            await asyncio.to_thread(set_screen, browser, *size)
            await asyncio.to_thread(browser.get, url)
            await until(lambda: text(browser, '#problems li') == f'{dead} is not responding.')
            assert await is_on_screen(browser, '#problems')
            browser.save_screenshot(tmp_path / f'top-{size[0]}.png')
            for selector in link, '.queue button':
                if has_mouse:
                    await click(browser, selector)
                else:
                    await tab_to(browser, selector)
                    await press(browser, Keys.ENTER)
            await until(lambda: text(browser, '.details [data-column=error]').endswith(ERROR))
            assert await is_on_screen(browser, '.details [data-column=error]')
            assert await evaluate(browser, 'document.activeElement.textContent') == 'q021'
            browser.save_screenshot(tmp_path / f'error-{size[0]}.png')
        assert await evaluate(browser, 'all("main img")') == []
        assert (await evaluate(browser, NAMES))[:2] == ['q021', 'q022']
        assert await evaluate(browser, 'all("#schedules tbody tr").length') == 30

        await asyncio.to_thread(browser.find_element('id', 'queue-filter').send_keys, 'Q023')
        assert await evaluate(browser, NAMES) == ['q023']
        await open_queue(browser, 'q023')
        assert text(browser, '.details caption') == 'Retrying and delayed jobs'
        assert text(browser, '.details [data-column=error]') == 'OSError: timed out'
        await asyncio.to_thread(check_layout, browser, tmp_path)
