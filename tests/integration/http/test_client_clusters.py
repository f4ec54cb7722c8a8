"""A client sends its calls only to nodes of one cluster, even if a seed has left that cluster.

Seeds are the URLs that the client gets at its creation. The action `add` appends a value to a list,
and returns the length of the list.
"""

import asyncio
from random import Random

import pytest

from consensual.http.client.client import Client
from consensual.raft.errors import NoLeader, OutcomeUnknown
from tests.support.cluster import hang
from tests.support.http.client_clusters import Load, ServedCluster
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio


async def test_client_uses_another_cluster_only_after_a_call_has_timed_out() -> None:
    """The only node is reset, and creates a new cluster. Another client opens a session there.

    This session has the same number as the one that the first client had in the old cluster. If the
    first client still used that number, the node would confuse the commands of both clients.
    """
    async with ServedCluster(1) as cluster, Client(cluster.seeds, timeout=0.5) as client:
        assert await client.execute('add', 1, timeout=60) == 1
        node = cluster.members[0].node
        # Leave the cluster, reset the node, and create a new cluster.
        assert [await node.detach(), await node.reset(), await node.solo()] == [None] * 3
        async with Client(cluster.seeds) as other:
            for n in range(3):
                assert await other.execute('add', [n]) == n + 1
            with pytest.raises(NoLeader, match='is in another cluster'):
                await client.execute('add', 'lost', timeout=2.0)
            assert await client.execute('add', 2, timeout=60) == 4
        assert cluster.members[0].ledger.entries == [[0], [1], [2], 2]


async def test_command_that_may_have_been_applied_is_not_sent_to_another_cluster() -> None:
    """Only the cluster that received the command can recognise it as a duplicate.

    The client therefore searches for a node of this cluster until the command has timed out.
    """
    async with ServedCluster(3) as cluster, Client(cluster.seeds, timeout=0.5) as client:
        await client.execute('add', 1, timeout=60)
        await until(lambda: client.url == cluster.leader.url)
        leader, (separate, other) = cluster.leader, cluster.followers
        # The leader appends this command, but cannot commit it.
        cluster.network.cut_off(leader.url.authority, fault=hang)
        uncommitted = asyncio.create_task(client.execute('add', 2, timeout=4.0))
        await until(lambda: leader.node.status.last_index > separate.node.status.last_index)
        # The client can now reach only a node that has created another cluster.
        assert await separate.node.solo() is None
        await leader.close()
        await other.close()
        with pytest.raises(NoLeader):
            await client.execute('add', 'lost', timeout=1.0)
        with pytest.raises(OutcomeUnknown, match='another cluster'):
            await uncommitted
        assert await client.execute('add', 3, timeout=60) == 2
        assert separate.ledger.entries == [1, 3]


@pytest.mark.parametrize('is_in_another_cluster', [False, True])
async def test_detached_seed_is_not_used_when_the_leader_is_lost(
    is_in_another_cluster: bool,
) -> None:
    """The client finds the next leader among the members. No call fails or goes to the old seed.

    is_in_another_cluster: whether the detached seed has created a cluster of its own.
    """
    async with ServedCluster(4) as cluster:
        detached = cluster.followers[0]
        assert await cluster.leader.node.detach_nodes([detached.url]) is None
        await until(lambda: detached.node.status.role == 'detached')
        cluster.members.remove(detached)  # `until_equal` must not wait for it
        async with Client([detached.url, *cluster.seeds], random=Random(1)) as client:
            load = Load(client, 20)
            await until(lambda: load.done)
            if is_in_another_cluster:
                assert await detached.node.solo() is None
            for _ in range(6):
                old = cluster.leader
                cluster.network.cut_off(old.url.authority)
                await old.close()
                await load.wait_for(50)
                cluster.network.heal()
                await old.open()
            await load.end()
        await cluster.until_equal()
        load.check_applied_once(cluster.leader.ledger.entries)
        assert detached.ledger.entries == []
        cluster.members.append(detached)  # so that it is stopped at the end


async def test_client_reconnects_to_the_same_node_if_no_other_is_reachable() -> None:
    """After a lost connection it tries other nodes first, but their ports are closed."""
    async with ServedCluster(3) as cluster, Client(cluster.seeds) as client:
        assert await client.execute('add', 1) == 1
        await until(lambda: client.url == cluster.leader.url)
        for member in cluster.followers:
            await member.close()
        await cluster.leader.close()
        await cluster.leader.open()
        assert await client.execute('add', 2) == 2


async def test_client_with_one_seed_leaves_an_isolated_leader() -> None:
    """The seed is still reachable, and knows the next leader."""
    async with ServedCluster(3) as cluster, Client([cluster.followers[0].url]) as client:
        old = cluster.leader
        assert await client.execute('add', 1) == 1
        await until(lambda: client.url == old.url)
        cluster.network.cut_off(old.url.authority, fault=hang)
        assert await client.execute('add', 2, timeout=60) == 2


async def test_client_reconnects_to_a_leader_that_is_not_a_seed() -> None:
    """All seeds may have left the cluster since the client was opened."""
    async with ServedCluster(2) as cluster:
        leader, seed = cluster.leader, cluster.followers[0]
        async with Client([seed.url]) as client:
            assert await client.execute('add', 1) == 1
            await until(lambda: client.url == leader.url)
            await seed.close()
            await leader.close()
            await leader.open()
            assert await client.execute('add', 2) == 2


async def test_client_uses_another_cluster_although_the_lost_leader_was_not_a_seed() -> None:
    """The cluster was replaced by a new one, which only the seed belongs to."""
    async with ServedCluster(2) as cluster:
        leader, seed = cluster.leader, cluster.followers[0]
        async with Client([seed.url], timeout=0.5) as client:
            assert await client.execute('add', 1, timeout=60) == 1
            await until(lambda: client.url == leader.url)
            assert await seed.node.solo() is None
            await leader.close()
            with pytest.raises(NoLeader, match='is in another cluster'):
                await client.execute('add', 'lost', timeout=2.0)
            assert await client.execute('add', 2, timeout=60) == 2
        assert seed.ledger.entries == [1, 2]
