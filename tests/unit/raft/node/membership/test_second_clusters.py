"""No second cluster forms by accident, and no node ends up in a cluster that it did not list."""

import asyncio

import pytest

from consensual.raft import MessageKind
from consensual.raft.admin.founding import listen_for_members
from consensual.raft.errors import AlreadyMember, NotMember, StorageMismatch, WrongLoop
from tests.support.cluster import (
    ELECTION_TIMEOUT,
    HEARTBEAT,
    NodeCluster,
    cut,
    delay_reply,
    names_of,
    urls_of,
)
from tests.support.marks import in_virtual_time, needs_virtual_time

pytestmark = [*in_virtual_time, needs_virtual_time]

LONG = 20 * ELECTION_TIMEOUT
"""Seconds after which every election, join and claim has ended."""


async def restart(cluster, name, peers=''):
    node = cluster.recover(name, peers=urls_of(peers))
    await node.start()
    return node


async def start_empty(cluster, name, peers=''):
    if name in cluster.nodes:
        cluster.crash(name)
    node = cluster.make(name, peers=urls_of(peers))
    await node.start()
    return node


# `solo` after a restart.


async def test_solo_is_refused_on_a_node_that_has_restarted_as_a_member():
    async with NodeCluster('abc') as cluster:
        a = await restart(cluster, 'a')
        before = a.status.cluster_id
        with pytest.raises(AlreadyMember, match=r'with b, c.*peers=.*force=True'):
            await a.operations.solo()
        assert 'force=True' in await a.solo()
        assert (a.status.cluster_id, names_of(a.status.voters)) == (before, 'abc')

        assert await a.solo(force=True) is None
        assert names_of(a.status.voters) == 'a'


async def test_solo_is_refused_on_a_restarted_node_that_awaits_readmission():
    async with NodeCluster('abc') as cluster:
        old_copy = cluster.storages['c'].copy_after_crash()
        await cluster['c'].execute('add', 1)
        await cluster.until_equal()
        cluster.crash('c')
        cluster.network.add(cut, receiver='c', kinds=[MessageKind.INQUIRE])
        cluster.crash('b')
        await cluster.make('c', storage=old_copy).start()
        await cluster.until(lambda: cluster['c'].status.awaits_readmission)
        c = await restart(cluster, 'c')
        assert c.status.awaits_readmission
        assert 'force=True' in await c.solo()


async def test_solo_separates_a_member_that_has_joined_since_its_start():
    async with NodeCluster('a', idle='bc') as cluster:
        a = await restart(cluster, 'a')
        await a.operations.attach_nodes(urls_of('bc'))
        assert [await cluster['c'].solo(), await a.solo()] == [None, None]


@pytest.mark.parametrize('leaving', 'ab')
async def test_solo_needs_no_force_once_the_cluster_is_left_behind(leaving):
    async with NodeCluster('ab') as cluster:
        a = await restart(cluster, 'a')
        await a.operations.detach_nodes(urls_of(leaving))
        await asyncio.sleep(LONG)
        assert await a.solo() is None


# An empty node at the address of another cluster's member.


async def test_unlisted_leader_does_not_take_an_empty_node():
    async with NodeCluster('abc') as cluster:
        await cluster['a'].execute('add', 'of the old cluster')
        d = await start_empty(cluster, 'd', 'd')
        await d.execute('add', 'of the listed cluster')
        cluster.network.cut_off('d')
        c = await start_empty(cluster, 'c', 'cd')
        await asyncio.sleep(LONG)
        assert c.status.cluster_id is None

        cluster.network.heal()
        await c.ensure_linearizable()
        assert cluster.ledgers['c'].entries == ['of the listed cluster']


@pytest.mark.parametrize('peers', ['', 'ac', 'bc'])
async def test_empty_member_is_readmitted_unless_it_lists_only_strangers(peers):
    async with NodeCluster('abc') as cluster:
        await cluster['a'].execute('add', 1)
        await start_empty(cluster, 'c', peers)
        await asyncio.sleep(LONG)
        assert cluster.ledgers['c'].entries == [1]


async def test_leader_that_a_distant_peer_has_named_readmits_an_empty_member():
    """The peer's reply of each round arrives just before the next round discards it."""
    async with NodeCluster('abc') as cluster:
        await cluster['a'].execute('add', 1)
        cluster.network.add(delay_reply(ELECTION_TIMEOUT - 0.001), sender='c', receiver='b')
        await asyncio.sleep(HEARTBEAT / 2)
        await start_empty(cluster, 'c', 'bc')
        await asyncio.sleep(LONG)
        assert cluster.ledgers['c'].entries == [1]


