"""`serve` creates no empty cluster in place of one that exists."""

import asyncio

import pytest
import yarl

from consensual.cli import main
from consensual.cli.config import Config, Secrets
from consensual.cli.serve.joining import join_or_create_cluster
from consensual.cli.serve.main import refuse_unread_data
from consensual.machines import KeyValueStore
from tests.support.cluster import NodeCluster, names_of
from tests.support.marks import needs_virtual_time

URL, PEER = yarl.URL('http://127.0.0.1:1'), yarl.URL('http://127.0.0.1:2')


def fill(directory, names):
    for name in names.split():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).touch()


@pytest.mark.parametrize(
    ('name', 'advice'), [('kept.db', 'pass --restore'), ('member/snap/db', 'directory of etcd')]
)
def test_node_does_not_start_empty_beside_unread_data(name, advice, tmp_path, capsys):
    fill(tmp_path, name)
    # The wrong machine ends the command if the data does not.
    words = '--url', str(URL), '--data-dir', str(tmp_path), '--solo', '--state-machine', 'wrong'
    assert main(['serve', *words]) == 2
    assert advice in capsys.readouterr().err
    assert not (tmp_path / 'node.db').exists()


@pytest.mark.parametrize(
    ('names', 'settings'),
    [
        ('notes.txt', {}),
        ('node.db kept.db member/snap/db', {}),
        ('127.0.0.1-1.db kept.db', {}),
        ('127.0.0.1-2.db', {'peers': (URL, PEER)}),
        ('127.0.0.1-2.db', {'join': (PEER,)}),
        ('kept.db', {'restore': 'kept.db'}),
        ('kept.db', {'replica': True, 'peers': (PEER,)}),
    ],
)
def test_node_starts_beside_files_that_are_accounted_for(names, settings, tmp_path):
    fill(tmp_path, names)
    refuse_unread_data(Config(URL, tmp_path, **settings))


@pytest.mark.asyncio
@pytest.mark.looptime(end=900, idle_timeout=2, noop_cycles=0)
@needs_virtual_time
@pytest.mark.parametrize('restores', [False, True])
@pytest.mark.parametrize('members', ['a', 'ab', 'abc'])
async def test_wiped_founder_creates_a_cluster_only_if_no_member_is_left(
    members, restores, tmp_path
):
    async with NodeCluster(members) as cluster:
        await cluster['a'].execute('add', 1)
        old_id = cluster['a'].status.cluster_id
        backup = await cluster['a'].operations.back_up() if restores else None
        cluster.crash('a')
        node = cluster.make('a')
        await node.start()
        config = Config(URL, tmp_path, solo=not restores)
        joining = asyncio.create_task(join_or_create_cluster(node, config, Secrets(), None, backup))
        await asyncio.sleep(10)
        joining.cancel()
        await asyncio.wait([joining])
        # In a cluster of two, the other member has no majority with which to add it again.
        assert names_of(node.status.voters) == ('' if members == 'ab' else members)
        assert (node.status.cluster_id == old_id) == (members == 'abc')


@pytest.mark.asyncio
@pytest.mark.looptime(end=900, idle_timeout=2, noop_cycles=0)
async def test_put_during_the_wait_gets_the_first_revision(tmp_path):
    """It precedes the server's own commands, but its revision must not depend on that."""
    async with NodeCluster('') as cluster:
        node = cluster.make('a', state_machine=KeyValueStore())
        await node.start()
        config = Config(URL, tmp_path, solo=True)
        joining = asyncio.create_task(join_or_create_cluster(node, config, Secrets(), None, None))
        await asyncio.sleep(0.1)
        assert await node.execute('put', {'key': 'a', 'value': 1}) == {'version': 2}
        joining.cancel()
        await asyncio.wait([joining])
