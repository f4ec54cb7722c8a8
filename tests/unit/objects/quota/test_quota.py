"""The quota of an object, with a part that a user could have written."""

import asyncio
from dataclasses import dataclass, field
from math import inf
from typing import Any, Generic

import pytest
from msgspec.structs import replace

from consensual import Cluster, command, context, direct, prepare, with_timeout
from consensual._host.resources import MemoryUse
from consensual.objects.machine import ObjectMachine
from consensual.raft import Gauge
from consensual.raft.driver.monitoring import reports
from consensual.raft.errors import InvalidParameters, Overloaded, ProcessorFailed
from tests.support.marks import in_virtual_time
from tests.support.objects.clusters import PEERS, one_node, three_nodes, use_protocol
from tests.support.waiting import until
from tests.unit.objects.stack import Stack, T, limit_of

pytestmark = in_virtual_time


@dataclass
class Shelf(Generic[T]):
    stack: Stack[T] = field(default_factory=Stack)


@dataclass
class Desk:
    first: Stack[str] = field(default_factory=Stack)
    shelf: Shelf[str] = field(default_factory=Shelf)

    @command
    def push_all(self, items: list[str]) -> None:
        for item in items:
            direct(self.first.push)(item)

    @command
    def push_later(self, item: str) -> None:
        context().call_later(0, self.push_all, [item])

    @command
    def start_over(self) -> None:
        self.first = Stack()


LARGE = 'x' * 1000


def desk(quota: Any = 1000) -> Cluster[Desk]:
    return Cluster(PEERS[0], peers=PEERS[:1], state=Desk(), data=None, timeout=1, quota=quota)


def quota_problems(cluster: Cluster[Any]) -> list[str]:
    return [it.kind for it in cluster.node.problems() if it.kind.startswith('quota')]


async def fill(cluster: Cluster[Desk]) -> None:
    await until(lambda: limit_of(cluster) == 1000)
    await cluster.state.first.push(LARGE)


async def test_estimate_is_the_text_and_a_constant_for_each_value() -> None:
    """These figures are replicated state, so they must never change."""
    async with one_node(Stack[Any]()) as cluster:
        values = ['abc', {'a': [1, None]}, 'abä', 'ab€', 'ab😀']
        sizes = [await cluster.state.push(each) for each in values]
        assert sizes == [7 + 24, 16 + 112, 8 + 24 + 3, 9 + 24 + 3, 10 + 24 + 6]
    assert direct(Stack[str]().push)('abc') == 0


@pytest.mark.parametrize(('timeout', 'seconds'), [(None, 1), (2, 2), (0, 0)])
async def test_all_parts_refuse_after_the_timeout(timeout: float | None, seconds: float) -> None:
    async with desk() as cluster:
        await fill(cluster)
        clock = asyncio.get_running_loop().time
        start = clock()
        with pytest.raises(Overloaded, match=r'shelf\.stack, because the quota of 1,000 bytes'):
            await with_timeout(cluster.state.shelf.stack.push, timeout)('a')
        assert clock() - start == pytest.approx(seconds, abs=0.1)
        assert cluster.state.shelf.stack == Stack()
        assert quota_problems(cluster) == ['quota_exceeded']


@pytest.mark.parametrize('action', ['first.pop', 'start_over'])
async def test_waiting_call_goes_on_when_there_is_room(action: str) -> None:
    async with desk() as cluster:
        await fill(cluster)
        waiting = asyncio.create_task(cluster.state.shelf.stack.push('x' * 800))
        assert not (await asyncio.wait([waiting], timeout=0.5))[0]
        await cluster.node.execute(action)
        await waiting
        assert quota_problems(cluster) == ['quota']


async def test_failed_checks_are_counted() -> None:
    async with desk() as cluster:
        await fill(cluster)
        with pytest.raises(ProcessorFailed):
            await cluster.state.push_all(['a'])
        # The condition of a waiting call is checked again on current state before it is refused.
        for timeout, count in (0, 2), (2, 4):
            with pytest.raises(Overloaded):
                await with_timeout(cluster.state.first.push, timeout)('a')
            assert Gauge('quota_refusals_total', count) in cluster.node.inspect()


async def test_bulk_call_is_refused_without_waiting() -> None:
    async with desk() as cluster:
        await fill(cluster)
        outcomes = cluster.execute_many([prepare(cluster.state.first.push)('a')])
        assert [type(each.error) async for each in outcomes] == [Overloaded]


