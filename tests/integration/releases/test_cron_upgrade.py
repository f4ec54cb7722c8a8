"""A `Cron` is added to a running application of the previous release."""

import asyncio
import sys
from pathlib import Path

import pytest

from consensual import Client
from tests.integration.releases import reports
from tests.support.history import previous_release
from tests.support.processes.cluster import free_urls, wait_until
from tests.support.processes.program import Program, killed_at_the_end
from tests.support.processes.releases import PRESENT, code_of

pytestmark = [
    pytest.mark.asyncio,
    pytest.mark.skipif(sys.platform == 'win32', reason='needs SIGTERM'),
]


async def test_cron_is_added_in_a_rolling_upgrade(tmp_path: Path) -> None:
    old = code_of(previous_release()) | {'WITHOUT_CRON': '1'}
    urls = free_urls(3)
    command = sys.executable, reports.__file__, tmp_path / 'data'
    first, second, third = nodes = [Program([*command, it, *urls], environment=old) for it in urls]
    async with killed_at_the_end(*nodes, timeout=600), Client(urls, timeout=120) as client:
        shop = client.object(reports.Shop)
        await asyncio.gather(*(node.start() for node in nodes))
        for node in nodes:
            assert await node.has_printed('serving')
        protocol = (await client.status()).protocol_version

        # The way back is open until the last process has the new version.
        steps = (first, PRESENT), (second, PRESENT), (first, old), (third, PRESENT)
        for count, (node, code) in enumerate(steps, 1):
            await node.terminate()
            node.environment = code
            await node.start()
            assert await node.has_printed('serving')
            if code is PRESENT:
                assert await node.has_printed('schedules are waiting')
            assert await shop.sales.add() == count
        await first.terminate()
        first.environment = PRESENT
        await first.start()
        assert await first.has_printed('serving')

        await wait_until(shop.cron.schedules)
        status = await shop.cron.runs.wait(await shop.cron.trigger('report'))
        assert (status.state, status.attempts) == ('done', 1)
        await wait_until(lambda: any(it.startswith('report ') for node in nodes for it in node.log))
        assert await shop.sales.add() == len(steps) + 1
        assert (await client.status()).protocol_version == protocol
        assert all(node.is_running for node in nodes)
