"""The program on each host with nodes: `member.py DATA HOST ALL_HOSTS…`.

It takes turns with the others in holding some locks, and writes a number in each turn.
"""

import asyncio
import logging
import os
import sys
from pathlib import Path
from time import monotonic

from yarl import URL

from consensual import Cluster
from consensual.http import Receiver, Sender
from consensual.machines import KeyValueStore
from consensual.raft import Node
from consensual.raft.errors import LockLost
from consensual.storage import SQLiteStorage
from tests.system.network.steady_load.ledger import Ledger
from tests.system.network.steady_load.writing import (
    OBJECT_PORT,
    STORE_PORT,
    TOKEN,
    Writer,
    keep_threads_busy,
    report,
)

LOCKS = 'printer', 'scanner', 'shared'
"""The last one is wanted by clients, too."""

TTL = 3.0
HOLD_TIME = 0.25


async def main(data: str, host: str, *hosts: str) -> None:
    stores = [f'http://{each}:{STORE_PORT}' for each in hosts]
    url = URL(f'http://{host}:{STORE_PORT}')
    node = Node.from_url(
        url,
        sender=Sender(url, token=TOKEN),
        state_machine=KeyValueStore(),
        storage=SQLiteStorage(Path(data, 'store.db')),
        peers=stores,
        snapshot_every=5000,  # so that its log has its full size after a few minutes
    )
    busy = asyncio.create_task(keep_threads_busy())
    async with (
        Receiver(node, peer_token=TOKEN, client_token=TOKEN),
        node,
        Cluster(
            f'http://{host}:{OBJECT_PORT}',
            peers=[f'http://{each}:{OBJECT_PORT}' for each in hosts],
            state=Ledger(),
            data=Path(data, 'objects'),
            token=TOKEN,
        ) as cluster,
    ):
        report('ready')
        await asyncio.gather(busy, *(take_turns(cluster, host, lock) for lock in LOCKS))


async def take_turns(cluster: Cluster[Ledger], host: str, lock: str) -> None:
    writer = Writer('Cluster', f'{host}-{os.getpid()}-{lock}')
    while True:
        asked = monotonic()
        try:
            async with cluster.lock(lock, ttl=TTL) as token:
                report('turn', lock, host, asked, monotonic())
                await writer.write(
                    lambda name, number: cluster.state.write_as_holder(name, number, lock, token)
                )
                await asyncio.sleep(HOLD_TIME)
        except LockLost as error:
            report('lost', lock, host, repr(error))


if __name__ == '__main__':
    logging.basicConfig(level=logging.INFO, format='%(asctime)s %(message)s')
    asyncio.run(main(*sys.argv[1:]))
