"""A transport over ZeroMQ. It needs the package pyzmq."""

import zmq.asyncio

from consensual.raft import OneWayTransport


class ZeroMqTransport(OneWayTransport):
    async def open(self, url):
        self.context, self.peers = zmq.asyncio.Context(), {}
        self.inbox = self.context.socket(zmq.PULL)
        self.inbox.bind(f'tcp://{url.authority}')

    async def write(self, url, data):
        if url not in self.peers:
            peer = self.peers[url] = self.context.socket(zmq.PUSH)
            peer.heartbeat_ivl = 1000
            peer.immediate = True  # keep no backlog for an absent peer
            peer.connect(f'tcp://{url.authority}')
        await self.peers[url].send(data)

    async def read(self):
        return await self.inbox.recv()

    async def close(self):
        self.context.destroy(linger=0)
