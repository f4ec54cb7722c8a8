"""`OneWayTransport` makes calls out of packets, whatever else arrives."""

import asyncio
import json
import logging
import tracemalloc

import pytest
from yarl import URL

from consensual.raft import Node, ReceiverUnavailable
from consensual.raft.errors import InvalidMessage
from tests.support.marks import in_virtual_time, seeds
from tests.support.packets import A, B, Network, Wire, pack

pytestmark = in_virtual_time


@pytest.mark.parametrize('seed', seeds(quick=1, more=5, total=100))
async def test_megabyte_arrives_within_a_second_at_five_per_cent_loss(seed):
    async with Network(seed) as network:
        a, b = await network.add(A), await network.add(B)
        network.loss = 0.05
        message = {'text': 'x' * 10**6, 'hang': True}
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(a.call(B, **message), 1)
        assert b.node.arrived == [message]
        assert sum(map(len, a.written)) < 1.2e6


async def test_each_call_gets_its_own_reply_although_random_is_mocked(monkeypatch):
    monkeypatch.setattr('random.SystemRandom.randbytes', lambda _, size: bytes(size))
    async with Network() as network:
        a, _ = await network.add(A), await network.add(B)
        calls = asyncio.gather(a.call(B, number=1), a.call(B, number=2))
        assert await asyncio.wait_for(calls, 1) == [{'number': 1}, {'number': 2}]


async def test_slow_link_gets_no_copies_of_pieces():
    async with Network() as network:
        a, _ = await network.add(A), await network.add(B)
        network.delay = 1
        await a.call(B, text='#' * 200_000, reply={})
        assert b''.join(a.written).count(b'#') == 200_000


async def test_packets_survive_a_channel_of_text_lines():
    class Lines(Wire):
        def deliver(self, data):
            super().deliver(data.decode('ascii').strip() + '\r\n')

    async with Network() as network:
        a, _ = await network.add(A, Lines), await network.add(B, Lines)
        text = ' ' * 5000 + '\n\x7f\0日\ud800'
        assert await a.call(B, text=text) == {'text': text}
        assert all(len(it) + 2 < 1400 and it.decode().isprintable() for it in a.written)


async def test_failed_write_of_a_piece_does_not_fail_the_message():
    class OftenFull(Wire):
        async def write(self, url, data):
            if self.network.random.random() < 0.2:
                raise asyncio.QueueFull
            await super().write(url, data)

    async with Network() as network:
        a, _ = await network.add(A, OftenFull), await network.add(B)
        assert await a.call(B, text='x' * 100_000, reply={}) == {}


async def test_message_arrives_although_small_packets_overtake_its_pieces():
    class Overtaken(Wire):
        async def write(self, url, data):
            delay = 0.2 if len(data) > 1000 else 0
            asyncio.get_running_loop().call_later(delay, self.network.carry, url, data)

    async with Network() as network:
        a, _ = await network.add(A, Overtaken), await network.add(B)
        assert await a.call(B, text='x' * 5000, reply={}) == {}


async def test_large_message_continues_soon_after_a_long_outage():
    async with Network() as network:
        a, _ = await network.add(A), await network.add(B)
        network.deaf.add(B)
        asyncio.get_running_loop().call_later(70, network.deaf.clear)
        assert await asyncio.wait_for(a.call(B, text='x' * 5000, reply={}), 80) == {}


async def test_silent_size_limit_is_named_and_the_advice_works(caplog):
    class Narrow(Wire):
        async def write(self, url, data):
            if len(data) < 1000:
                await super().write(url, data)

    async with Network() as network:
        a, _ = await network.add(A, Narrow), await network.add(B)
        with pytest.raises(ReceiverUnavailable, match='packet_size'):
            await a.call(B, text='x' * 5000)
        assert 'packet_size' in caplog.text
        await a.stop()
        a.packet_size = 1000
        await a.start()
        assert await a.call(B, text='x' * 5000, reply={}) == {}


@pytest.mark.more
async def test_message_above_the_limit_is_refused():
    async with Network() as network:
        a = await network.add(A)
        with pytest.raises(ReceiverUnavailable, match='too large'):
            await a.call(B, text='x' * (24 << 20))
        assert a.written == []


async def test_reply_from_before_a_restart_is_ignored():
    async with Network() as network:
        a, _ = await network.add(A), await network.add(B)
        network.delay = 1
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(a.call(B, run=1), 0.5)
        await a.stop()
        await a.start()
        assert await a.call(B, run=2) == {'run': 2}


@pytest.mark.parametrize(
    'url',
    [
        'ws://127.0.0.1:80',
        'test://a/',
        'test://a/é x',
        pytest.param('test://a/'.ljust(400, 'x'), id='longest'),
    ],
)
async def test_reply_is_written_to_the_url_of_the_caller(url):
    async with Network() as network:
        a, _ = await network.add(URL(url)), await network.add(B)
        assert await a.call(B) == {}


INVALID = {
    'empty': b'',
    'foreign': b'secret\n\x1b[2J',
    'damaged': pack(b'[1,"c","test://b",{"secret":1}]').replace(b':1', b':2'),
    'endless': pack(b'secret', b'n 0 ffffffff'),
    'beyond the end': pack(b'secret', b'n 2 2'),
    'deep': pack(b'[' * 50_000),
    'no list': pack(b'"secret"'),
    'unhashable id': pack(b'["reply",[],"test://b",{}]'),
    'long id': pack(b'[1,"%b","test://b",{}]' % (b'c' * 2000)),
    'long origin': pack(b'[1,"c","test://b/%b",{}]' % (b'x' * 2000)),
    'credentials': pack(b'[1,"c","test://a:secret@127.0.0.1",{}]'),
    'port': pack(b'[1,"c","test://127.0.0.1:secret",{}]'),
    'control character': pack(b'[1,"c","test://b\\u001b",{}]'),
}


