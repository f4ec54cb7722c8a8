"""A process with plain processors freezes while it joins, over HTTP and with SQLite."""

import asyncio
import signal
import sys

import pytest

from consensual.http import Client
from tests.integration.processes.deposits import running_bank
from tests.support.processes.cluster import free_urls
from tests.support.processes.program import Program, killed_at_the_end


@pytest.mark.skipif(not hasattr(signal, 'SIGSTOP'), reason='needs SIGSTOP')
@pytest.mark.asyncio
async def test_retried_join_repeats_no_deposit(tmp_path):
    own, other = free_urls(2)
    module = 'tests.integration.processes.deposits'
    newcomer = Program([sys.executable, '-m', module, other, tmp_path / 'b.db'])
    async with (
        killed_at_the_end(newcomer, timeout=180),
        running_bank(own, tmp_path / 'a.db') as node,
    ):
        await newcomer.start()
        await node.operations.solo()
        for first in range(0, 3000, 100):
            calls = (node.execute('deposit', [first + n, 'x' * 3000]) for n in range(100))
            await asyncio.gather(*calls)
        assert await newcomer.has_printed('ready')
        assert 'attach it again' in await node.attach_nodes([other], timeout=10)
        assert await newcomer.has_printed('freezing')
        newcomer.signal(signal.SIGCONT)
        assert await newcomer.has_printed('has erased its log')
        assert await node.attach_nodes([other]) is None
        await node.operations.leave()  # so that only the newcomer can respond
        async with Client([other]) as client:
            assert await client.execute('list') == [*range(3000)]
