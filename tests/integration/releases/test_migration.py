"""`migrate_backup` converts the backups of earlier releases, or says how to get there."""

import asyncio
import os
import subprocess
import sys

import pytest

from consensual.collections import Queue
from tests.integration.releases.archives import unpack
from tests.integration.releases.shop import Shop
from tests.integration.releases.states import open_shop
from tests.support.objects.migrating import back_up, migrate, restored, start
from tests.support.processes.releases import code_of

pytestmark = pytest.mark.asyncio

WRITE_QUEUE = """
import asyncio, pathlib
from consensual import Cluster
from consensual.collections import Queue
from consensual.storage.backup import write_backup

async def main():
    url = 'memory://a'
    queue = Queue[str]()
    async with Cluster(url, peers=[url], state=queue, data=None, timeout=60) as cluster:
        await queue.put('1', keep=3600)
        async with queue.take():
            pass
        await queue.put('2', key='key')
        await queue.put('3', delay=3600)
        write_backup(pathlib.Path('old.db'), await cluster.node.operations.back_up())

asyncio.run(main())
"""


@pytest.mark.long
async def test_queue_of_release_4_is_converted(tmp_path):
    def convert(state, _):
        for job in state['jobs'].values():
            job['item'] = int(job['item'])

    code = code_of('0.7')
    command = [sys.executable, '-c', WRITE_QUEUE]
    await asyncio.to_thread(
        subprocess.run, command, cwd=tmp_path, env=os.environ | code, check=True, timeout=120
    )
    migrate(tmp_path, Queue[int](), convert)
    async with restored(tmp_path, Queue[int](), heartbeat=0.02) as cluster:
        queue = cluster.state
        assert [(await queue.status(it)).state for it in (1, 2, 3)] == ['done', 'ready', 'delayed']
        async with queue.take() as item:
            assert item == 2


@pytest.mark.parametrize('number', [1, 2, 3])
async def test_steps_in_the_error_make_an_older_backup_convertible(number, tmp_path):
    unpack(number, tmp_path)
    async with open_shop(tmp_path / 'shop') as old:  # its protocol version stays active
        await back_up(old, tmp_path)
    with pytest.raises(ValueError, match=f'version {number}.*consensual upgrade'):
        migrate(tmp_path, Shop())
    older = (tmp_path / 'old.db').rename(tmp_path / 'older.db')
    async with start(Shop(), restore=older, heartbeat=0.02) as cluster:
        await cluster.node.operations.upgrade()
        await back_up(cluster, tmp_path)
    assert migrate(tmp_path, Shop()) == old.state != Shop()


async def test_backup_of_a_key_value_store_is_refused(tmp_path):
    unpack(4, tmp_path)
    (tmp_path / 'backup.db').rename(tmp_path / 'old.db')
    with pytest.raises(ValueError, match='not the backup of a replicated object'):
        migrate(tmp_path, Shop())
