"""Three nodes that communicate over UDP. They could also be three processes."""

import asyncio

from udp_transport import UdpTransport

from consensual.machines import KeyValueStore
from consensual.raft import Node

URLS = [f'udp://127.0.0.1:{port}' for port in (17441, 17442, 17443)]


async def run(url: str, finished: asyncio.Barrier) -> None:
    transport = UdpTransport()  # each node needs its own
    node = Node.from_url(url, peers=URLS, sender=transport, state_machine=KeyValueStore())
    async with transport.receiver_for(node), node:
        await node.execute('put', {'key': url, 'value': 'hello'}, timeout=30)
        print((await node.query('get', {'key': url}))['value'])
        await finished.wait()


async def main() -> None:
    finished = asyncio.Barrier(len(URLS))
    await asyncio.gather(*(run(url, finished) for url in URLS))


asyncio.run(main())
