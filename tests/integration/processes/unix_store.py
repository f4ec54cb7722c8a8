"""A plain `Node` with a key-value store, over the Unix example's transport, and with a port.

Arguments: the number of that port, the node's URL, and all URLs.
"""

import asyncio
import runpy
import sys

from consensual import http
from consensual.machines import KeyValueStore
from consensual.raft import Node
from tests.support.pages import ROOT


async def main(port: str, url: str, *peers: str) -> None:
    example = runpy.run_path(str(ROOT / 'examples' / 'unix_sockets' / 'unix_transport.py'))
    sender = example['UnixSender']()
    node = Node.from_url(url, sender=sender, state_machine=KeyValueStore(), peers=peers)
    await example['UnixReceiver'](node).start()
    async with http.Receiver(node, host='127.0.0.1', port=int(port), accepts_peers=False), node:
        await asyncio.Event().wait()


if __name__ == '__main__':
    asyncio.run(main(*sys.argv[1:]))
