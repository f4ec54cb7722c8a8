"""The messages of clients get a bounded share of each iteration of a node's event loop."""

import asyncio
from collections import Counter
from contextlib import asynccontextmanager
from itertools import pairwise
from unittest.mock import Mock

import pytest

from consensual._net.access import Access
from consensual._net.framing import CLOSE, FRAME_SIZE, HEAD, PART, PONG, REPLY
from consensual._net.route_limits import RouteLimits
from consensual.http.client.protocol import Execute, decode_answers, encode
from consensual.http.client.server import ClientServer
from consensual.raft import CommandHandler
from consensual.testing import Simulation
from tests.support.cluster import NodeCluster
from tests.support.objects.shelf import in_virtual_time
from tests.unit.http.fake_transports import FakeTransport


class Bench:
    """A server on which it takes `cost` seconds of its own clock to admit a command."""

    def __init__(self, cost):
        self.cost = cost
        self.admitted = []
        self.limits = RouteLimits()
        self.count = 0

    @asynccontextmanager
    async def connect(self, clients):
        async def carry(connection):
            ends.append(FakeTransport(connection))
            connection.connection_made(ends[-1])
            await connection.ended

        ends = []
        handler = CommandHandler(bool, validate=lambda text: self.admitted.append(int(text)))
        async with NodeCluster('a', processors={'note': handler}) as cluster:
            node = cluster['a']
            self.session = await node.client_sessions.open_session(5).future
            server = ClientServer(
                node, Access(), unread=self.limits, clock=lambda: self.cost * len(self.admitted)
            )
            tasks = [asyncio.create_task(server.accept(carry)) for _ in range(clients)]
            await asyncio.sleep(0)
            try:
                yield ends
            finally:
                for end in ends:
                    end.abort()
                await asyncio.gather(*tasks)

    def send(self, end, commands=1, size=1):
        numbers = range(self.count, self.count + commands)
        self.count += commands
        data = encode(
            [Execute(n, self.session, n, 0, 'note', str(n).ljust(size), 5) for n in numbers]
        )
        message = frame(REPLY, data)
        if len(data) > FRAME_SIZE:
            starts = range(0, len(message), FRAME_SIZE)
            message = b''.join(frame(PART, message[it : it + FRAME_SIZE]) for it in starts)
        end.protocol.data_received(message)


def frame(kind, data):
    return HEAD.pack(len(data), 0, kind) + data


def received(end, wanted):
    start = 0
    while start < len(end.sent):
        size, _, kind = HEAD.unpack_from(end.sent, start)
        start += HEAD.size + size
        if kind == wanted:
            yield bytes(end.sent[start - size : start])


@in_virtual_time
@pytest.mark.parametrize(('cost', 'most'), [(0, 512), (0.001, 64)])
async def test_burst_is_admitted_in_slices_and_in_order(cost, most):
    bench = Bench(cost)
    async with bench.connect(1) as [end]:
        for _ in range(20):
            bench.send(end, 64)
        counts = [0]
        for _ in range(30):
            counts.append(len(bench.admitted))
            await asyncio.sleep(0)
        assert max(after - before for before, after in pairwise(counts)) <= most
        assert bench.admitted == [*range(1280)]


@in_virtual_time
async def test_client_does_not_wait_for_the_whole_burst_of_another():
    bench = Bench(1)
    async with bench.connect(2) as [busy, other]:
        for end in [*[busy] * 5, other]:
            bench.send(end)
        await asyncio.sleep(0.1)
        assert bench.admitted == [0, 1, 5, 2, 3, 4]


@in_virtual_time
async def test_reading_pauses_while_much_waits_and_the_node_shows_that_it_lives():
    bench = Bench(1)
    async with bench.connect(1) as [end]:
        for _ in range(10):
            bench.send(end, size=20_000)
        assert not end.is_reading
        assert [*received(end, PONG)]
        await asyncio.sleep(0.1)
        assert (end.is_reading, len(bench.admitted)) == (True, 10)


@in_virtual_time
@pytest.mark.parametrize('is_lost', [False, True])
async def test_large_message_keeps_its_memory_and_its_place_while_it_waits(is_lost):
    bench = Bench(1)
    async with bench.connect(1) as [end]:
        for size in 1, 1, 100_000, 1:
            bench.send(end, size=size)
        assert bench.limits.budgets.client_messages.used > 100_000
        if is_lost:
            end.abort()
        await asyncio.sleep(0.1)
        assert bench.admitted == ([0] if is_lost else [0, 1, 2, 3])
        assert bench.limits.budgets.used == 0


@in_virtual_time
async def test_invalid_message_that_has_waited_ends_only_its_connection():
    bench = Bench(1)
    async with bench.connect(2) as [bad, good]:
        bench.send(bad)
        bad.protocol.data_received(frame(REPLY, b'nonsense'))
        bench.send(bad)
        bench.send(good)
        await asyncio.sleep(0.1)
        assert bench.admitted == [0, 2]
        assert [*received(bad, CLOSE)]


@in_virtual_time
async def test_unexpected_error_in_a_message_that_has_waited_ends_its_connection(monkeypatch):
    """Otherwise the client would wait for responses that never come."""
    bench, errors = Bench(1), []
    async with bench.connect(2) as [unlucky, other]:
        asyncio.get_running_loop().set_exception_handler(lambda _, it: errors.append(it))
        bench.send(other)
        bench.send(unlucky)
        with monkeypatch.context() as patch:
            decode = Mock(side_effect=MemoryError)
            patch.setattr('consensual.http.client.server.decode_requests', decode)
            await asyncio.sleep(0.1)
        bench.send(other)
        await asyncio.sleep(0.1)
        assert (unlucky.is_closing(), bench.admitted) == (True, [0, 2])
    assert [type(each['exception']) for each in errors] == [MemoryError]


@in_virtual_time
async def test_command_whose_timeout_has_passed_before_its_turn_is_refused(monkeypatch):
    bench = Bench(1)
    async with bench.connect(1) as [end]:
        bench.send(end)
        loop = asyncio.get_running_loop()
        long_ago = loop.time() - 6
        with monkeypatch.context() as patch:
            patch.setattr(loop, 'time', lambda: long_ago)
            bench.send(end)
        await asyncio.sleep(0.1)
        answers = [it for data in received(end, REPLY) for it in decode_answers(data).answers]
        assert {it.number: getattr(it, 'kind', 'done') for it in answers} == {
            0: 'done',
            1: 'Overloaded',
        }


@pytest.mark.more
def test_burst_of_a_client_that_needs_nine_tenths_of_its_timeout_completes():
    async def work(_):
        await asyncio.sleep(0.01)

    async def burst():
        calls = (client.execute('work') for _ in range(450))
        return Counter(map(repr, await asyncio.gather(*calls, return_exceptions=True)))

    with Simulation(lambda: {'work': work}, is_watched=False, is_traced=False) as simulation:
        simulation.start_cluster(3)
        client = simulation.client()
        assert client.call(burst()).result() == {'None': 450}
