"""How `OneWayTransport` calls the methods of its subclass, and survives their failures."""

import asyncio
from contextlib import suppress

import pytest

from consensual.raft import ReceiverUnavailable
from consensual.raft.errors import InvalidAddress, InvalidParameters
from tests.support.marks import in_virtual_time
from tests.support.packets import A, B, C, Echo, Network, Wire, pack

pytestmark = in_virtual_time

REQUEST = pack(b'[1,"c","test://b",{}]')


class Connection(Wire):
    """Records its calls. `read` raises what is put into `failures`, and a write to C hangs."""

    refusals = 0

    def __init__(self, network):
        super().__init__(network)
        self.events = []
        self.failures = asyncio.Queue()

    async def open(self, url):
        self.events.append('open')
        await asyncio.sleep(0.1)
        if self.refusals:
            self.refusals -= 1
            raise ConnectionRefusedError
        await super().open(url)

    async def write(self, url, data):
        if url == C:
            try:
                await asyncio.Future()
            finally:
                self.events.append('interrupt')
        await super().write(url, data)

    async def read(self):
        raise await self.failures.get()

    async def close(self):
        await asyncio.sleep(0.1)
        self.events.append('close')


@pytest.mark.parametrize('error', [OSError('x://a:melon@127.0.0.1'), asyncio.CancelledError()])
async def test_failed_read_ends_the_writes_and_reconnects(error, caplog):
    async with Network() as network:
        a, _ = await network.add(A, Connection), await network.add(B)
        a.refusals = 1
        asyncio.get_running_loop().call_later(1, a.failures.put_nowait, error)
        for url in C, B:
            with pytest.raises(ReceiverUnavailable, match='reconnecting'):
                await a.call(url)
        await asyncio.sleep(5)
        assert a.events == ['open', 'interrupt', 'close', 'open', 'close', 'open']
        assert await a.call(B) == {}
    assert 'melon' not in caplog.text


async def test_transport_reconnects_soon_after_a_long_outage():
    async with Network() as network:
        a, _ = await network.add(A, Connection), await network.add(B)
        a.refusals = 10**6
        a.failures.put_nowait(OSError())
        await asyncio.sleep(70)
        a.refusals = 0
        await asyncio.sleep(10)
        assert await a.call(B) == {}


@pytest.mark.parametrize('is_cancelled', [False, True])
async def test_unfinished_close_and_open_do_not_prevent_reconnecting(is_cancelled):
    class Hangs(Connection):
        async def open(self, url):
            await super().open(url)
            if self.events.count('open') == 2:
                if is_cancelled:
                    raise asyncio.CancelledError
                await asyncio.Future()

        async def close(self):
            await asyncio.Future()

    before = asyncio.all_tasks()
    async with Network() as network:
        a, _ = await network.add(A, Hangs), await network.add(B)
        a.failures.put_nowait(OSError())
        await asyncio.sleep(100)
        assert await a.call(B) == {}
    assert a.events == ['open'] * 3
    assert asyncio.all_tasks() == before


@pytest.mark.parametrize(('result', 'text'), [(b'', 'empty data'), (None, 'bytes or str')])
async def test_read_that_never_waits_is_reported(result, text, caplog):
    class Spins(Wire):
        async def read(self):
            return result

    async with Network() as network:
        await network.add(A, Spins)
        await asyncio.sleep(1)
    assert text in caplog.text


async def test_flood_with_some_empty_packets_neither_blocks_the_loop_nor_reconnects():
    unread = [b'', REQUEST] * 200

    class Flooded(Connection):
        async def read(self):
            if unread:
                return unread.pop()
            self.arrived_during_flood = len(self.node.arrived)
            return await super().read()

    async with Network() as network:
        a = await network.add(A, Flooded)
        await asyncio.sleep(10)
        assert (a.events, len(a.node.arrived)) == (['open'], 200)
        assert a.arrived_during_flood > 0


async def test_packet_of_a_cancelled_send_leaves_the_queue():
    class Slow(Wire):
        async def write(self, url, data):
            await asyncio.sleep(2)
            await super().write(url, data)

    async with Network() as network:
        a, b = await network.add(A, Slow), await network.add(B)
        for number in range(3):
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(a.call(B, number=number), 0.1)
        await a.call(B, number=3)
        assert b.node.arrived == [{'number': 0}, {'number': 3}]


async def test_cancelled_send_does_not_interrupt_a_write_but_the_timeout_does():
    async with Network() as network:
        a = await network.add(A, Connection)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(a.call(C), 1)
        await asyncio.sleep(3)
        assert a.events == ['open']
        await asyncio.sleep(2)
        assert a.events == ['open', 'interrupt']


async def test_hanging_peer_has_one_write_and_a_bounded_queue_and_delays_no_other():
    async with Network() as network:
        a, _ = await network.add(A, Connection), await network.add(B)
        calls = [asyncio.create_task(a.call(C)) for _ in range(520)]
        assert await asyncio.wait_for(a.call(B), 0.01) == {}
        assert sum(call.done() for call in calls) == 8
    errors = await asyncio.gather(*calls, return_exceptions=True)
    assert {*map(type, errors)} == {ReceiverUnavailable}
    assert a.events == ['open', 'interrupt', 'close']