async def test_command_is_never_refused_halfway_and_a_timer_not_at_all() -> None:
    async with desk() as cluster:
        await until(lambda: limit_of(cluster) == 1000)
        await cluster.state.push_all([LARGE, 'second'])
        await cluster.state.push_later('timer')
        await until(lambda: len(cluster.state.first.items) == 3)
        # Not `Overloaded`, which says that nothing was done: the command has run.
        with pytest.raises(ProcessorFailed, match='QuotaExceeded'):
            await cluster.state.push_all(['refused'])
        assert cluster.state.first.items == [LARGE, 'second', 'timer']


async def test_quota_follows_the_memory_unless_it_is_off(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reports, 'measure_memory_use', lambda: MemoryUse(1 << 30, 0.0))
    async with three_nodes(Desk) as (a, b, c):
        await until(lambda: limit_of(b) == (960 << 20) // 5)
        await c.stop()
        async with Cluster(PEERS[2], peers=PEERS, state=Desk(), data=None, quota=inf) as other:
            assert quota_problems(other) == ['quota']
            await until(lambda: a.node.status.stable)
            await a.node.transfer_leadership(PEERS[2])
            await until(lambda: limit_of(b) is None)


async def test_memory_of_a_replica_sets_no_quota(monkeypatch: pytest.MonkeyPatch) -> None:
    make = reports.MemberReports.make

    def make_with_own_memory(self: Any) -> reports.MemberReport:
        report = make(self)
        return replace(report, memory_limit=1 << (30 if report.status['id'] == 'a' else 27))

    monkeypatch.setattr(reports.MemberReports, 'make', make_with_own_memory)
    replica = Cluster(PEERS[1], peers=PEERS[:1], state=Desk(), data=None, voter=False)
    async with desk(None) as voter, replica:
        await asyncio.sleep(1)
        assert limit_of(replica) == (960 << 20) // 5
        await voter.node.operations.promote([PEERS[1]])
        await until(lambda: limit_of(replica) == (64 << 20) // 5)


async def test_snapshot_has_the_quota() -> None:
    first, second = ObjectMachine(Desk()), ObjectMachine(Desk())
    without = first.snapshot()
    first.processors['@quota'](1000)
    second.restore(first.snapshot())
    assert second.snapshot() == without | {'quota': 1000}
    second.restore(without)
    first.reset()
    assert first.snapshot() == second.snapshot() == without


async def test_nothing_counts_before_protocol_4(monkeypatch: pytest.MonkeyPatch) -> None:
    use_protocol(monkeypatch, 3)
    async with desk() as cluster:
        assert [await cluster.state.first.push(LARGE) for _ in range(3)] == [0, 0, 0]
        assert limit_of(cluster) is None


@dataclass
class Mail:
    to: str


@dataclass
class SignedMail(Mail):
    signature: str = 'Yours sincerely'


@dataclass
class Office:
    shelf: Shelf[Mail] = field(default_factory=Shelf)

    @command
    def send(self) -> None:
        direct(self.shelf.stack.push)(Mail('Ada'))


@dataclass
class NewOffice:
    shelf: Shelf[SignedMail] = field(default_factory=Shelf)
    copies: Stack[str] = field(default_factory=Stack)

    @command
    def send(self) -> None:
        direct(self.copies.push)(LARGE)
        direct(self.shelf.stack.push)(SignedMail('Ada'))


async def test_fields_and_parts_that_only_some_nodes_have_do_not_count() -> None:
    states = iter([Office(), NewOffice(), NewOffice()])  # a lone upgraded node would stop
    async with three_nodes(lambda: next(states), quota=1000) as (old, _, new):
        await until(lambda: limit_of(new) == 1000)
        await old.state.send()
        assert not (await old.verify()).differing
        assert new.state.shelf.stack.sizes == [110]


@pytest.mark.parametrize('quota', [0, -1, True, '1GB', float('nan'), 1e30])
async def test_invalid_quota_is_refused(quota: object) -> None:
    with pytest.raises(InvalidParameters, match='invalid quota'):
        desk(quota)


async def test_callers_cannot_set_the_quota() -> None:
    async with desk() as cluster:
        with pytest.raises(InvalidParameters, match='only the nodes'):
            await cluster.node.execute('@quota', 5)
