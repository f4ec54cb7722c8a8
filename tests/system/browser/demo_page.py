"""Opens the page of the demo, and waits for its content."""

import asyncio
from collections.abc import Callable
from contextlib import suppress

from selenium.common import NoSuchElementException, StaleElementReferenceException
from selenium.webdriver import Chrome
from selenium.webdriver.common.by import By
from yarl import URL

from tests.support.browser import DESKTOP, set_screen


async def until(condition: Callable[[], object]) -> None:
    """Wait for a condition. It is false while the page has not drawn an element that it reads."""

    def holds() -> object:
        with suppress(NoSuchElementException):
            return condition()

    async with asyncio.timeout(60):
        while not await asyncio.to_thread(holds):  # noqa: ASYNC110 - the event is in the browser
            await asyncio.sleep(0.02)


def text(browser: Chrome, selector: str) -> str:
    """Return the visible text of an element, which the page may replace at any moment."""
    for _ in range(10):
        with suppress(StaleElementReferenceException):
            return browser.find_element(By.CSS_SELECTOR, selector).text
    raise AssertionError(f'the page replaces {selector} again and again')


async def open_page(browser: Chrome, url: URL) -> None:
    set_screen(browser, *DESKTOP)
    await asyncio.to_thread(browser.get, str(url))
