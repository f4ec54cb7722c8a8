"""`serve` says so if it is given a setting, a directory or a snapshot of etcd."""

import sys

import pytest

from consensual.testing.free_ports import free_url
from tests.support.http.served_cluster import consensual
from tests.support.processes.program import Program, killed_at_the_end
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.more]

ETCD_SNAPSHOT = bytes.fromhex('00000000000000000400000000000000edda0ced0200000000100000')
"""The start of a file from `etcdctl snapshot save`."""


async def log_of_serve(folder, *options):
    url = free_url()
    words = 'serve', '--url', url, '--data-dir', folder, *options
    async with killed_at_the_end(node := Program([sys.executable, '-m', 'consensual', *words])):
        await node.start()
        await until(lambda: any('has no data' in line for line in node.log))
    return ' '.join(node.log)


async def test_heartbeat_in_milliseconds_gets_a_warning(tmp_path):
    assert 'set it to 0.1' in await log_of_serve(tmp_path, '--heartbeat', '100')
    assert 'you meant' not in await log_of_serve(tmp_path, '--heartbeat', '5')


@pytest.mark.parametrize('line', ['state --backup', 'storage inspect'])
async def test_snapshot_of_etcd_is_not_called_damaged(line, tmp_path, capsys):
    (file := tmp_path / 'snapshot.db').write_bytes(ETCD_SNAPSHOT.ljust(8192, b'\0'))
    assert await consensual(*line.split(), file) != 0
    output = ''.join(capsys.readouterr())
    assert ('snapshot of etcd' in output, 'is damaged' in output) == (True, False)
