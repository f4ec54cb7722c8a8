"""Worker: a durable node with HTTP, and load from its own process. Arguments: URL FILE."""

import asyncio
import sys
import time

import load
import worker_loop
from yarl import URL

from consensual.http import Receiver, Sender
from consensual.machines import KeyValueStore
from consensual.raft import ConsensualError, Node
from consensual.storage import SQLiteStorage

TIMEOUT = 30.0


class Member:
    def __init__(self, node: Node, receiver: Receiver) -> None:
        self.node = node
        self.receiver = receiver

    async def serve_grpc(self, port: int) -> None:
        await self.receiver.listen_for_etcd('127.0.0.1', port)

    async def create_cluster(self, urls: list[str]) -> list[str | None]:
        others = [URL(url) for url in urls]
        return [await self.node.solo(), await self.node.attach_nodes(others)]

    async def is_leader(self) -> bool:
        return self.node.status.role == 'leader'

    async def write(self, callers: int, seconds: float) -> dict:
        async def put(index: int) -> None:
            await self.node.execute('put', load.pair(index), timeout=TIMEOUT)

        return await load.run_for(callers, seconds, put)

    async def read(self, callers: int, seconds: float) -> dict:
        async def get(index: int) -> None:
            await self.node.query('get', {'key': load.key(index)}, timeout=TIMEOUT)

        return await load.run_for(callers, seconds, get)

    async def probe(self) -> float:
        """Retry a write; return the time at which it is acknowledged.

        All processes on a host share the monotonic clock.
        """
        while True:
            try:
                await self.node.execute('put', load.pair(0), timeout=TIMEOUT)
            except ConsensualError:
                await asyncio.sleep(0.005)
            else:
                return time.monotonic()


async def main(url: URL, path: str) -> None:
    node = Node.from_url(
        url, sender=Sender(url), storage=SQLiteStorage(path), state_machine=KeyValueStore()
    )
    async with Receiver(node, grpc=True) as receiver, node:
        await worker_loop.serve(Member(node, receiver))


if __name__ == '__main__':
    asyncio.run(main(URL(sys.argv[1]), sys.argv[2]))
