"""Commands are applied once, although the session of their node was evicted (thesis §6.3)."""

import asyncio
from collections.abc import Awaitable

import pytest

from consensual.raft import MessageKind, Node
from consensual.raft.errors import OutcomeUnknown, SessionLost
from tests.support.cluster import (
    ELECTION_TIMEOUT,
    HEARTBEAT,
    Deliver,
    NodeCluster,
    cut,
    delay,
    delay_reply,
    lose_reply,
)
from tests.support.limits import set_limits
from tests.support.marks import in_virtual_time, needs_virtual_time
from tests.unit.raft.node.callers import CLIENTS, ClientSingle, Single, start
from tests.unit.raft.node.snapshotting_cluster import SnapshottingCluster

pytestmark = in_virtual_time

ENTRIES = [MessageKind.APPEND_ENTRIES, MessageKind.INSTALL_SNAPSHOT]
"""The messages from which a follower receives entries and snapshots."""

CAPACITY = 1024
"""Number of sessions that a cluster keeps."""


async def evict_all_sessions(node: Node) -> None:
    """Open as many new sessions as there is room for, so that all earlier ones are evicted."""
    await asyncio.gather(
        *(node.client_sessions.open_session(timeout=5.0).future for _ in range(CAPACITY))
    )


async def outcome_of(call: Awaitable[int]) -> object:
    """Return the result of a command, or `OutcomeUnknown` if it raised that."""
    try:
        return await call
    except OutcomeUnknown:
        return OutcomeUnknown


async def test_commands_of_an_idle_node_are_applied_in_a_new_session() -> None:
    """The commands were never sent in the evicted session, so they cannot have been applied."""
    async with NodeCluster('abc') as cluster:
        for name in 'abc':
            await cluster[name].execute('add', name)
        await evict_all_sessions(cluster['a'])
        for name in 'abc':
            results = await asyncio.gather(*(cluster[name].execute('add', n) for n in range(5)))
            assert len(set(results)) == 5
        await cluster.until_equal()
        assert len(cluster.ledgers['a'].entries) == 3 + 15


@pytest.mark.parametrize('fault', [delay(3 * HEARTBEAT), lose_reply])
async def test_commands_sent_during_the_eviction_are_applied_once(fault: object) -> None:
    """The commands arrive late, or are sent again because the reply was lost.

    All copies name the evicted session, so none is applied. Then the node sends the commands in a
    new one.
    """
    async with NodeCluster('abc') as cluster:
        follower = cluster.followers[0]
        await follower.execute('add', 'before')
        name = cluster.name_of(follower)
        evicting = asyncio.create_task(evict_all_sessions(cluster.leader))
        rule = cluster.network.add(fault, sender=name, kinds=[MessageKind.PROPOSE])  # type: ignore[arg-type]
        calls = [asyncio.create_task(follower.execute('add', n)) for n in range(20)]
        await evicting
        await asyncio.sleep(2 * HEARTBEAT)
        cluster.network.remove(rule)
        await asyncio.gather(*calls)
        await cluster.until_equal()
        entries = cluster.ledgers[name].entries
        assert sorted(entries[1:]) == [*range(20)]


async def test_commands_are_applied_once_if_the_leader_changes_after_the_eviction() -> None:
    """The commands are sent to both leaders, in the evicted session."""
    async with NodeCluster('abc') as cluster:
        follower, other = cluster.followers
        await follower.execute('add', 'before')
        leader = cluster.name_of(cluster.leader)
        await evict_all_sessions(cluster.leader)
        cluster.network.add(cut, sender=leader, kinds=[MessageKind.APPEND_ENTRIES])
        calls = [asyncio.create_task(follower.execute('add', n, timeout=60)) for n in range(20)]
        await cluster.until(lambda: other.status.leader not in (None, cluster[leader].url))
        cluster.network.heal()
        await asyncio.gather(*calls)
        await cluster.until_equal()
        assert sorted(cluster.ledgers[leader].entries[1:]) == [*range(20)]


