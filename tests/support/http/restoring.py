"""A node that starts from a backup."""

from pathlib import Path

from consensual.machines import KeyValueStore
from consensual.raft import Node, communication
from consensual.storage.backup import read_backup


async def restored(path: Path) -> KeyValueStore:
    """Return the state that a new cluster of one has after the restore."""
    store = KeyValueStore()
    node = Node.from_url('memory://new', sender=communication.Sender([], {}), state_machine=store)
    async with node:
        await node.operations.restore(read_backup(path))
    return store
