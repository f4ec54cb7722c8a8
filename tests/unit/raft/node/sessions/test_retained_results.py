"""Results that clients do not acknowledge are given up when they need too much memory.

A command is still applied only once (thesis §6.3).
"""

import asyncio
from typing import Any

import pytest

from consensual.raft import MessageKind
from consensual.raft.driver.background import results
from consensual.raft.errors import SessionLost
from tests.support.cluster import NodeCluster, cut
from tests.support.limits import RESULT_LIMIT, set_limits
from tests.support.marks import in_virtual_time

pytestmark = in_virtual_time

PROCESSORS = {'read': 'x'.__mul__}
"""A command that returns a text of a given length."""


async def call_once(cluster: NodeCluster, name: str, action: str, value: int) -> int:
    """Call a command as a client that leaves after it. Return the client's session."""
    session: int = await cluster[name].client_sessions.open_session(timeout=5.0).future
    await call(cluster, name, session, action, value)
    return session


async def call(cluster: NodeCluster, name: str, session: int, action: str, value: int) -> Any:
    """Send the first command of a session, perhaps once more, and return its result."""
    return (
        await cluster[name]
        .client_sessions.execute(
            action, f'{value}', session=session, sequence=0, lowest=0, timeout=5.0
        )
        .future
    )


async def snapshot_sizes(cluster: NodeCluster) -> list[int]:
    """Return the size of a new snapshot of each node."""
    await cluster.until_equal()
    for node in cluster.nodes.values():
        await node.take_snapshot()
    return [node.metrics().snapshot_size for node in cluster.nodes.values()]


@pytest.mark.more
async def test_results_of_clients_that_have_left_are_limited_in_total() -> None:
    """Those of the clients that were active last are kept."""
    async with NodeCluster('abc', processors=PROCESSORS) as cluster:
        size = RESULT_LIMIT // 10
        sessions = [await call_once(cluster, name, 'read', size) for name in 'abc' * 10]
        await asyncio.sleep(1.0)
        assert min(await snapshot_sizes(cluster)) > 0.8 * RESULT_LIMIT
        assert max(await snapshot_sizes(cluster)) < 1.1 * RESULT_LIMIT
        assert len(await call(cluster, 'a', sessions[-1], 'read', size)) == size
        with pytest.raises(SessionLost):
            await call(cluster, 'b', sessions[0], 'read', size)


async def test_command_whose_result_was_given_up_is_not_applied_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    set_limits(monkeypatch, result_limit=0)
    monkeypatch.setattr(results, 'COUNTED_SIZE', 0)
    async with NodeCluster('abc') as cluster:
        session = await call_once(cluster, 'a', 'add', 7)
        await asyncio.sleep(1.0)
        for name in 'abc':
            with pytest.raises(SessionLost):
                await call(cluster, name, session, 'add', 7)
        await cluster.until_equal()
        assert [ledger.entries for ledger in cluster.ledgers.values()] == [[7]] * 3


async def test_small_results_are_kept_however_many_there_are(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Every session has a share of the limit, which the large results of others do not reduce."""
    set_limits(monkeypatch, result_limit=100 * 1024)
    async with NodeCluster('abc', processors=PROCESSORS) as cluster:
        small = await call_once(cluster, 'a', 'read', 10)
        for _ in range(5):
            await call_once(cluster, 'a', 'read', 50 * 1024)
        await asyncio.sleep(1.0)
        assert await call(cluster, 'b', small, 'read', 10) == 'x' * 10


@pytest.mark.parametrize('name', 'abc')
async def test_results_of_a_client_that_has_ended_are_dropped(name: str) -> None:
    """Whichever member it was connected to, and also if that one cannot reach the leader at first.

    Small results are not worth an entry in the log.
    """
    async with NodeCluster('abc', processors=PROCESSORS) as cluster:
        large, small = [await call_once(cluster, name, 'read', size) for size in (10**6, 10)]
        before = cluster.leader.status.last_index
        cluster.network.add(cut, kinds=[MessageKind.PROPOSE])
        for session in large, small:
            cluster[name].client_sessions.close_session(session)
        await asyncio.sleep(0.5)
        cluster.network.heal()
        await asyncio.sleep(2.0)
        assert cluster.leader.status.last_index == before + 1
        assert max(await snapshot_sizes(cluster)) < 1000
        with pytest.raises(SessionLost):
            await call(cluster, name, large, 'read', 10**6)


async def test_all_results_are_kept_beside_nodes_of_release_1(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """They do not acknowledge results in the place of others."""
    monkeypatch.setattr('consensual.raft.node.describe', lambda *_: None)
    set_limits(monkeypatch, result_limit=0)
    monkeypatch.setattr(results, 'COUNTED_SIZE', 0)
    async with NodeCluster('abc', processors=PROCESSORS) as cluster:
        assert cluster['a'].status.in_use == 'consensual 1'
        session = await call_once(cluster, 'a', 'read', 5000)
        cluster['a'].client_sessions.close_session(session)
        await asyncio.sleep(2.0)
        assert await call(cluster, 'b', session, 'read', 5000) == 'x' * 5000