async def test_outcome_is_unknown_if_a_snapshot_may_contain_the_command() -> None:
    """A command that may have been applied must not be sent again in a new session.

    Here it was applied and its session was evicted, but the node that sent it received a snapshot
    instead of these entries.
    """
    async with SnapshottingCluster('abc') as cluster:
        follower = cluster.followers[0]
        name, others = cluster.name_of(follower), [*cluster.nodes.values()]
        others.remove(follower)
        await follower.execute('add', 'before')
        await cluster.until_equal()
        cluster.network.add(cut, receiver=name, kinds=ENTRIES)
        applied = asyncio.create_task(outcome_of(follower.execute('add', 'x', timeout=60)))
        await cluster.until(lambda: 'x' in cluster.ledgers[cluster.name_of(others[0])].entries)
        # After this time without a reply, the others do not keep entries for the follower.
        await asyncio.sleep(3 * ELECTION_TIMEOUT)
        await evict_all_sessions(others[0])
        for node in others:
            await node.take_snapshot()
        assert not applied.done()
        cluster.network.heal()
        assert await applied is OutcomeUnknown
        await follower.execute('add', 'y')
        await cluster.until_equal()
        assert [cluster.ledgers[name].entries.count(text) for text in 'xy'] == [1, 1]
        assert cluster.ledgers[name].restored


async def test_session_opened_after_a_snapshot_does_not_count_as_evicted() -> None:
    """A lagging node gets the snapshot first, and then the entry that opens the session."""
    async with SnapshottingCluster('abc') as cluster:
        follower = cluster.followers[0]
        name, others = cluster.name_of(follower), [*cluster.nodes.values()]
        others.remove(follower)
        cluster.network.add(cut, receiver=name, kinds=ENTRIES)
        # After this time without a reply, the others do not keep entries for the follower.
        await asyncio.sleep(3 * ELECTION_TIMEOUT)
        await cluster.fill(cluster.name_of(others[0]))  # adds entries, which a snapshot then covers
        for node in others:
            await node.take_snapshot()
        session = await others[0].client_sessions.open_session(timeout=5.0).future
        call = follower.client_sessions.execute(
            'add', '7', session=session, sequence=0, lowest=0, timeout=60.0
        )
        cluster.network.heal()
        # The follower sends the command before the snapshot arrives.
        cluster.network.add(delay(HEARTBEAT), receiver=name, kinds=[MessageKind.INSTALL_SNAPSHOT])
        assert isinstance(await call.future, int)
        assert cluster.ledgers[name].restored


@pytest.mark.parametrize('kind', CLIENTS)
async def test_only_the_client_whose_session_was_evicted_is_rejected(
    kind: type[ClientSingle], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Both commands have the same number. The node must not move either to its own session."""
    set_limits(monkeypatch, session_limit=1)
    async with NodeCluster('a') as cluster:
        evicted, other = kind(cluster['a']), kind(cluster['a'])
        for client in evicted, other:
            await client.execute('add', 'first')
        error, result = await asyncio.gather(
            evicted.execute('add', 'x'), other.execute('add', 'y'), return_exceptions=True
        )
        assert (type(error), result) == (SessionLost, 3)
        assert await cluster['a'].query('entries') == ['first', 'first', 'y']


@needs_virtual_time
async def test_unsent_command_of_a_client_is_sent_although_its_node_changes_sessions(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """It waits behind the proposal whose rejection shows that the node's session was evicted."""
    set_limits(monkeypatch, session_limit=2)
    async with NodeCluster('ab') as cluster:
        node = cluster['b']
        client = ClientSingle(node)
        for caller in Single(node), ClientSingle(node), client:
            await caller.execute('add', 'first')
        cluster.network.add(delay_reply(HEARTBEAT), kinds=[MessageKind.PROPOSE])
        cluster.network.add(delay(2 * HEARTBEAT), kinds=[MessageKind.PROPOSE])
        calls = await start(node.execute('add', 'x')), client.execute('add', 'y')
        assert sorted(await asyncio.gather(*calls)) == [4, 5]


@needs_virtual_time
async def test_proposal_may_fail_while_its_command_waits_for_a_new_session(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    errors = []

    async def record_errors(deliver: Deliver) -> object:
        try:
            return await delay(4 * HEARTBEAT)(deliver)
        except Exception as error:
            errors.append(error)
            raise

    async def fail_late(deliver: Deliver) -> None:
        cluster.network.heal()
        cluster.network.add(record_errors, kinds=[MessageKind.PROPOSE])
        await lose_reply(lambda: delay_reply(HEARTBEAT)(deliver))

    set_limits(monkeypatch, session_limit=1)
    async with NodeCluster('ab') as cluster:
        for name in 'ba':
            await cluster[name].execute('add')
        cluster.network.add(fail_late, kinds=[MessageKind.PROPOSE])
        assert (await cluster['b'].execute('add'), errors) == (3, [])
