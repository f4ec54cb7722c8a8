"""A channel of packets in memory, with seeded faults, for tests of `OneWayTransport`."""

import asyncio
from contextlib import AsyncExitStack
from random import Random
from zlib import crc32

from yarl import URL

from consensual.raft import MessageKind, OneWayTransport

A, B, C = (URL(f'test://{name}') for name in 'abc')


def pack(piece, header=b'- 0 1'):
    """Return a packet. This does not use the library, so that it checks the format."""
    body = b'raft1 %b %b' % (header, piece)
    return b'%b %08x' % (body, crc32(body))


class Echo:
    """A node that replies with the message, or with its item 'reply'. It ignores {'hang': …}."""

    def __init__(self, url):
        self.url = url
        self.arrived = []

    async def receive(self, *, kind, message):  # noqa: ARG002
        self.arrived.append(message)
        if 'hang' in message:
            await asyncio.Future()
        return message.get('reply', message)


class Wire(OneWayTransport):
    packet_size = 1400
    urls = A, B, C

    def __init__(self, network):
        self.network = network
        self.written = []

    async def open(self, url):
        self.network.transports[url] = self

    async def write(self, url, data):
        self.written.append(data)
        self.network.carry(url, data)

    async def call(self, url, **message):
        return await self.send(kind=MessageKind.PROPOSE, message=message, url=url)


class Network(AsyncExitStack):
    """Carries packets, and stops its transports at the end of an `async with` block.

    loss, duplication, damage, lateness: the probability of that fault for each packet.
    delay, jitter: the seconds that a packet takes, and the most that is added at random.
    deaf: the URLs that no packet reaches.
    """

    loss = duplication = damage = lateness = jitter = 0.0
    delay = 0.001

    def __init__(self, seed=0):
        super().__init__()
        self.random = Random(seed)
        self.transports = {}
        self.deaf = set()

    async def add(self, url, type_=Wire):
        """Return a running transport, whose attribute `node` is an `Echo`."""
        transport = type_(self)
        transport.node = Echo(url)
        return await self.enter_async_context(transport.receiver_for(transport.node))

    def carry(self, url, data):
        random = self.random.random
        if url not in self.transports or url in self.deaf or random() < self.loss:
            return
        for _ in range(1 + (random() < self.duplication)):
            copy = bytearray(data)
            if random() < self.damage:
                copy[int(random() * len(copy))] ^= 1
            delay = self.delay + random() * (3 if random() < self.lateness else self.jitter)
            asyncio.get_running_loop().call_later(delay, self.transports[url].deliver, copy)
