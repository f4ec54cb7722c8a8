"""The dashboard on a port beside each transport of the examples, in a real browser."""

import asyncio
import shlex
from pathlib import Path

import pytest
from selenium.webdriver import Chrome
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys
from yarl import URL

from tests.support.browser import DESKTOP, FIND_LAYOUT_PROBLEMS, NEEDS_BROWSER, set_screen
from tests.support.browser import browser as browser  # noqa: PLC0414 - a fixture
from tests.support.http.served_cluster import consensual
from tests.support.processes.transport_cluster import (
    TOKEN,
    TRANSPORTS,
    Member,
    leader_first,
    running_members,
)
from tests.system.browser.demo_page import text, until

pytestmark = [pytest.mark.asyncio, *NEEDS_BROWSER]


def card_of(member: Member) -> str:
    return f'[data-node="{URL(member.url).authority}"]'


def commands_of(browser: Chrome, member: Member) -> list[list[str]]:
    """Return the commands that the page offers for a member, each without the program's name."""
    found = browser.find_elements(By.CSS_SELECTOR, f'{card_of(member)} details code')
    return [shlex.split(each.get_attribute('textContent') or '')[1:] for each in found]


@pytest.mark.parametrize('transport', TRANSPORTS)
async def test_page_shows_all_members_and_its_commands_work(
    transport: str, browser: Chrome, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv('CONSENSUAL_TOKEN', TOKEN)
    async with running_members(transport, tmp_path, has_ports=True) as members:
        old, own, other = await leader_first(members)
        set_screen(browser, *DESKTOP)
        await asyncio.to_thread(browser.get, str(own.port))
        await until(lambda: browser.find_element(By.ID, 'login').is_displayed())
        browser.switch_to.active_element.send_keys(TOKEN, Keys.ENTER)
        await until(lambda: text(browser, '#leader') == URL(old.url).authority)
        await until(lambda: text(browser, f'{card_of(other)} h3 .role') == 'follower')

        transfer, snapshot, _ = commands_of(browser, own)
        assert [await consensual(*transfer), await consensual(*snapshot)] == [0, 0]
        await until(lambda: text(browser, '#leader') == URL(own.url).authority)
        offered = [(words[0], words[-1]) for words in commands_of(browser, old)]
        assert offered == [('transfer', str(own.port)), ('detach', str(own.port))]

        await old.kill()
        await until(lambda: f'{old.url} failed' in text(browser, f'{card_of(old)} .error'))
        assert browser.execute_script(FIND_LAYOUT_PROBLEMS) == []
        browser.save_screenshot(tmp_path / 'dashboard.png')
        assert {*await own.call('requested_paths'), *await other.call('requested_paths')} <= {
            '/raft'
        }
        await asyncio.to_thread(browser.get, 'about:blank')
