"""The labels and colours of the nodes on the dashboard."""

import asyncio
from pathlib import Path

import pytest
from selenium.webdriver import Chrome

from tests.support.browser import DESKTOP, FIND_LAYOUT_PROBLEMS, NEEDS_BROWSER, set_screen
from tests.support.browser import browser as browser  # noqa: PLC0414 - a fixture
from tests.system.browser.dashboard_page import check_layout, dashboard, evaluate
from tests.system.browser.demo_page import text, until

pytestmark = [pytest.mark.asyncio, *NEEDS_BROWSER]


@pytest.mark.parametrize(
    ('pattern', 'values', 'labels'),
    [
        ('127.0.0.1:{}', '8001 8002', ':8001 :8002'),
        ('127.0.0.{}:8000', '1 2', '.1 .2'),
        ('node-{}.internal:8000', '1 2', 'node-1 node-2'),
        ('consensual-{}.consensual.production.svc.cluster.local:8000', '10 11', '…10 …11'),
        ('productionnode{}', '1 2', '…1 …2'),
        ('raft-{}-production', '01 02', 'raft-01-p… raft-02-p…'),
        ('consensual.{}', 'east west', '…east …west'),
        ('{}', 'consensual-0 consensual-1 witness', '#1 #2 #3'),
    ],
)
async def test_each_node_has_its_own_label_in_the_ring_and_on_its_card(
    browser: Chrome, tmp_path: Path, pattern: str, values: str, labels: str
) -> None:
    async with dashboard(browser, *map(pattern.format, values.split())):
        await until(lambda: text(browser, '#members'))
        shown = await evaluate(browser, 'all(".node .name, .badge").map(it => it.textContent)')
        assert shown == labels.split() * 2
        await asyncio.to_thread(check_layout, browser, tmp_path)


async def test_colour_of_a_healthy_node_does_not_depend_on_its_term(browser: Chrome) -> None:
    colours = 'all(".disc, .badge").map(it => getComputedStyle(it)).map(it => it.fill + it.border)'
    async with dashboard(browser, 'a') as ((node,), _):
        set_screen(browser, *DESKTOP, reduced_motion='reduce')
        await until(lambda: 'term 1' in text(browser, '.node.leader'))
        before = await evaluate(browser, colours)
        await node.stop()
        await node.start()
        await until(lambda: 'term 2' in text(browser, '.node.leader'))
        assert await evaluate(browser, colours) == before


async def test_label_is_readable_from_the_moment_that_its_node_is_down(browser: Chrome) -> None:
    check_at_once = f"""new MutationObserver(() => {{
        if (all('.member.down').length) window.found ??= (() => {{ {FIND_LAYOUT_PROBLEMS} }})();
    }}).observe(document.body, {{ subtree: true, attributeFilter: ['class'] }})"""
    async with dashboard(browser, 'a', 'b', 'c') as (nodes, _):
        set_screen(browser, *DESKTOP)
        await until(lambda: text(browser, '[data-node="c"] h3 .role') == 'follower')
        await evaluate(browser, check_at_once)
        await nodes[2].stop()
        await until(lambda: text(browser, '.member.down'))
        assert await evaluate(browser, 'window.found') == []
