"""The data in a storage belong to one node. Other nodes refuse them (design §4, Identity)."""

import pytest

from consensual.raft import HardState, Stored
from consensual.raft.errors import StorageMismatch
from consensual.storage import MemoryStorage
from tests.support.cluster import NodeCluster
from tests.support.marks import in_virtual_time
from tests.support.storages import FaultyStorage

pytestmark = in_virtual_time


async def test_node_does_not_start_with_the_data_of_another_node() -> None:
    """The data contain the vote of that node. The error names both nodes, and a command to use."""
    storage = FaultyStorage()
    async with NodeCluster('') as cluster:
        owner, other = (cluster.make(name, storage=storage) for name in 'ab')
        assert await owner.solo() is None
        assert await owner.execute('add', 1) == 1
        await owner.stop()
        before = storage.copy_after_crash().load()
        writes, closes = storage.writes, storage.closes
        for number in (1, 2):
            with pytest.raises(StorageMismatch) as raised:
                await other.start()
            assert storage.closes == closes + number, 'the storage was not closed'
        text = str(raised.value)
        assert text.startswith(
            f'{storage!r} holds the data of a, not of b: use a different storage'
        )
        assert text.endswith(': python -m consensual storage readdress PATH memory://b')
        assert await other.solo() == text
        assert other.status.role == 'detached'
        assert storage.writes == writes, 'the storage was changed'
        assert storage.copy_after_crash().load() == before
        await owner.start()
        await owner.ensure_linearizable()
        assert cluster.ledgers['a'].entries == [1]


async def test_storage_keeps_its_owner_after_a_detach() -> None:
    storage = MemoryStorage()
    async with NodeCluster('') as cluster:
        owner = cluster.make('a', storage=storage)
        assert await owner.solo() is None
        assert await owner.detach() is None
        await owner.stop()
        with pytest.raises(StorageMismatch, match='holds the data of a'):
            await cluster.make('b', storage=storage).start()


@pytest.mark.parametrize('is_reset', [False, True])
async def test_storage_without_data_accepts_another_node(is_reset: bool) -> None:
    """A node that was started with a wrong URL leaves only its id and its incarnation.

    The other node draws a new incarnation, so nothing that was promised to the first one counts.
    """
    storage = MemoryStorage()
    async with NodeCluster('') as cluster:
        first = cluster.make('a', storage=storage)
        await first.start()
        if is_reset:
            assert await first.solo() is None
            await first.operations.leave()
            await first.operations.reset()
        await first.stop()
        before = storage.copy_after_crash().load()
        assert before is not None
        assert before.hard_state.node_id == 'a'
        other = cluster.make('b', storage=storage)
        assert await other.solo() is None
        assert await other.execute('add', 1) == 1
        after = storage.copy_after_crash().load()
        assert after is not None
        assert after.hard_state.node_id == 'b'
        assert after.hard_state.incarnation != before.hard_state.incarnation


async def test_attached_node_stores_its_id() -> None:
    async with NodeCluster('ab') as cluster:
        stored = cluster.storages['b'].copy_after_crash().load()
        assert stored.hard_state.node_id == 'b'


async def test_data_without_an_owner_belong_to_the_first_node_that_uses_them() -> None:
    """A storage class that is not from this library may load data without a node id."""

    class Filled(MemoryStorage):
        def load(self) -> Stored:
            return super().load() or Stored(HardState(incarnation='an incarnation'))

    storage = Filled()
    async with NodeCluster('') as cluster:
        assert await cluster.make('a', storage=storage).solo() is None
        stored = storage.copy_after_crash().load()
        assert stored is not None
        assert (stored.hard_state.node_id, stored.hard_state.incarnation) == ('a', 'an incarnation')
