"""`serve` names the options that a restart may have left out."""

import sys

import pytest

from consensual.testing.free_ports import free_url
from tests.support.http.served_cluster import consensual
from tests.support.processes.program import Program, killed_at_the_end

pytestmark = [pytest.mark.asyncio, pytest.mark.more]


async def test_restart_without_the_state_machine_names_that_option(tmp_path):
    url = free_url()
    words = 'serve', '--url', url, '--data-dir', tmp_path, '--solo'
    async with killed_at_the_end(node := Program([sys.executable, '-m', 'consensual', *words])):
        await node.start('--state-machine', 'consensual.collections:Queue')
        assert await consensual('status', '--wait', 1, '--node', url) == 0
        assert await consensual('call', 'put', '{"item": 1}', '--node', url) == 0
        await node.kill()
        await node.start()
        assert await node.ended() == 2
    assert '--state-machine (now consensual.machines:KeyValueStore)' in node.log[-1]
