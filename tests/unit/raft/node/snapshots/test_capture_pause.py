"""Without a fork, a capture pauses one node. Its calls wait, but do not time out because of it."""

import asyncio
from typing import Any, Self, cast

import pytest

from consensual.raft import Node
from consensual.raft.errors import NoLeader, OutcomeUnknown, SnapshotFailed
from tests.support.blockable_loop import BlockableLoop
from tests.support.cluster import NodeCluster, join
from tests.support.limits import set_limits
from tests.unit.raft.node.blockable import on_blockable_loop
from tests.unit.raft.node.overloading import rush
from tests.unit.raft.node.snapshots.words import Words
from tests.unit.raft.node.snapshotting_cluster import PausableExecutor

LINES, PAUSE = 500, 10.0
"""A capture reads that many lines, in that many seconds."""


class SlowCaptures(NodeCluster):
    """Three nodes, of which `a` leads. A capture takes `PAUSE` seconds."""

    def __init__(self, **options: Any) -> None:
        super().__init__('', idle='abc', heartbeat=0.2, **options)
        PausableExecutor()
        self.loop = cast(BlockableLoop, asyncio.get_running_loop())
        self.machines: dict[str, Words] = {}

    def make(self, name: str, **options: Any) -> Node:
        self.machines[name] = machine = Words()
        machine.words = ['word'] * LINES
        machine.on_line = lambda: self.loop.block(PAUSE / LINES)
        return super().make(name, state_machine=machine, **options)

    async def __aenter__(self) -> Self:
        await super().__aenter__()
        await join(self, 'abc')
        for name in 'abc':
            await self[name].execute('say', name)
        return self

    async def capture(self, name: str) -> 'asyncio.Task[None]':
        """Begin a snapshot, and return its task."""
        self.machines[name].is_being_read.clear()
        task = asyncio.create_task(self[name].take_snapshot())
        await self.machines[name].is_being_read.wait()
        return task


@pytest.mark.parametrize('name', ['a', 'b'], ids=['leader', 'follower'])
@on_blockable_loop
async def test_calls_outlast_a_capture_while_the_other_nodes_serve(name: str) -> None:
    async with SlowCaptures() as cluster:
        node, term = cluster[name], cluster['a'].term
        session = await node.client_sessions.open_session(1).future
        taking = await cluster.capture(name)
        await cluster['c'].execute('say', 'elsewhere', timeout=1)
        await cluster['c'].ensure_linearizable(timeout=1)
        of_client = node.client_sessions.execute(
            'say', '"client"', session=session, sequence=0, lowest=0, timeout=1
        )
        assert 'elsewhere' not in cluster.machines[name].words
        await asyncio.gather(
            node.execute('say', 'local', timeout=1),
            node.ensure_linearizable(timeout=1),
            of_client.future,
            taking,
        )
        assert cluster.machines[name].words[-3:] == ['elsewhere', 'client', 'local']
        assert {cluster[each].term for each in 'abc'} == {term}


@on_blockable_loop
async def test_membership_change_outlasts_a_capture() -> None:
    async with SlowCaptures() as cluster:
        taking = await cluster.capture('b')
        await cluster['b'].operations.detach_nodes([cluster['c'].url], timeout=2)
        await taking


@pytest.mark.parametrize(('begins', 'expires'), [(-1, PAUSE + 2), (4, PAUSE + 3)])
@on_blockable_loop
@pytest.mark.more
async def test_timeout_runs_before_and_after_a_capture(begins: float, expires: float) -> None:
    """The times are seconds after the beginning of the capture. The timeout is 3 s."""

    async def call() -> float:
        await asyncio.sleep(1 + begins)
        with pytest.raises((NoLeader, OutcomeUnknown)):
            await cluster['b'].execute('say', 'lost', timeout=3)
        return cluster.loop.time()

    async with SlowCaptures() as cluster:
        cluster.network.cut_off('b')
        calling = asyncio.create_task(call())
        await asyncio.sleep(1)
        began_at = cluster.loop.time()
        await cluster['b'].take_snapshot()
        assert await calling - began_at == pytest.approx(expires, abs=0.2)


@on_blockable_loop
async def test_stop_does_not_wait_for_a_capture_although_the_transfer_fails() -> None:
    async with SlowCaptures() as cluster:
        taking = await cluster.capture('a')
        cluster.network.cut_off('a')
        began_at = cluster.loop.time()
        await cluster['a'].stop()
        assert cluster.loop.time() - began_at < PAUSE / 2
        await asyncio.gather(taking, return_exceptions=True)


@on_blockable_loop
async def test_long_pauses_cause_one_warning(caplog: pytest.LogCaptureFixture) -> None:
    async with SlowCaptures() as cluster:
        for word in ('one', 'two'):
            await cluster['b'].execute('say', word)
            await cluster['b'].take_snapshot()
    warnings = [record for record in caplog.records if 'may_fork' in record.getMessage()]
    assert [record.levelname for record in warnings] == ['WARNING']
    assert 'threading.local' in warnings[0].getMessage()


@on_blockable_loop
async def test_short_pause_causes_no_warning(caplog: pytest.LogCaptureFixture) -> None:
    async with SlowCaptures() as cluster:
        del cluster.machines['b'].words[10:]
        await cluster['b'].take_snapshot()
    assert 'may_fork' not in caplog.text


@on_blockable_loop
async def test_capture_is_no_overload() -> None:
    async with SlowCaptures() as cluster:
        taking = await cluster.capture('a')
        calls = await rush(lambda: cluster['a'].execute('say', 'x', timeout=1), 20, 6)
        await cluster.until(lambda: cluster.machines['c'].words.count('x') == len(calls))
        assert not taking.done()
        assert {*await asyncio.gather(*calls)} == {'done'}


@on_blockable_loop
async def test_capturing_leader_stays_although_its_log_fills(monkeypatch) -> None:
    set_limits(monkeypatch, log_limit=10_000)
    async with SlowCaptures() as cluster:
        term = cluster['a'].term
        for name in 'bc':
            cluster.machines[name].on_line = lambda: None
        taking = await cluster.capture('a')
        kinds = set()
        while not taking.done():
            await cluster['c'].enqueue('say', 'x' * 4000, timeout=0.5)
            kinds |= {problem.kind for problem in cluster['a'].problems()}
        assert (kinds, cluster['a'].term) == ({'log'}, term)


@pytest.mark.parametrize('event', ['stop', 'reset', 'restore'])
@on_blockable_loop
async def test_backup_fails_if_the_state_may_change_while_it_is_read(event: str) -> None:
    """It could otherwise consist of parts of two states."""
    async with SlowCaptures(snapshot_every=20) as cluster:
        node = cluster['c']
        for name in 'ab':
            cluster.machines[name].on_line = lambda: None
            cluster.machines[name].words.clear()
        backup = asyncio.create_task(node.operations.back_up())
        await cluster.machines['c'].is_being_read.wait()
        if event == 'stop':
            await node.stop()
        elif event == 'reset':
            await cluster['a'].operations.detach_nodes([node.url])
            await node.operations.reset()
        else:
            cluster.network.cut_off('c')
            await asyncio.sleep(2)  # until the leader keeps no entries for c
            for _ in range(4):
                await asyncio.gather(*(cluster['a'].execute('say', 'x') for _ in range(10)))
            await cluster['a'].take_snapshot()
            cluster.network.heal()
        with pytest.raises(SnapshotFailed):
            await backup
