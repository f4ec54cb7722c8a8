"""Elections and the expiry of keys do not depend on wall clocks (docs/design.md §4, Time).

Wall clocks can jump, and can differ between nodes.
"""

import asyncio
from datetime import UTC, datetime, timedelta
from pathlib import Path
from time import monotonic

import pytest

from tests.support.processes.cluster import Process, free_urls, started_cluster, wait_until
from tests.support.processes.load import running_load

LIBRARY = next(Path('/usr/lib').glob('*/faketime/libfaketime.so.1'), None)
pytestmark = [
    pytest.mark.asyncio,
    pytest.mark.skipif(LIBRARY is None, reason='not installed: libfaketime'),
]

TIMEOUT = 60
"""Seconds that the test may take for each node."""

OPERATIONS = 40
"""How many operations of the clients must succeed between two jumps."""

TTL = 1.0
"""Seconds after which a key expires."""


class Clock:
    """The wall clock of one process, which libfaketime reads from a file.

    The monotonic clock is not changed.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self.jump('+0')

    @property
    def environment(self) -> dict[str, str]:
        return {
            'LD_PRELOAD': str(LIBRARY),
            'FAKETIME_TIMESTAMP_FILE': str(self.path),
            'FAKETIME_NO_CACHE': '1',
            'FAKETIME_DONT_FAKE_MONOTONIC': '1',
            'FAKETIME_FORCE_MONOTONIC_FIX': '0',  # with 1, threads wait until a wrong time
        }

    def jump(self, offset: str) -> None:
        new = self.path.with_suffix('.new')
        new.write_text(offset)
        new.replace(self.path)  # atomically: the process may read the file at any moment


@pytest.mark.more
@pytest.mark.parametrize('size', [3, pytest.param(5, marks=pytest.mark.long)])
async def test_jumps_of_wall_clocks_affect_neither_elections_nor_expiry(
    size: int, tmp_path: Path
) -> None:
    """The clocks jump by hours or days. The leader measures ttls with its monotonic clock."""
    clocks = [Clock(tmp_path / f'clock{number}') for number in range(size)]
    processes = [
        Process(url, tmp_path / f'{url.port}', environment=clock.environment)
        for url, clock in zip(free_urls(size), clocks, strict=True)
    ]
    async with asyncio.timeout(TIMEOUT * size), started_cluster(processes) as cluster:
        leader = await cluster.leader()
        before = await cluster.status(leader)
        client = cluster.client
        async with running_load(client) as load:
            await load.wait_for(OPERATIONS)
            await client.ask('POST', '/put', {'key': 'kept', 'value': 1, 'ttl': 3600.0})
            put_at = monotonic()
            await client.ask('POST', '/put', {'key': 'short', 'value': 1, 'ttl': TTL})
            for process, clock in zip(processes, clocks, strict=True):
                clock.jump('+5h' if process is leader else '-3d')
            await load.wait_for(OPERATIONS)
            for clock in clocks:
                clock.jump('-2h')
            await load.wait_for(OPERATIONS)

            async def has_expired() -> bool:
                return await client.ask('POST', '/get', {'key': 'short'}) is None

            await wait_until(has_expired)
            assert monotonic() - put_at >= TTL, 'the key expired too early'
            assert (await client.ask('POST', '/get', {'key': 'kept'}))['value'] == 1
        after = await cluster.status(leader)
        assert (after['role'], after['term']) == ('leader', before['term'])
        await wait_until(cluster.has_converged)
        for process in processes:
            assert await process.terminate() == 0
            logged_at = datetime.fromisoformat(process.log[-1][: len('2000-01-01 00:00:00')])
            age = datetime.now(tz=UTC) - logged_at.astimezone()
            assert age > timedelta(hours=1), 'the clock of the node did not jump'
