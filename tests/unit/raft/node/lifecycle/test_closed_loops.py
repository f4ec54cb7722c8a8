"""A node whose event loop is closed while it applies commands (docs/design.md §2).

Between two commands, the state is intact, and the node can continue on another loop. Within a
command, the state may be half changed.
"""

import asyncio
import gc
from contextlib import suppress
from contextvars import copy_context
from typing import Any

import pytest

from consensual.raft import Node
from consensual.raft.errors import InvariantViolated, LeaseLost
from consensual.storage import MemoryStorage
from tests.support.blockable_loop import BlockableLoop
from tests.support.blockable_loop import loop as loop  # noqa: PLC0414 - a fixture
from tests.support.blockable_loop import second_loop as second_loop  # noqa: PLC0414
from tests.support.cluster import ELECTION_TIMEOUT, Ledger, NodeCluster


def test_node_continues_on_another_loop_and_applies_each_command_once(
    loop: BlockableLoop, second_loop: BlockableLoop
) -> None:
    """The loop is closed between two commands. The node continues with the next command."""
    storage = MemoryStorage()
    cluster = NodeCluster('', storage=storage)
    ledger = Ledger()
    has_begun = asyncio.Event()

    def burn(parameters: Any) -> None:
        for each in (loop, second_loop):  # one of them is running
            each.block(0.004)
        if ledger.add(parameters) == 10:
            has_begun.set()

    async def write_log(node: Node) -> None:
        assert await node.solo() is None
        for session in range(3):
            await asyncio.gather(*(node.execute('burn', [session, i]) for i in range(20)))
            await node.stop()
            await node.start()
        await node.stop()

    async def start_applying(node: Node) -> None:
        await node.start()
        await has_begun.wait()

    async def restart(node: Node) -> None:
        await node.stop()
        await node.start()
        await node.ensure_linearizable()
        assert await node.execute('add', 'new') == 61
        await node.stop()

    # The first node writes the log. The second node has the same storage and an empty ledger, so it
    # applies the whole log.
    first = cluster.make('a', state_machine=ledger, processors={'burn': burn})
    loop.run_until_complete(write_log(first))
    ledger = Ledger()
    has_begun.clear()
    node = cluster.make('a', state_machine=ledger, processors={'burn': burn})
    loop.run_until_complete(start_applying(node))
    loop.close()
    assert len(ledger.entries) < 60
    second_loop.run_until_complete(restart(node))
    assert ledger.entries == [*([session, i] for session in range(3) for i in range(20)), 'new']


def test_node_cannot_restart_if_its_loop_was_closed_within_a_processor(
    loop: BlockableLoop, second_loop: BlockableLoop
) -> None:
    """The command is half applied, so the state may differ from that of the other nodes."""
    applied: list[Any] = []

    async def slow(parameters: Any) -> None:
        await asyncio.sleep(ELECTION_TIMEOUT)
        applied.append(parameters)

    node = NodeCluster('').make('a', processors={'slow': slow})

    async def start_command() -> asyncio.Task[Any]:
        assert await node.solo() is None
        call = asyncio.create_task(node.enqueue('slow', 1))
        await asyncio.sleep(ELECTION_TIMEOUT / 2)
        return call

    async def restart() -> None:
        await node.stop()
        with pytest.raises(InvariantViolated, match='make a new Node'):
            await node.start()
        await node.stop()

    call = loop.run_until_complete(start_command())
    loop.close()
    second_loop.run_until_complete(restart())
    assert not call.done()
    assert applied == []


def test_lease_is_renewed_although_a_closed_loop_has_left_another_behind(
    loop: BlockableLoop, second_loop: BlockableLoop
) -> None:
    """Otherwise the lease would expire while its block was still running."""
    processors = {'check': lambda lease, *, context: context.check_lease(lease)}
    node = NodeCluster('').make('a', processors=processors)
    variables = copy_context()

    async def hold() -> None:
        async with node.lease(ttl=5):
            await asyncio.sleep(60)

    async def restart() -> None:
        await node.stop()
        async with node, node.lease(ttl=3) as lease:
            await asyncio.sleep(6)
            assert await node.enqueue('check', lease) is None
            with suppress(LeaseLost):  # end the old block now, because that needs a running loop
                variables.run(abandoned.get_coro().close)

    assert loop.run_until_complete(node.solo()) is None
    abandoned = loop.create_task(hold(), context=variables)
    loop.run_until_complete(asyncio.sleep(0.5))
    loop.close()
    second_loop.run_until_complete(restart())


def test_call_that_waited_on_a_closed_loop_is_dropped_without_an_error(
    loop: BlockableLoop, second_loop: BlockableLoop
) -> None:
    """The garbage collector ends its coroutine, which must not use the loop then."""
    node = NodeCluster('').make('a', state_machine=Ledger())
    assert loop.run_until_complete(node.solo()) is None
    call = loop.create_task(node.verify())
    loop.call_soon(loop.stop)
    loop.run_forever()
    loop.close()
    second_loop.run_until_complete(node.stop())
    assert not call.done()
    call.get_coro().close()
    del call
    gc.collect()
