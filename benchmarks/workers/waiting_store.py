"""Worker: a node with the key-value store, and files. Arguments: DIRECTORY URL PEERS."""

import sys
from pathlib import Path
from time import process_time

from benchmarks.workers import operations
from consensual import Node
from consensual.http import Receiver, Sender
from consensual.machines import KeyValueStore
from consensual.storage import SQLiteStorage


class Member:
    def __init__(self, node: Node) -> None:
        self.node = node

    async def is_leader(self) -> bool:
        return self.node.status.role == 'leader'

    async def cpu_time(self) -> float:
        """Return the seconds of CPU time that this process has used, in all threads."""
        return process_time()


async def main(directory: str, url: str, *peers: str) -> None:
    folder = Path(directory, f'store{peers.index(url)}')
    node = Node.from_url(
        url,
        sender=Sender(url),
        state_machine=KeyValueStore(),
        storage=SQLiteStorage(folder),
        peers=peers,
    )
    async with node, Receiver(node):
        await operations.serve(Member(node))


if __name__ == '__main__':
    operations.run(main(*sys.argv[1:]))