@pytest.mark.parametrize('stranger', 'ad', ids=['the stranger would found', 'the member would'])
async def test_no_cluster_forms_with_a_node_that_an_unlisted_leader_counts_on(stranger):
    async with NodeCluster('bce') as cluster:
        c = await start_empty(cluster, 'c', 'c' + stranger)
        await asyncio.sleep(2 * ELECTION_TIMEOUT)
        other = await start_empty(cluster, stranger, 'c' + stranger)
        await asyncio.sleep(LONG)
        assert (c.status.cluster_id, other.status.cluster_id) == (None, None)
        assert 'add b to the peers. To form a new one, detach c' in c.status.obstacles[0]

        await cluster['b'].operations.detach_nodes(urls_of('c'))
        assert await c.execute('add', 1, timeout=LONG) == 1
        assert c.status.cluster_id != cluster['b'].status.cluster_id


async def test_claim_on_an_empty_node_outlasts_an_election():
    async with NodeCluster('abcde') as cluster:
        cluster.crash('e')
        d = await start_empty(cluster, 'd', 'de')
        await asyncio.sleep(2 * ELECTION_TIMEOUT)
        await restart(cluster, 'a')
        await start_empty(cluster, 'e', 'de')
        await asyncio.sleep(LONG)
        assert d.status.cluster_id is None


@pytest.mark.parametrize('name', 'de', ids=['the founder', 'its peer'])
async def test_empty_node_that_restarts_listens_for_its_claimant_again(name):
    async with NodeCluster('abcde') as cluster:
        (other,) = {*'de'} - {name}
        cluster.crash(other)
        await start_empty(cluster, name, 'de')
        await asyncio.sleep(2 * ELECTION_TIMEOUT + HEARTBEAT / 2)
        await restart(cluster, name, 'de')
        await start_empty(cluster, other, 'de')
        await asyncio.sleep(LONG)
        assert [cluster[it].status.cluster_id for it in 'de'] == [None, None]


@pytest.mark.parametrize('restarted', ['a', 'b', 'ab'])
async def test_empty_nodes_that_restart_bootstrap_a_round_later(restarted, caplog):
    async with NodeCluster('') as cluster:
        for name in restarted:
            await start_empty(cluster, name)
            await asyncio.sleep(HEARTBEAT)
        for name in 'ab':
            await (restart if name in restarted else start_empty)(cluster, name, 'ab')
        assert await cluster['b'].execute('add', 1, timeout=2 * ELECTION_TIMEOUT + HEARTBEAT) == 1
        assert [it.message for it in caplog.records if it.levelname == 'WARNING'] == []


async def bootstrap_unnoticed(cluster, *, seconds):
    """Let d and e lose their data, and form a cluster that the leader misses for that time."""
    rule = cluster.network.add(cut, sender='a', receiver='d')
    other = cluster.network.add(cut, sender='a', receiver='e')
    for name in 'de':
        await start_empty(cluster, name, 'de')
    await cluster['d'].ensure_linearizable()
    await asyncio.sleep(seconds)
    cluster.network.remove(rule)
    cluster.network.remove(other)
    await asyncio.sleep(LONG)


async def test_cluster_that_is_claimed_just_after_its_bootstrap_refuses_calls():
    async with NodeCluster('abcde') as cluster:
        await bootstrap_unnoticed(cluster, seconds=ELECTION_TIMEOUT)
        for name in 'de':
            with pytest.raises(NotMember, match=r'second cluster.*of a.*a among its peers.*detach'):
                await cluster[name].execute('add', 1)

        await cluster['a'].operations.detach_nodes(urls_of('de'))
        await asyncio.sleep(LONG)
        assert await cluster['e'].execute('add', 1) == 1


async def test_founders_of_a_second_cluster_rejoin_as_advised():
    async with NodeCluster('abcde') as cluster:
        await cluster['a'].execute('add', 1)
        await bootstrap_unnoticed(cluster, seconds=0)
        for name in 'de':
            await start_empty(cluster, name, 'ade')
        await asyncio.sleep(LONG)
        assert [cluster.ledgers[name].entries for name in 'de'] == [[1], [1]]


