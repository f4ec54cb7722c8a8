"""`OneWayTransport` works with threads, eager tasks, and one event loop after another."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.packets import A, Echo, Network, Wire


@pytest.mark.parametrize('is_eager', [False, True])
def test_packets_from_threads_arrive_on_each_new_loop(is_eager):
    if is_eager and not hasattr(asyncio, 'eager_task_factory'):
        pytest.skip('needs Python 3.12')

    class Threaded(Wire):
        async def write(self, _, data):
            threads.submit(self.deliver, data)

    transport = Threaded(Network()).receiver_for(Echo(A))
    messages = [{'text': str(number) * 1000} for number in range(20)]

    async def call_itself():
        if is_eager:
            asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)
        async with transport, asyncio.timeout(60):
            return await asyncio.gather(*(transport.call(A, **message) for message in messages))

    with ThreadPoolExecutor(4) as threads:
        for _ in range(2):
            with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
                assert runner.run(call_itself()) == messages


def test_packet_from_a_thread_is_handed_to_the_loop_in_a_thread_safe_way():
    """Otherwise an idle loop would not wake up. In debug mode, the loop refuses unsafe calls."""

    class Threaded(Wire):
        async def write(self, _, data):
            await asyncio.to_thread(self.deliver, data)

    async def call_itself():
        async with Threaded(Network()).receiver_for(Echo(A)) as transport, asyncio.timeout(60):
            return await transport.call(A)

    with asyncio.Runner(debug=True, loop_factory=asyncio.new_event_loop) as runner:
        assert runner.run(call_itself()) == {}
