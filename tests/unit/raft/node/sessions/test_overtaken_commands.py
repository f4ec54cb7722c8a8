"""Commands are applied once, although a later one of their session was applied first (thesis §6.3).

The leader drops large results by marking all commands up to them as finished. That includes an
earlier command that a leader has accepted and lost, and that its node will send again.
"""

import asyncio
from collections.abc import Awaitable
from typing import Any

import pytest

from consensual.raft import RELEASE, MessageKind, Node
from consensual.raft.core.versions import Program
from consensual.raft.errors import OutcomeUnknown, SessionLost
from tests.support.cluster import ELECTION_TIMEOUT, HEARTBEAT, Deliver, NodeCluster, answer, cut
from tests.support.limits import RESULT_LIMIT
from tests.support.marks import in_virtual_time
from tests.unit.raft.node.snapshotting_cluster import SnapshottingCluster

pytestmark = in_virtual_time

PROCESSORS = {'read': 'x'.__mul__}
"""A command that returns a string of a given length."""

PROPOSE = [MessageKind.PROPOSE]


async def start(call: Awaitable[Any]) -> 'asyncio.Future[Any]':
    """Start a call, and let its node send it."""
    future = asyncio.ensure_future(call)
    await asyncio.sleep(HEARTBEAT)
    return future


async def accept_and_lose(
    cluster: NodeCluster, node: Node, call: Awaitable[Any]
) -> 'asyncio.Future[Any]':
    """Start a call. Its node gets the reply of a leader that accepts it, but no log has it."""
    replies: list[Any] = []

    async def record(deliver: Deliver) -> Any:
        replies.append(await deliver())
        return replies[-1]

    cluster.network.add(record, kinds=PROPOSE)
    await node.execute('add', 'first')
    cluster.network.add(answer(replies[-1]), kinds=PROPOSE)
    future = await start(call)
    cluster.network.heal()
    return future


async def send_all_again(cluster: NodeCluster) -> None:
    """Change the leader, so that the nodes send all their pending commands again."""
    assert await cluster.leader.transfer_leadership(cluster.followers[1].url) is None
    cluster.network.heal()


async def entries_of(cluster: NodeCluster) -> list[list[str]]:
    """Return the sorted entries of each node's ledger, once all nodes have applied everything."""
    await asyncio.sleep(ELECTION_TIMEOUT)
    await cluster.until_equal()
    return [sorted(ledger.entries) for ledger in cluster.ledgers.values()]


@pytest.mark.parametrize('padding', [0, 30_000], ids=['in one batch', 'in two entries'])
async def test_overtaken_command_and_a_later_one_are_applied_once(padding: int) -> None:
    """The first is rejected, and gets a new number. The session still exists for the second."""
    async with NodeCluster('abc', processors=PROCESSORS) as cluster:
        node = cluster.followers[0]
        lost = await accept_and_lose(cluster, node, node.execute('add', 'lost', timeout=60))
        cluster.network.add(cut, receiver=cluster.name_of(node))
        large = await start(node.execute('read', RESULT_LIMIT + 1, timeout=60))
        cluster.network.add(cut, kinds=PROPOSE)
        text = 'next' + 'x' * padding
        later = await start(node.execute('add', text, timeout=60))
        await send_all_again(cluster)
        assert (await lost, len(await large), await later) == (3, RESULT_LIMIT + 1, 2)
        assert await entries_of(cluster) == [['first', 'lost', text]] * 3


async def execute_in_bulk(node: Node, action: str, parameters: Any) -> Any:
    [outcome] = [each async for each in node.execute_many([(action, parameters)])]
    return outcome.result()


