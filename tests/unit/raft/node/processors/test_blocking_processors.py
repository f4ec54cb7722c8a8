"""Processors that block the event loop delay neither heartbeats nor resets (docs/design.md §2)."""

import asyncio
from typing import Any

import pytest

from tests.support.blockable_loop import BlockableLoop
from tests.support.blockable_loop import loop as loop  # noqa: PLC0414 - a fixture
from tests.support.cluster import (
    ELECTION_TIMEOUT,
    HEARTBEAT,
    Ledger,
    NodeCluster,
    make_nodes,
    urls_of,
)


@pytest.mark.more
def test_backlog_of_blocking_processors_does_not_delay_heartbeats(loop: BlockableLoop) -> None:
    """The processors block the loop for 60 s in total, and yet no follower times out.

    A node yields to the event loop after each slice of its backlog.
    """
    nodes = make_nodes(urls_of('abc'), processors={'block': loop.block})

    async def run() -> None:
        assert await nodes[0].solo() is None
        assert await nodes[0].attach_nodes(urls_of('bc')) is None
        term = nodes[0].status.term
        calls = [nodes[number % 3].execute('block', 0.02, timeout=600) for number in range(1000)]
        began = loop.time()
        await asyncio.gather(*calls)
        assert loop.time() - began > 40 * ELECTION_TIMEOUT
        assert [node.status.term for node in nodes] == [term] * 3
        assert nodes[0].status.role == 'leader'
        await asyncio.gather(*(node.stop() for node in nodes))

    loop.run_until_complete(run())


def test_async_processors_that_never_suspend_do_not_block_the_loop(loop: BlockableLoop) -> None:
    """A node also yields between async processors that never suspend."""
    gaps: list[float] = []

    async def block(_: Any) -> None:
        loop.block(0.001)

    async def watch() -> None:
        last = loop.time()
        while True:
            await asyncio.sleep(0)
            gaps.append(loop.time() - last)
            last = loop.time()

    async def run() -> None:
        async with NodeCluster('a', processors={'block': block}) as cluster:
            node = cluster['a']
            await node.execute('block')
            watching = asyncio.create_task(watch())
            await asyncio.gather(*(node.execute('block') for _ in range(2000)))
            watching.cancel()

    loop.run_until_complete(run())
    assert sum(gaps) > 1
    assert max(gaps) < HEARTBEAT / 4
    assert sum(gap > 0 for gap in gaps) > 100


def test_reset_during_a_backlog_erases_the_state_at_once(loop: BlockableLoop) -> None:
    """A backlog is applied in slices. No processor runs between two slices.

    So `detach` on a detached node, which resets it, has nothing to wait for.
    """
    ledger = Ledger()
    has_begun = asyncio.Event()

    def block(parameters: Any) -> None:
        loop.block(0.002)
        if ledger.add(parameters) == 20:
            has_begun.set()

    async def wait(parameters: Any) -> None:
        await asyncio.sleep(0)
        ledger.add(parameters)

    async def run() -> None:
        async with NodeCluster(
            'a', state_machine=ledger, processors={'block': block, 'wait': wait}
        ) as cluster:
            node = cluster['a']
            calls = [asyncio.create_task(node.enqueue('wait', 'old'))]
            calls += [asyncio.create_task(node.enqueue('block', 'old')) for _ in range(200)]
            await has_begun.wait()

            assert await node.detach() is None
            await node.operations.reset()

            assert (ledger.entries, ledger.resets) == ([], 1)
            await asyncio.gather(*calls)
            assert await node.solo() is None
            assert await node.enqueue('block', 'new') is None
            assert await node.enqueue('wait', 'newer') is None
            assert (ledger.entries, ledger.resets) == (['new', 'newer'], 1)

    loop.run_until_complete(run())


def test_stalled_process_causes_no_election(loop: BlockableLoop) -> None:
    """An election timeout that is noticed late is extended once (docs/design.md §4, Elections)."""
    nodes = make_nodes(urls_of('abc'))

    async def run() -> None:
        assert await nodes[0].solo() is None
        assert await nodes[0].attach_nodes(urls_of('bc')) is None
        term = nodes[0].status.term
        for _ in range(10):
            loop.block(10 * ELECTION_TIMEOUT)
            await asyncio.sleep(ELECTION_TIMEOUT)
        assert [node.status.term for node in nodes] == [term] * 3
        await asyncio.gather(*(node.stop() for node in nodes))

    loop.run_until_complete(run())


def test_snapshot_waits_for_the_end_of_a_batch(loop: BlockableLoop) -> None:
    """The loop runs in the middle of a long batch. A snapshot has whole entries only."""

    async def run() -> None:
        async with NodeCluster('a', processors={'block': loop.block}) as cluster:
            node, ledger = cluster['a'], cluster.ledgers['a']
            seen: list[list[Any]] = []
            ledger.on_snapshot = lambda: seen.append([*ledger.entries])
            commands = [('add', 1), *[('block', 0.01)] * 10, ('add', 2)]
            first, *others = [asyncio.create_task(node.execute(*each)) for each in commands]
            await first
            assert ledger.entries == [1]
            await asyncio.gather(node.take_snapshot(), *others)
            assert seen == [[1, 2]]

    loop.run_until_complete(run())