@pytest.mark.parametrize('restarts', [False, True], ids=['claimed later', 'after a restart'])
async def test_established_cluster_keeps_serving_if_it_is_claimed(restarts):
    async with NodeCluster('abcde') as cluster:
        await bootstrap_unnoticed(cluster, seconds=LONG)
        if restarts:
            await restart(cluster, 'd', 'de')
            await asyncio.sleep(LONG)
        assert await cluster['d'].execute('add', 1) == 1
        assert 'split' in [problem.kind for problem in cluster['d'].problems()]


async def test_node_that_joins_a_new_cluster_keeps_serving_at_a_reused_address():
    async with NodeCluster('abc') as cluster:
        await (await start_empty(cluster, 'd', 'd')).execute('add', 1)
        c = await start_empty(cluster, 'c', 'cd')
        await asyncio.sleep(LONG)
        assert await c.execute('add', 2) == 2


# Nodes that first ran alone.


async def run_alone(cluster, names):
    for name in names:
        await (await start_empty(cluster, name, name)).execute('add', name)


@pytest.mark.parametrize('silence', [0, 3 * HEARTBEAT])
async def test_single_node_stops_if_a_listed_peer_is_in_another_cluster(silence):
    async with NodeCluster('') as cluster:
        await run_alone(cluster, 'ab')
        if silence:
            cluster.network.cut_off('a')
        b = await restart(cluster, 'b', 'ab')
        await asyncio.sleep(silence)
        cluster.network.heal()
        with pytest.raises(StorageMismatch, match='remove a from the peers'):
            await b.execute('add', 2)
        assert await cluster['a'].execute('add', 2) == 2

        assert await (await restart(cluster, 'b', 'b')).execute('add', 2) == 2


async def test_node_that_starts_later_does_not_stop_a_serving_one():
    async with NodeCluster('') as cluster:
        await run_alone(cluster, 'a')
        a = await restart(cluster, 'a', 'ab')
        await a.execute('add', 2)
        await run_alone(cluster, 'b')
        await asyncio.sleep(LONG)
        assert await a.execute('add', 3) == 3


async def test_member_of_a_larger_cluster_ignores_a_peer_in_another_cluster():
    async with NodeCluster('ac') as cluster:
        await run_alone(cluster, 'b')
        cluster.crash('c')
        a = await restart(cluster, 'a', 'abc')
        await asyncio.sleep(LONG)
        await restart(cluster, 'c')
        assert await a.execute('add', 1) == 1


async def test_single_node_grows_if_its_listed_peers_are_empty():
    async with NodeCluster('') as cluster:
        await run_alone(cluster, 'a')
        await restart(cluster, 'a', 'ab')
        b = await start_empty(cluster, 'b', 'ab')
        assert await b.execute('add', 2, timeout=LONG) == 2


@pytest.mark.parametrize('role', ['replica', 'former member'])
async def test_single_node_ignores_a_peer_that_does_not_vote_elsewhere(role):
    async with NodeCluster('') as cluster:
        await run_alone(cluster, 'ac')
        await cluster.make('b', voter=role != 'replica', peers=urls_of('bc')).ensure_linearizable()
        if role == 'former member':
            await cluster['b'].operations.leave()
        assert await (await restart(cluster, 'a', 'ab')).execute('add', 2) == 2


@pytest.mark.parametrize('how', ['detach', 'solo'])
async def test_single_node_ignores_a_peer_that_it_has_left_on_purpose(how):
    async with NodeCluster('ab') as cluster:
        operations = cluster['a'].operations
        await (operations.solo() if how == 'solo' else operations.detach_nodes(urls_of('b')))
        await run_alone(cluster, 'b')
        assert await (await restart(cluster, 'a', 'ab')).execute('add', 1) == 1


# A member that has lost its data, and calls `solo`.


async def solo_without_data(cluster, name):
    node = await start_empty(cluster, name)
    await node.operations.solo()
    await asyncio.sleep(LONG)
    return node


@pytest.mark.parametrize('restarts', [False, True], ids=['first start', 'solo at the next start'])
async def test_second_cluster_refuses_calls_until_the_first_detaches_its_address(restarts):
    async with NodeCluster('abc') as cluster:
        c = await solo_without_data(cluster, 'c')
        if restarts:
            c = await restart(cluster, 'c')
            await c.operations.solo()
            await asyncio.sleep(LONG)
        for call in c.execute('add', 1), c.ensure_linearizable():
            with pytest.raises(NotMember, match=r'second cluster.*of a.*without solo.*detach'):
                await call
        assert [problem.kind for problem in c.problems()] == ['split']
        assert c.client_sessions.is_stuck

        await cluster['a'].operations.detach_nodes(urls_of('c'))
        await cluster.until(lambda: not c.problems())
        assert await c.execute('add', 1) == 1


