"""A leader tells dead voters from healthy ones, even if its own event loop is often blocked."""

import asyncio

from consensual.raft import Node
from consensual.storage import MemoryStorage
from tests.support.cluster import NodeCluster
from tests.support.marks import in_virtual_time, needs_virtual_time
from tests.support.storages import Gate

pytestmark = [*in_virtual_time, needs_virtual_time]


def kinds_of(node: Node) -> list[str]:
    return [problem.kind for problem in node.problems()]


async def test_voters_are_not_silent_because_the_leader_was_blocked(monkeypatch) -> None:
    async with NodeCluster('abc') as cluster:
        loop = asyncio.get_running_loop()
        later = loop.time() + 60
        with monkeypatch.context() as patch:
            patch.setattr(loop, 'time', lambda: later)
            assert kinds_of(cluster['a']) == []


async def test_dead_voter_stays_silent_after_the_leader_was_blocked(monkeypatch) -> None:
    async with NodeCluster('abc', heartbeat=1) as cluster:
        cluster.crash('c')
        await asyncio.sleep(30)
        loop = asyncio.get_running_loop()
        time = loop.time
        monkeypatch.setattr(loop, 'time', lambda: time() + 2.5)
        await asyncio.sleep(1)
        assert kinds_of(cluster['a']) == ['silent', 'majority']


async def test_voter_is_silent_from_five_election_timeouts_until_it_replies() -> None:
    async with NodeCluster('abc', heartbeat=1, election_timeout=4) as cluster:
        await asyncio.sleep(10.5)
        cluster.network.cut_off('c')
        await asyncio.sleep(20)
        assert kinds_of(cluster['a']) == []
        await asyncio.sleep(1)
        assert kinds_of(cluster['a']) == ['silent', 'majority']
        cluster.network.heal()
        await asyncio.sleep(1)
        assert kinds_of(cluster['a']) == []


async def test_voter_that_is_waiting_for_its_disk_is_not_silent() -> None:
    gate = Gate()
    storage = MemoryStorage(durable_after=gate)
    async with NodeCluster('abc', heartbeat=1, storages={'c': storage}) as cluster:
        cluster.before_stop = gate.open.set
        gate.open.clear()
        await cluster['a'].execute('add', 1)
        await asyncio.sleep(40)
        assert kinds_of(cluster['c']) == ['disk']
        assert kinds_of(cluster['a']) == []
