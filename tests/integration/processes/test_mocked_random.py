"""A user's test may mock `random` in any way, even while it first imports the library."""

from pathlib import Path

import pytest

from tests.support.run_python import run_python

PROGRAM = """
import asyncio, random
from unittest import mock

Real, real_seed = random.Random, random.Random.seed


async def main():
    from consensual import Cluster
    from consensual.collections import Counter

    options = {{'peers': ['memory://a'], 'data': None, 'heartbeat': 0.02, 'timeout': 60}}
    async with Cluster('memory://a', state=Counter(), **options) as voter:
        for amount in 1, 10:
            random.seed(0)
            async with Cluster('memory://b', state=Counter(), voter=False, **options) as replica:
                async with replica.lock('job'):
                    await replica.state.add(amount)
        print('total:', await voter.state.add(0))
        first_id = voter.node.status.cluster_id
    async with Cluster('memory://a', state=Counter(), **options) as successor:
        await successor.state.add(0)
        print('new id:', successor.node.status.cluster_id != first_id)


with {patch}:
    asyncio.run(asyncio.wait_for(main(), 120))
"""

PATCHES = [
    "mock.patch('random.SystemRandom')",
    "mock.patch('random.Random')",
    "mock.patch('random.Random', side_effect=lambda *_: Real(42))",
    "mock.patch('random.Random.seed', lambda self, *_: real_seed(self, 42))",
    "mock.patch('random.Random.getrandbits', return_value=4)",
    "mock.patch('random.SystemRandom.getrandbits', return_value=4)",
]


@pytest.mark.parametrize('patch', PATCHES)
def test_node_that_returns_without_its_data_gets_new_ids(patch: str) -> None:
    """With its predecessor's ids, a replica would get an old result, and lose its command."""
    done = run_python('-c', PROGRAM.format(patch=patch))
    assert done.stdout == 'total: 11\nnew id: True\n', done.stderr


BACKUPS = """
import asyncio, sys
from unittest import mock


async def main():
    from consensual import Cluster
    from consensual.collections import Counter
    from consensual.storage.backup import write_backup

    options = {{'peers': ['memory://a'], 'data': sys.argv[1], 'heartbeat': 0.02, 'timeout': 60}}
    async with Cluster('memory://a', state=Counter(), **options) as cluster:
        await cluster.state.add(1)
        backups = [await cluster.node.operations.back_up() for _ in range(2)]
    write_backup(sys.argv[2], backups[0])
    print('incarnations:', len({{backup.hard_state.incarnation for backup in backups}}))


with {patch}:
    asyncio.run(asyncio.wait_for(main(), 120))
"""


@pytest.mark.parametrize(
    'patch',
    [
        "mock.patch('random.SystemRandom')",
        "mock.patch('random.SystemRandom.randbytes', lambda self, size: bytes(size))",
        "mock.patch('os.urandom', bytes)",
    ],
)
def test_each_backup_of_stored_data_has_its_own_incarnation(patch: str, tmp_path: Path) -> None:
    done = run_python('-c', BACKUPS.format(patch=patch), tmp_path / 'data', tmp_path / 'backup.db')
    assert done.stdout == 'incarnations: 2\n', done.stderr