async def test_second_cluster_of_plain_processors_enqueues_nothing():
    said = []
    async with NodeCluster('abc') as cluster:
        cluster.crash('c')
        c = cluster.make('c', state_machine=None, processors={'say': said.append})
        await c.operations.solo()
        await asyncio.sleep(LONG)
        assert 'second cluster' in await c.enqueue('say', 1)
        assert said == []


async def test_second_cluster_is_forgotten_by_a_restart_without_files():
    async with NodeCluster('abc') as cluster:
        await cluster['a'].execute('add', 1)
        await solo_without_data(cluster, 'c')
        c = await start_empty(cluster, 'c')
        await asyncio.sleep(LONG)
        assert await c.execute('add', 2) == 2


async def test_second_cluster_rejoins_without_a_restart():
    async with NodeCluster('abc') as cluster:
        await cluster['a'].execute('add', 1)
        c = await solo_without_data(cluster, 'c')
        await c.operations.leave()
        with pytest.raises(NotMember, match='is not a member of a cluster'):
            await c.execute('add', 2)
        await c.operations.reset()
        await cluster.until(lambda: c.status.cluster_id and c.status.stable)
        assert (await c.execute('add', 2), c.problems()) == (2, [])


async def test_single_node_serves_after_a_stop_if_the_first_cluster_is_gone():
    async with NodeCluster('abc') as cluster:
        c = await solo_without_data(cluster, 'c')
        await c.stop()
        for name in 'ab':
            cluster.crash(name)
        await c.start()
        assert await c.execute('add', 1) == 1


async def test_single_node_serves_if_the_first_cluster_has_no_majority():
    async with NodeCluster('ab') as cluster:
        b = await start_empty(cluster, 'b')
        await b.operations.solo()
        for count in range(1, 30):
            assert await b.execute('add', 1) == count
            await asyncio.sleep(HEARTBEAT)


async def test_node_that_has_left_with_its_data_keeps_serving():
    async with NodeCluster('abc') as cluster:
        await cluster['c'].operations.solo()
        await cluster.until(cluster['c'].problems)
        assert await cluster['c'].execute('add', 1) == 1


async def test_larger_cluster_keeps_serving_at_a_reused_address():
    async with NodeCluster('abc', idle='d') as cluster:
        c = await solo_without_data(cluster, 'c')
        await c.operations.attach_nodes(urls_of('d'))
        assert await c.execute('add', 1) == 1
        assert 'split' in [problem.kind for problem in c.problems()]


# The wait before a cluster is created.


@pytest.mark.parametrize('names', ['ab', 'abc'])
async def test_wiped_founder_learns_that_it_is_a_member(names):
    async with NodeCluster(names) as cluster:
        a = await start_empty(cluster, 'a')
        async with listen_for_members(a.operations, 11 * HEARTBEAT) as member:
            assert member in list(names[1:])


async def test_notice_of_a_removal_does_not_make_an_empty_node_a_member():
    async with NodeCluster('abc') as cluster:
        cluster.crash('c')
        await cluster['a'].operations.detach_nodes(urls_of('c'))
        c = await start_empty(cluster, 'c')
        async with listen_for_members(c.operations, 11 * HEARTBEAT) as member:
            assert member == ''


@pytest.mark.parametrize('creates_cluster', [True, False])
async def test_calls_wait_while_a_node_listens_for_members(creates_cluster):
    async with NodeCluster('') as cluster:
        a = await start_empty(cluster, 'a')
        call = asyncio.create_task(a.execute('add', 1))
        async with listen_for_members(a.operations, 1) as member:
            assert (member, call.done()) == ('', False)
            if creates_cluster:
                await a.operations.solo()
        (outcome,) = await asyncio.gather(call, return_exceptions=True)
        assert outcome == 1 if creates_cluster else isinstance(outcome, NotMember)


# Forks.


async def test_node_that_has_run_in_the_parent_does_not_start_in_a_fork(monkeypatch):
    async with NodeCluster('a') as cluster:
        await cluster['a'].stop()
        monkeypatch.setattr('consensual.raft.driver.lifecycle.getpid', lambda: -1)
        with pytest.raises(WrongLoop, match='only after the fork'):
            await cluster['a'].start()
