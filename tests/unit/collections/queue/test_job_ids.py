"""The id of a job never comes again, so it can serve as an idempotency key."""

import pytest

from consensual import Cluster
from consensual.collections import Queue
from consensual.raft import RELEASE
from consensual.storage.backup import write_backup
from tests.support.objects.clusters import PEERS, one_node, use_protocol

pytestmark = pytest.mark.asyncio


@pytest.mark.more
async def test_ids_after_a_restore_are_greater_than_the_lost_ones(tmp_path):
    backup = tmp_path / 'backup.db'
    async with one_node(Queue[str]()) as old:
        assert await old.state.put('kept') == 1
        write_backup(backup, await old.node.operations.back_up())
        lost = await old.state.put('lost')
    new = Cluster(PEERS[0], peers=PEERS[:1], state=Queue[str](), data=None, restore=backup)
    async with new:
        first = await new.state.put('new')
        assert first > lost
        assert await new.state.put('next') == first + 1


@pytest.mark.parametrize(('protocol', 'expected'), [(3, 2), (4, 10**11 + 1), (RELEASE, 10**11 + 1)])
async def test_ids_jump_after_solo_from_protocol_4_on(monkeypatch, protocol, expected):
    use_protocol(monkeypatch, protocol)
    async with one_node(Queue[str]()) as cluster:
        await cluster.state.put('before')
        await cluster.node.operations.solo()
        assert await cluster.state.put('after') == expected
