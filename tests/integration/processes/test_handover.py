"""The port forwarding in front of the leader ends. With `-s`, the test prints the outage."""

import sys
import time
from pathlib import Path

import pytest

from consensual import Client
from tests.support.processes import relay
from tests.support.processes.cluster import Process, free_urls, started_cluster, wait_until
from tests.support.processes.program import Program, killed_at_the_end


@pytest.mark.asyncio
async def test_client_is_served_after_the_forwarder_of_the_leader_ends(tmp_path: Path) -> None:
    hidden, *urls = free_urls(4)
    first = Process(urls[0], tmp_path / '0', flags=['--bind', f'127.0.0.1:{hidden.port}'])
    others = [Process(url, tmp_path / str(url.port)) for url in urls[1:]]
    forwarder = Program([sys.executable, '-P', relay.__file__, first.url, hidden.port])
    async with killed_at_the_end(forwarder, timeout=None):
        await forwarder.start()
        async with started_cluster([first, *others]) as cluster, Client(urls, timeout=60) as client:
            await client.execute('put', {'key': 'a', 'value': 1})
            await forwarder.kill()
            started = time.monotonic()
            await client.execute('put', {'key': 'a', 'value': 2})
            print(f'served again after {time.monotonic() - started:.2f} s')  # noqa: T201
            await forwarder.start()
            await wait_until(cluster.has_converged)
            assert (await cluster.status(first))['term'] > 1
