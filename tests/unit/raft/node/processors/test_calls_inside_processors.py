"""Calls that a processor makes on its own node.

A call that would wait for the processor itself raises `WaitingInsideProcessor`, because it could
never return. A task that the processor starts may call the node.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from consensual.raft import Node
from consensual.raft.errors import ProcessorFailed, WaitingInsideProcessor
from tests.support.cluster import ELECTION_TIMEOUT, HEARTBEAT, NodeCluster, url_of
from tests.support.marks import in_virtual_time, needs_virtual_time

pytestmark = in_virtual_time

CALLS: dict[str, Callable[[Node], Awaitable[Any]]] = {
    'execute': lambda node: node.execute('call', None),
    'ensure_linearizable': lambda node: node.ensure_linearizable(),
    'query': lambda node: node.query('entries'),
    'take_snapshot': lambda node: node.take_snapshot(),
    'stop': lambda node: node.stop(),
    'enqueue': lambda node: node.enqueue('call', None),
    'solo': lambda node: node.solo(),
    'attach_nodes': lambda node: node.attach_nodes([url_of('z')]),
    'detach_nodes': lambda node: node.detach_nodes([url_of('b')]),
    'detach': lambda node: node.detach(),
    'transfer_leadership': lambda node: node.transfer_leadership(),
}


@pytest.mark.parametrize('name', CALLS)
@needs_virtual_time
async def test_waiting_call_inside_a_processor_raises_at_once(name: str) -> None:
    """The call does not wait for its timeout."""
    errors: list[BaseException] = []

    async def call(_: Any) -> None:
        try:
            await CALLS[name](cluster['a'])
        except WaitingInsideProcessor as error:
            errors.append(error)

    async with NodeCluster('a', processors={'call': call}) as cluster:
        loop = asyncio.get_running_loop()
        began = loop.time()
        await cluster['a'].execute('call')
        assert loop.time() == began
        assert len(errors) == 1
        assert 'processor' in str(errors[0])


async def test_call_inside_a_processor_raises_after_an_async_processor() -> None:
    """Both commands are applied in one go: the second one by the task that awaited the first."""

    async def wait(_: Any) -> None:
        await asyncio.sleep(HEARTBEAT)

    def call(_: Any) -> None:
        cluster['a'].execute('call').send(None)  # runs the coroutine until it waits

    async with NodeCluster('a', processors={'wait': wait, 'call': call}) as cluster:
        results = await asyncio.gather(
            cluster['a'].execute('wait'), cluster['a'].execute('call'), return_exceptions=True
        )
        assert isinstance(results[1], ProcessorFailed)
        assert 'WaitingInsideProcessor' in str(results[1])


async def test_start_inside_a_processor_is_refused() -> None:
    """`start` raises inside a processor, because it could wait for that processor.

    `start` waits for a `stop` in progress, and `stop` waits for the running processor.
    """

    async def restart(_: Any) -> None:
        await asyncio.sleep(ELECTION_TIMEOUT)
        await cluster['a'].start()

    async with NodeCluster('a', processors={'restart': restart}) as cluster:
        with pytest.raises(ProcessorFailed, match='start inside a processor') as raised:
            await cluster['a'].execute('restart')
        assert isinstance(raised.value.__cause__, WaitingInsideProcessor)
        call = asyncio.create_task(cluster['a'].enqueue('restart'))
        await asyncio.sleep(HEARTBEAT)
        stopping = asyncio.create_task(cluster['a'].stop())
        await asyncio.wait([stopping], timeout=10 * ELECTION_TIMEOUT)
        assert stopping.done()
        await call


async def test_processor_may_start_a_task_that_calls_the_node() -> None:
    """The processor must not wait for this task."""
    tasks: list[asyncio.Task[Any]] = []

    async def add() -> Any:
        if asyncio.get_running_loop().get_task_factory() is not None:
            await asyncio.sleep(0)  # as `WaitingInsideProcessor` advises for an eager task
        return await cluster['a'].execute('add', 1)

    async def call(_: Any) -> None:
        tasks.append(asyncio.create_task(add()))

    async with NodeCluster('a', processors={'call': call}) as cluster:
        await cluster['a'].execute('call')
        assert await tasks[0] == 1


@pytest.mark.parametrize('is_async', [False, True])
async def test_task_may_call_the_node_after_its_processor_returned(is_async: bool) -> None:
    """Another processor is running by then. It completes without waiting for the task."""
    tasks: list[asyncio.Task[Any]] = []

    async def call_later() -> Any:
        await asyncio.sleep(HEARTBEAT)
        return await cluster['a'].execute('add', 1)

    def start_task(_: Any) -> Any:
        if is_async:
            return start_task_async()
        tasks.append(asyncio.create_task(call_later()))
        return None

    async def start_task_async() -> None:
        tasks.append(asyncio.create_task(call_later()))

    async def slow(_: Any) -> None:
        await asyncio.sleep(ELECTION_TIMEOUT)

    async with NodeCluster('a', processors={'start task': start_task, 'slow': slow}) as cluster:
        async with asyncio.TaskGroup() as group:
            for action in ('slow', 'start task', 'slow'):
                group.create_task(cluster['a'].execute(action))
        assert await tasks[0] == 1
