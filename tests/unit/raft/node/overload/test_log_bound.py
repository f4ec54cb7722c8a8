"""The log in memory has a bound, also on a member whose disk, snapshot or handler hangs."""

import asyncio

import pytest

from consensual.raft import Gauge
from consensual.raft.errors import Overloaded
from consensual.storage import MemoryStorage
from tests.support.cluster import NodeCluster, names_of, urls_of
from tests.support.ledger import Ledger, LedgerWithoutSnapshots
from tests.support.limits import set_limits
from tests.support.marks import in_virtual_time, needs_virtual_time
from tests.support.storages import Gate
from tests.unit.raft.node.callers import LOCAL
from tests.unit.raft.node.snapshotting_cluster import PausableExecutor

pytestmark = in_virtual_time

LIMIT, TEXT, COUNT = 10_000, 'x' * 1000, 60
BOUND = 4 * LIMIT


class Stalling(MemoryStorage):
    def __init__(self):
        self.disk, self.snapshots = Gate(), Gate()
        super().__init__(durable_after=self.disk)

    async def stage(self, _):
        await self.snapshots()


class Stallable(NodeCluster):
    def __init__(self, names='abc', **options):
        PausableExecutor()
        storages = {name: Stalling() for name in names}
        super().__init__(names, storages=storages, processors={'measure': len}, **options)
        self.gates = []
        self.before_stop = lambda: [gate.set() for gate in self.gates]

    async def hang(self, names, what):
        for name in self.names:
            await self[name].execute('add')
        for name in names:
            storage = self.storages[name]
            gates = {'disk': storage.disk.open, 'snapshot': storage.snapshots.open}
            self.gates.append(gates.get(what, self.ledgers[name].gate))
            self.gates[-1].clear()
        await self[min({*self.names} - {*names})].execute('add when open')

    async def fill(self, name):
        for _ in range(COUNT):
            await self[name].execute('measure', TEXT, timeout=1)
            await asyncio.sleep(0.01)

    def log_size(self, name):
        gauges = {it.name: it.value for it in self[name].inspect() if isinstance(it, Gauge)}
        return gauges['log_bytes']

    def kinds(self, name):
        return {each.kind for each in self[name].problems()}


@pytest.fixture(autouse=True)
def small_logs(monkeypatch):
    set_limits(monkeypatch, log_limit=LIMIT, message_limit=2000)


@pytest.mark.parametrize('what', ['disk', 'snapshot', 'handler'])
@pytest.mark.more
async def test_slow_follower_slows_nobody_and_catches_up(what):
    async with Stallable() as cluster:
        await cluster.hang('c', what)
        await cluster.fill('a')
        assert cluster.log_size('c') < BOUND
        cluster.before_stop()
        await cluster['c'].execute('add')
        await cluster.until_equal()


@pytest.mark.parametrize('what', ['disk', 'snapshot', 'handler'])
@pytest.mark.more
async def test_slow_leader_refuses_but_leases_are_renewed(what):
    async with Stallable() as cluster, cluster['b'].lease(ttl=3):
        await cluster.hang('a', what)
        with pytest.raises(Overloaded, match='log is full'):
            await cluster.fill('b')
        await asyncio.sleep(4)
        assert cluster.log_size('a') < BOUND
        further = {'disk': {'disk', 'stuck'}, 'snapshot': set(), 'handler': {'stuck'}}[what]
        assert cluster.kinds('a') == {'log', *further}
        assert (cluster['a'].status.role == 'leader') == (what == 'snapshot')
        cluster.before_stop()
        await cluster['a'].execute('add')
        assert cluster.kinds('a') == set()


async def test_leader_refuses_while_it_needs_a_slow_follower():
    async with Stallable() as cluster:
        await cluster.hang('bc', 'handler')
        with pytest.raises(Overloaded, match='log is full'):
            await cluster.fill('a')
        assert max(map(cluster.log_size, 'abc')) < BOUND


async def fill_c(cluster):
    await cluster.hang('c', 'handler')
    while cluster['c'].status.commit_index + 4 > cluster['a'].status.commit_index:
        await cluster['a'].execute('measure', TEXT)
        await asyncio.sleep(0.01)
    assert Gauge('log_pressure', 2) in cluster['c'].inspect()


async def test_full_follower_takes_the_first_entry_of_a_new_leader():
    async with Stallable() as cluster:
        await fill_c(cluster)
        cluster.crash('a')
        await cluster['b'].ensure_linearizable()


@pytest.mark.more
async def test_full_follower_takes_a_change_of_members():
    async with Stallable(idle='d') as cluster:
        await fill_c(cluster)
        cluster.crash('b')
        assert await cluster['a'].detach_nodes(urls_of('b')) is None
        assert await cluster['a'].attach_nodes(urls_of('d')) is None
        assert names_of(cluster['a'].status.voters) == 'acd'
        await cluster.fill('a')


class Unserialisable(Ledger):
    def snapshot(self):
        raise ValueError('two owners')


@pytest.mark.parametrize('machine', [LedgerWithoutSnapshots, Unserialisable])
async def test_node_that_cannot_compact_keeps_its_log_and_goes_on(machine):
    async with Stallable('a', state_machine=machine()) as cluster:
        await cluster.fill('a')
        assert cluster.log_size('a') > COUNT * len(TEXT)


@pytest.mark.parametrize('name', ['a', 'b'], ids=['leader', 'follower'])
@pytest.mark.parametrize('kind', LOCAL)
@needs_virtual_time
@pytest.mark.more
async def test_calls_are_refused_until_the_log_of_the_leader_has_room_again(kind, name):
    async def fill():
        for _ in range(COUNT):
            await caller.execute('measure', TEXT, timeout=0.5)

    async with Stallable('ab') as cluster:
        caller = kind(cluster[name])
        await cluster.hang('a', 'snapshot')
        with pytest.raises(Overloaded, match='log is full'):
            await fill()
        cluster.before_stop()
        await caller.execute('add', timeout=1)
