"""The manual's advice for failures that a new node cannot foresee."""

import asyncio
from contextlib import suppress

import pytest

from consensual.raft.errors import ConsensualError
from tests.support.cluster import HEARTBEAT, NodeCluster, names_of, urls_of
from tests.support.ledger import Ledger
from tests.support.marks import in_virtual_time, needs_virtual_time
from tests.unit.raft.node.membership.older_nodes import for_each_growth, look_later, older_ledger

pytestmark = [*in_virtual_time, needs_virtual_time, pytest.mark.more]

PROCESSORS = {'look later': look_later}


def choose_survivor(nodes):
    return max(nodes, key=lambda node: (node.status.commit_index, node.status.last_index))


async def hide_timer_in_snapshot(node):
    await node.execute('add', 'kept')
    await node.execute('look later', 5)
    await node.operations.take_agreed_snapshot()


@pytest.mark.parametrize('cause', ['none', 'restore', 'timer'])
async def test_replica_shows_whether_it_can_be_promoted(cause, caplog):
    async with NodeCluster('a', processors=PROCESSORS) as cluster:
        await hide_timer_in_snapshot(cluster['a'])
        x = cluster.make('x', state_machine=older_ledger() if cause == 'timer' else Ledger())
        if cause == 'restore':
            cluster.ledgers['x'].on_restore = lambda: 1 / 0
        await cluster['a'].operations.attach_nodes([x.url], voter=False)
        await cluster.until(lambda: x.status.leader or x.status.failure)
        with suppress(ConsensualError):
            await x.ensure_linearizable()
            if 'timer' not in [problem.kind for problem in x.problems()]:
                await cluster['a'].operations.promote([x.url])
        assert names_of(cluster['a'].status.voters) == ('ax' if cause == 'none' else 'a')
        assert ('is missing commands' in caplog.text) == (cause == 'timer')


@for_each_growth
@pytest.mark.parametrize('has_files', [True, False])
async def test_cluster_recovers_from_new_voters_that_stopped(has_files, members, down, new):
    async with NodeCluster(members, processors=PROCESSORS) as cluster:
        await hide_timer_in_snapshot(cluster['a'])
        for name in down:
            cluster.crash(name)
        for name in new:
            cluster.make(name, state_machine=older_ledger())
        await cluster['a'].operations.attach_nodes(urls_of(new))
        await cluster.until(lambda: not cluster.leaders)
        if has_files:
            for name in new:
                await cluster.recover(name).start()
        else:
            best = choose_survivor(cluster[name] for name in members if name not in down)
            others = [name for name, node in cluster.nodes.items() if node is not best]
            for name in others:
                cluster.crash(name)
            await best.operations.solo()
            await best.operations.attach_nodes([cluster.make(name).url for name in others])
        assert await cluster['x'].execute('add', 0) == 3
        assert cluster.ledgers['x'].entries[0] == 'kept'


async def test_last_index_finds_the_survivor_with_a_write_that_it_does_not_know_to_be_committed():
    async with NodeCluster('abcde') as cluster:
        await cluster['a'].execute('add', 'first')
        await asyncio.sleep(2 * HEARTBEAT)
        cluster.network.cut_off('d')
        await cluster['a'].execute('add', 'last')
        for name in 'abc':
            cluster.crash(name)
        assert cluster['d'].status.commit_index == cluster['e'].status.commit_index
        best = choose_survivor(cluster.nodes.values())
        await best.operations.solo()
        assert await best.query('entries', None) == ['first', 'last']


@pytest.mark.parametrize('has_files', [True, False])
async def test_change_ends_when_a_learner_in_a_crash_loop_is_stopped_and_detached(has_files):
    async with NodeCluster('a') as cluster:
        a = cluster['a']
        await a.execute('look', 0)
        options = {'peers': urls_of('ax')}
        await cluster.make('x', state_machine=older_ledger(), **options).start()
        restart = cluster.recover if has_files else cluster.make
        for _ in range(20):
            await asyncio.sleep(3)
            assert not a.status.stable
            await restart('x', state_machine=older_ledger(), **options).start()
        cluster.crash('x')
        await a.operations.detach_nodes(urls_of('x'))
        assert (a.status.stable, names_of(a.status.voters)) == (True, 'a')
