"""Entries, snapshots and forwarded commands arrive over a slow link, on each kind of transport.

`tests/integration/http/test_slow_link.py` does the same over HTTP.
"""

import asyncio
import json
from collections import defaultdict
from contextlib import AsyncExitStack
from random import Random

import pytest

from consensual.raft import Node, OneWayTransport, Sender
from tests.support.ledger import Ledger
from tests.support.marks import in_virtual_time, needs_virtual_time

pytestmark = [*in_virtual_time, needs_virtual_time]

SPEED, PACKET_SIZE = 25_000, 1400
"""In bytes per second, and in bytes."""

SIZE = 200_000
"""Too much for the usual deadline of any call: the link needs 8 s."""


class Network(AsyncExitStack):
    """Nodes whose links lose nothing. Concurrent messages share a link, a packet at a time."""

    def __init__(self, transport):
        super().__init__()
        self.transport = transport
        self.nodes, self.ledgers = {}, {}
        self.links = defaultdict(asyncio.Lock)
        self.speed = self.slow_url = None  # without that URL, all links have the speed
        self.is_lost = lambda _url, _size: False
        self.large_calls = self.most_large_calls = 0

    async def add(self, name, **options):
        sender, ledger = self.transport(self), Ledger()
        node = Node.from_url(
            f'test://{name}', sender=sender, state_machine=ledger, random=Random(name), **options
        )
        self.nodes[node.url], self.ledgers[name] = node, ledger
        if isinstance(sender, OneWayTransport):
            await self.enter_async_context(sender.receiver_for(node))
        return await self.enter_async_context(node)

    async def form(self, names, **options):
        first, *others = nodes = [await self.add(name, **options) for name in names]
        await first.operations.solo()
        await first.operations.attach_nodes([node.url for node in others])
        for node in nodes:
            await node.execute('add', 'opens the session')
        return nodes

    async def carry(self, sender, url, size):
        if self.is_lost(url, size):
            await asyncio.Future()
        is_slow = self.speed is not None and self.slow_url in (None, url)
        for start in range(0, size if is_slow else 0, PACKET_SIZE):
            async with self.links[sender, url]:
                await asyncio.sleep(min(PACKET_SIZE, size - start) / self.speed)


class Calls(Sender):
    """Has a connection for each call, so a cancellation discards the unsent bytes."""

    urls = ()

    def __init__(self, network):
        self.network = network

    async def send(self, *, kind, message, url):
        network, size = self.network, len(json.dumps(message))
        network.large_calls += size > 10_000
        network.most_large_calls = max(network.most_large_calls, network.large_calls)
        try:
            await network.carry(self, url, size)
        finally:
            network.large_calls -= size > 10_000
        return await network.nodes[url].receive(kind=kind, message=message)


class Packets(OneWayTransport):
    packet_size = PACKET_SIZE

    def __init__(self, network):
        self.network = network

    async def write(self, url, data):
        await self.network.carry(self, url, len(data))
        self.network.nodes[url].sender.deliver(data)


on_each_transport = pytest.mark.parametrize(
    'transport', [Calls, pytest.param(Packets, marks=pytest.mark.more)]
)


def describe_problems(node):
    return [(problem.kind, problem.text) for problem in node.problems()]


@on_each_transport
@pytest.mark.parametrize('caller', [0, 1], ids=['leader', 'follower'])
async def test_large_command_arrives_and_writes_continue(transport, caller):
    async with Network(transport) as network:
        nodes = await network.form('ab')
        network.speed = SPEED
        assert await nodes[caller].execute('add', 'x' * SIZE, timeout=150) == 3
        assert await nodes[1].execute('add', 'small', timeout=10) == 4
        assert nodes[0].problems() == nodes[1].problems() == []


@on_each_transport
async def test_snapshot_arrives(transport):
    async with Network(transport) as network:
        leader, _ = await network.form('ab', snapshot_every=2)
        for text in 'x' * SIZE, *'0123456789':
            await leader.execute('add', text)
        await leader.operations.take_snapshot()
        network.speed = SPEED
        await leader.operations.attach_nodes([(await network.add('c')).url], timeout=150)
        assert len(network.ledgers['c'].restored) == 1
        assert network.most_large_calls <= 8  # seven chunks, and one copy at a time


async def test_entries_arrive_although_the_slow_link_keeps_pausing():
    async with Network(Calls) as network:
        leader, _, follower = await network.form('abc')
        await network.enter_async_context(asyncio.timeout(90))
        network.speed, network.slow_url = SPEED, follower.url
        await leader.execute('add', 'x' * SIZE)
        while len(network.ledgers['c'].entries) < 4:
            await asyncio.sleep(3)
            async with network.links[leader.sender, follower.url]:
                await asyncio.sleep(0.7)  # longer than an election timeout


async def test_former_leader_cancels_its_extended_calls():
    async with Network(Calls) as network:
        leader, successor, follower = await network.form('abc')
        network.is_lost = lambda url, size: url == follower.url and size > 10_000
        await leader.execute('add', 'x' * SIZE)
        await asyncio.sleep(15)
        assert network.large_calls > 0
        await leader.operations.transfer_leadership(successor.url)
        await follower.stop()
        network.is_lost = lambda url, _size: url == follower.url
        await asyncio.sleep(6)  # the usual deadline of what the successor has sent
        assert network.large_calls == 0


async def test_leader_reports_a_voter_that_replies_but_takes_no_data():
    async with Network(Calls) as network:
        leader, _, follower = await network.form('abc')
        network.is_lost = lambda url, size: url == follower.url and size > 10_000
        await leader.execute('add', 'x' * 20_000)
        await asyncio.sleep(9)
        assert describe_problems(leader) == []
        await asyncio.sleep(2)
        text = 'c replies to the leader, but has taken no data for 10 s.'
        assert describe_problems(leader) == [('behind', text)]
        network.is_lost = lambda _url, _size: False
        await follower.ensure_linearizable(timeout=10)
        await asyncio.sleep(0.2)
        assert describe_problems(leader) == []


async def test_outage_of_a_voter_does_not_count_as_a_stall():
    async with Network(Calls) as network:
        leader, _, follower = await network.form('abc')
        network.is_lost = lambda url, _size: url == follower.url
        await leader.execute('add', 'x' * 20_000)
        await asyncio.sleep(12)
        network.is_lost = lambda url, size: url == follower.url and size > 10_000
        await asyncio.sleep(1)
        assert describe_problems(leader) == []


async def test_voter_that_is_silent_is_not_also_behind():
    async with Network(Calls) as network:
        leader, _, follower = await network.form('abc')
        network.is_lost = lambda url, size: url == follower.url and size > 10_000
        await leader.execute('add', 'x' * 20_000)
        await asyncio.sleep(12)
        network.is_lost = lambda url, _size: url == follower.url
        await asyncio.sleep(3)
        assert [kind for kind, _ in describe_problems(leader)] == ['silent', 'majority']


@pytest.mark.more
async def test_voter_that_keeps_taking_data_is_not_behind():
    async with Network(Calls) as network:
        leader, _ = await network.form('ab')
        network.speed = SPEED
        calls = asyncio.gather(*(leader.execute('add', 'x' * 5000, timeout=99) for _ in range(99)))
        while not calls.done():
            assert describe_problems(leader) == []
            await asyncio.wait([calls], timeout=0.5)
        assert len(await calls) == 99
        await asyncio.sleep(12)
        assert describe_problems(leader) == []