@pytest.mark.parametrize('execute', [Node.execute, execute_in_bulk])
@pytest.mark.parametrize('release', [2, RELEASE])
async def test_command_that_its_stopping_node_has_marked_as_finished_is_applied_once(
    execute: Any, release: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The node closes its session, but goes on sending its commands until the leader replies."""

    async def reply_late(deliver: Deliver) -> Any:
        reply = await deliver()
        await asyncio.sleep(HEARTBEAT)
        return reply

    monkeypatch.setattr('consensual.raft.node.describe', lambda *_: Program(release=release))
    async with NodeCluster('abc', processors=PROCESSORS) as cluster:
        node, other = cluster.followers
        await execute(node, 'read', 0)  # opens the session
        lost = await accept_and_lose(cluster, node, execute(node, 'add', 'lost'))
        await execute(node, 'read', 5000)
        cluster.network.add(reply_late, kinds=PROPOSE)
        stopping = asyncio.ensure_future(node.stop())
        await asyncio.sleep(HEARTBEAT / 10)
        cluster.network.heal()
        await send_all_again(cluster)
        assert {await execute(node, 'add', 'next'), await lost} == {2, 3}
        await stopping
        await other.ensure_linearizable()
        assert sorted(cluster.ledgers[cluster.name_of(other)].entries) == ['first', 'lost', 'next']


@pytest.mark.more
async def test_overtaken_command_is_not_sent_again_if_a_snapshot_may_contain_it() -> None:
    """The snapshot shows only that it is finished. The later command keeps its number."""
    async with SnapshottingCluster('abc', processors=PROCESSORS) as cluster:
        node, leader = cluster.followers[0], cluster.leader
        lost = await accept_and_lose(cluster, node, node.execute('add', 'lost', timeout=60))
        cluster.network.add(cut, receiver=cluster.name_of(node))
        large = await start(node.execute('read', RESULT_LIMIT + 1, timeout=60))
        later = await start(node.execute('add', 'next', timeout=60))
        # After this time without a reply, the leader does not keep entries for the node.
        await asyncio.sleep(3 * ELECTION_TIMEOUT)
        await cluster.fill(cluster.name_of(leader))
        await leader.take_snapshot()
        cluster.network.heal()
        for call in lost, large:
            with pytest.raises(OutcomeUnknown, match='its result was dropped'):
                await call
        assert await later == 2
        await cluster.until_equal()
        assert cluster.ledgers[cluster.name_of(node)].entries[:3] == ['first', 'next', 0]


async def test_only_the_overtaken_command_of_a_client_is_rejected() -> None:
    async with NodeCluster('abc', processors=PROCESSORS) as cluster:
        node = cluster.followers[0]
        session = await node.client_sessions.open_session(timeout=5.0).future

        async def send(sequence: int, action: str, text: str) -> Any:
            return await node.client_sessions.execute(
                action, text, session=session, sequence=sequence, lowest=0, timeout=60.0
            ).future

        lost = await accept_and_lose(cluster, node, send(0, 'add', '"lost"'))
        await send(1, 'read', f'{RESULT_LIMIT + 1}')
        cluster.network.add(cut, kinds=PROPOSE)
        later = await start(send(2, 'add', '"next"'))
        await send_all_again(cluster)
        with pytest.raises(SessionLost, match='is marked as finished'):
            await lost
        assert await later == 2
        assert await entries_of(cluster) == [['first', 'next']] * 3


@pytest.mark.more
async def test_no_command_is_overtaken_while_protocol_2_is_active(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A node of release 2 would take the rejection for an eviction, and repeat other commands.

    So the leader keeps the later results until the missing command is applied, under its number.
    """
    monkeypatch.setattr('consensual.raft.node.describe', lambda *_: Program(release=2))
    async with SnapshottingCluster('abc', processors=PROCESSORS) as cluster:
        node = cluster.followers[0]
        session = await node.client_sessions.open_session(timeout=5.0).future

        async def send(sequence: int, action: str, text: str) -> Any:
            return await node.client_sessions.execute(
                action, text, session=session, sequence=sequence, lowest=0, timeout=5.0
            ).future

        await send(0, 'add', '"first"')
        await send(2, 'read', f'{RESULT_LIMIT + 1}')
        await asyncio.sleep(2.0)
        assert await send(1, 'add', '"late"') == 2
        await asyncio.sleep(2.0)
        await node.take_snapshot()
        assert node.metrics().snapshot_size < 1000