@pytest.mark.parametrize('name', INVALID)
async def test_invalid_packet_is_dropped_with_one_warning_a_minute(name, caplog):
    async with Network() as network:
        a = await network.add(A)
        for _ in range(4):
            a.deliver(INVALID[name])
            await asyncio.sleep(25)
        assert (a.node.arrived, a.written) == ([], [])
    assert ['invalid packet' in text for text in caplog.messages] == [True, True]
    assert 'secret' not in ''.join(caplog.messages)


@pytest.mark.parametrize(
    ('kind', 'content'),
    [(999, {}), (True, {}), ('later', {}), ('missing', {}), ('missing', ['n', -1])],
)
async def test_request_that_is_not_understood_gets_an_error(kind, content):
    async with Network() as network:
        a = await network.add(A)
        a.deliver(pack(json.dumps([kind, 'c', str(B), content]).encode()))
        await asyncio.sleep(1)
    (answer,) = a.written
    assert b'["error","c","test://a/","InvalidMessage' in answer
    assert a.node.arrived == []


@pytest.mark.parametrize(
    ('kind', 'content', 'error'),
    [
        ('error', None, ReceiverUnavailable),
        ('reply', None, InvalidMessage),
        ('reply', ['0'], InvalidMessage),
        ('reply', [2], InvalidMessage),
    ],
)
async def test_invalid_answer_about_missing_pieces_fails_the_call(kind, content, error):
    class Confused(Wire):
        async def write(self, url, data):
            if b'"missing"' in data:
                call = json.loads(data.split(b' ')[4])[1]
                self.deliver(pack(json.dumps([kind, call, str(url), content]).encode()))

    async with Network() as network:
        a = await network.add(A, Confused)
        with pytest.raises(error):
            await asyncio.wait_for(a.call(B, text='x' * 2000), 10)


async def test_warnings_go_to_the_logger_of_the_node(caplog):
    transport = Wire(Network())
    node = Node.from_url(A, sender=transport, processors={}, logger=logging.getLogger('mine'))
    async with transport.receiver_for(node):
        transport.deliver(b'?')
        await asyncio.sleep(1)
    assert [record.name for record in caplog.records] == ['mine']


async def test_error_of_a_peer_becomes_one_short_line():
    class Rude(Wire):
        async def write(self, url, data):
            call = json.loads(data.split(b' ')[4])[1]
            self.deliver(pack(json.dumps(['error', call, str(url), 'a\n\x1b' * 9999]).encode()))

    async with Network() as network:
        a = await network.add(A, Rude)
        with pytest.raises(ReceiverUnavailable, match=r'\A[^\n\x1b]{100,3000}\Z'):
            await a.call(B)


async def test_unread_packets_are_limited(caplog):
    async with Network() as network:
        a, b = await network.add(A), await network.add(B)
        for packet in [b'x' * (1 << 20)] * 40:
            b.deliver(packet)
        assert await a.call(B) == {}
    assert 'too many unread packets' in caplog.text


async def test_packets_that_were_read_do_not_count_towards_the_limit():
    packet = pack(b'[1,"c","test://b",{}]').ljust(1 << 20)
    async with Network() as network:
        a = await network.add(A)
        for _ in range(40):
            a.deliver(packet)
            await asyncio.sleep(0.1)
        assert len(a.node.arrived) == 40


async def test_replies_are_not_kept_after_their_calls():
    class Wide(Wire):
        packet_size = 200_000

    async with Network() as network:
        a = await network.add(A, Wide)
        tracemalloc.start()
        try:
            for _ in range(20):
                await a.call(A, text='x' * 100_000)
            a.written.clear()
            a.node.arrived.clear()
            kept, _ = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
    assert kept < 1_000_000


@pytest.mark.more
@pytest.mark.parametrize(('key', 'expected'), [(b'hang', 63), (b'text', 70)])
async def test_only_unanswered_requests_are_limited(key, expected):
    packet = pack(b'[1,"c","test://b",{"reply":{},"%b":"%b"}]' % (key, b'x' * (1 << 20)))
    async with Network() as network:
        a = await network.add(A)
        for _ in range(70):
            a.deliver(packet)
            await asyncio.sleep(0.1)
        assert len(a.node.arrived) == expected


async def test_rounds_to_one_peer_are_not_interleaved():
    async with Network() as network:
        a, _ = await network.add(A), await network.add(B)
        await asyncio.gather(*(a.call(B, text='x' * 14_000, reply={}) for _ in range(3)))
        assert len({packet.split()[1] for packet in a.written[:11]}) == 1


@pytest.mark.parametrize('is_deaf', [False, True])
async def test_transport_that_has_never_received_a_packet_warns_once(is_deaf, caplog):
    async with Network() as network:
        a, _ = await network.add(A), await network.add(B)
        if not is_deaf:
            await a.call(B)
        for _ in range(5):
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(a.call(B, hang=True), 40)
    assert caplog.text.count('not received any packet') == is_deaf


async def test_transport_starts_again_after_a_shutdown_has_cancelled_its_stop():
    class Slow(Wire):
        async def close(self):
            await asyncio.sleep(1)

    async with Network() as network:
        a = await network.add(A, Slow)
        earlier = asyncio.all_tasks()
        stopping = asyncio.create_task(a.stop())
        await asyncio.sleep(0.5)
        tasks = {stopping, *(asyncio.all_tasks() - earlier)}
        for task in tasks:  # as `asyncio.run` does at its end
            task.cancel()
        await asyncio.wait(tasks)
        await a.start()
        assert await a.call(A, run=2) == {'run': 2}
