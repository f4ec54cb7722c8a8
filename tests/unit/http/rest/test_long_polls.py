"""Key watches over real connections: they delay no shutdown, and survive a signal."""

import asyncio
import signal
import sys
from contextlib import asynccontextmanager
from threading import Event, main_thread

import pytest
from aiohttp import ClientSession

from consensual._handles.blocking import BlockingIterator
from consensual._host.portal import LoopThread
from consensual.http import Client, Receiver, Sender
from consensual.machines import KeyValueStore
from consensual.raft import Node
from consensual.testing.free_ports import free_url
from tests.support.waiting import until

LONG_POLL = {'since': 0, 'wait': 60}


class TimeLimit(Exception):
    """Not an `OSError`, which asyncio ignores while it wakes its loop."""


class ObservedNode(Node):
    has_query = False

    async def query(self, *arguments, **options):
        self.has_query = True
        return await super().query(*arguments, **options)


@asynccontextmanager
async def serve_store():
    url = free_url()
    node = ObservedNode.from_url(url, sender=Sender(url), state_machine=KeyValueStore())
    async with node, Receiver(node) as receiver:
        await node.operations.solo()
        yield node, receiver


@pytest.mark.more
@pytest.mark.asyncio
async def test_drain_does_not_wait_for_the_long_poll_of_a_client():
    async with serve_store() as (node, receiver), Client([node.url], timeout=100) as client:
        poll = asyncio.create_task(client.query('changes', LONG_POLL))
        for _ in range(2):  # the second request is sent after the poll
            await client.status()
        await asyncio.wait_for(receiver.drain(100), 30)
        assert not poll.done()  # the client is looking for another node
        poll.cancel()


@pytest.mark.more
@pytest.mark.asyncio
@pytest.mark.parametrize('drains', [True, False])
async def test_shutdown_refers_a_long_poll_over_rest_to_another_node(drains):
    async with serve_store() as (node, receiver), ClientSession() as session:
        request = session.post(node.url / 'changes', json=LONG_POLL, params={'timeout': 60})
        poll = asyncio.ensure_future(request)
        await until(lambda: node.has_query or poll.done())
        await asyncio.wait_for(receiver.drain(100) if drains else receiver.stop(), 30)
        async with await poll as response:
            assert response.status == 503
            assert 'use another node' in await response.text()


@pytest.mark.skipif(sys.platform == 'win32', reason='needs pthread_kill')
def test_blocking_iterator_keeps_an_item_that_arrives_during_an_interruption():
    is_interrupted, has_arrived = Event(), Event()

    def interrupt(*_):
        if not is_interrupted.is_set():
            is_interrupted.set()
            has_arrived.wait(60)
            raise TimeLimit

    def send_signal():  # repeated, because a signal just before a thread blocks does not wake it
        signal.pthread_kill(main_thread().ident, signal.SIGUSR1)
        return is_interrupted.wait(0.05)

    async def count():
        await until(send_signal)
        has_arrived.set()
        yield 1
        yield 2

    thread = LoopThread('client', RuntimeError)
    thread.open()
    previous = signal.signal(signal.SIGUSR1, interrupt)
    try:
        items = BlockingIterator(count(), thread)
        with pytest.raises(TimeLimit):
            next(items)
        assert list(items) == [1, 2]
    finally:
        thread.close(asyncio.sleep(0))
        signal.signal(signal.SIGUSR1, previous)