@pytest.mark.parametrize('error', [KeyError, asyncio.CancelledError])
async def test_failed_write_fails_only_its_call(error):
    class Picky(Wire):
        async def write(self, url, data):
            if b'wrong' in data:
                raise error
            await super().write(url, data)

    async with Network() as network:
        a, _ = await network.add(A, Picky), await network.add(B)
        with pytest.raises(ReceiverUnavailable, match=error.__name__):
            await a.call(B, wrong=True)
        assert await a.call(B) == {}


async def test_failed_start_closes_the_channel_and_can_be_repeated():
    a = Connection(Network()).receiver_for(Echo(A))
    a.refusals = 1
    with pytest.raises(ConnectionRefusedError):
        await a.start()
    assert (a.is_running, a.events) == (False, ['open', 'close'])
    async with a:
        assert a.is_running


async def test_stop_does_nothing_before_a_start_or_after_a_failed_one(caplog):
    a = Connection(Network()).receiver_for(Echo(A))
    await a.stop()
    a.refusals = 1
    with pytest.raises(ConnectionRefusedError):
        await a.start()
    await a.stop()
    await asyncio.sleep(60)
    assert (a.events, caplog.messages) == (['open', 'close'], [])


async def test_transport_is_not_running_until_its_channel_is_open():
    a = Connection(Network()).receiver_for(Echo(A))
    starting = asyncio.create_task(a.start())
    await asyncio.sleep(0.05)
    assert (a.is_running, a.events) == (False, ['open'])
    await starting
    await a.stop()


async def test_packets_are_dropped_before_the_start_and_after_the_stop():
    a = Connection(Network()).receiver_for(node := Echo(A))
    a.deliver(REQUEST)
    asyncio.get_running_loop().call_later(0.05, a.deliver, REQUEST)  # during `open`
    await a.start()
    await a.stop()
    a.deliver(REQUEST)
    await asyncio.sleep(1)
    assert node.arrived == []


async def test_receive_loop_in_open_is_reported(caplog):
    class Loops(Connection):
        async def open(self, _):
            await asyncio.Future()

    a = Loops(Network()).receiver_for(Echo(A))
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(a.start(), 10)
    assert 'still in open()' in caplog.text
    assert a.events == ['close']


async def test_stop_during_start_leaves_nothing_running():
    a = Connection(Network()).receiver_for(Echo(A))
    await asyncio.gather(a.start(), a.stop(), a.stop())
    assert (a.is_running, a.events) == (False, ['open', 'close'])


async def test_cancelled_stop_closes_the_channel_before_the_next_start():
    async with Network() as network:
        a = await network.add(A, Connection)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(a.stop(), 0.01)
        await a.start()
        assert a.events == ['open', 'close', 'open']


@pytest.mark.parametrize('steps', range(8))
async def test_stop_ends_all_tasks_although_a_cancellation_is_lost(steps):
    class Stubborn(Wire):
        async def read(self):
            with suppress(asyncio.CancelledError):
                await asyncio.Future()
            await asyncio.Future()

    before = asyncio.all_tasks()
    async with Network() as network:
        a = await network.add(A, Stubborn)
        call = asyncio.create_task(a.call(B, text='x' * 2000))
        for _ in range(steps):
            await asyncio.sleep(0)
    with pytest.raises(ReceiverUnavailable):
        await call
    assert asyncio.all_tasks() == before


async def test_stop_ends_unanswered_requests_and_a_read_that_returns_when_cancelled():
    class Swallows(Wire):
        async def read(self):
            with suppress(asyncio.CancelledError):
                await asyncio.Future()
            return b''

    before = asyncio.all_tasks()
    async with Network() as network:
        a = await network.add(A, Swallows)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(a.call(A, hang=True), 1)
    assert asyncio.all_tasks() == before


async def test_transport_can_be_given_to_a_new_node_only_after_it_has_stopped():
    async with Network() as network:
        a, successor = await network.add(A), Echo(A)
        assert a.receiver_for(a.node) is a
        with pytest.raises(RuntimeError, match='one for each node'):
            a.receiver_for(successor)
        await a.stop()
        await a.receiver_for(successor).start()
        await a.call(A)
        assert (a.node.arrived, successor.arrived) == ([], [{}])


async def test_wrong_use_is_explained():
    a = Wire(Network())
    with pytest.raises(RuntimeError, match='receiver_for'):
        await a.start()
    with pytest.raises(ReceiverUnavailable, match='receiver_for'):
        await a.call(B)
    with pytest.raises(InvalidAddress, match='400'):
        await a.receiver_for(Echo(A / ('x' * 400))).start()
    with pytest.raises(RuntimeError, match='one for each node'):
        a.receiver_for(Echo(B))
    for size in 999, 1400.0:
        a.packet_size = size
        with pytest.raises(InvalidParameters, match='packet_size'):
            await a.start()


async def test_methods_that_never_wait_may_be_plain_functions(caplog):
    class Plain(Wire):
        def open(self, url):
            self.network.transports[url] = self

        def write(self, url, data):
            self.network.carry(url, data)

        def close(self):
            pass

    async with Network() as network:
        a = await network.add(A, Plain)
        assert await a.call(A) == {}
    assert caplog.messages == []
