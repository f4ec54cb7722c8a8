"""Commands of remote clients are applied once, whichever members receive them (thesis §6.3)."""

import asyncio
from random import Random
from typing import Any

import pytest

from consensual.raft import MessageKind, Node
from consensual.raft.errors import (
    ClusterError,
    InvalidParameters,
    NodeStopped,
    OutcomeUnknown,
    ProcessorFailed,
    SessionLost,
    TooLarge,
    UnknownAction,
)
from tests.support.cluster import (
    ELECTION_TIMEOUT,
    HEARTBEAT,
    Deliver,
    NodeCluster,
    cut,
    delay,
    hang,
    jitter,
    swallow_reply,
)
from tests.support.marks import in_virtual_time, seeds
from tests.unit.raft.node.callers import CLIENTS, ClientSingle

pytestmark = in_virtual_time


async def open_session(node: Node) -> int:
    """Open the session of a client, and return its id."""
    return await node.client_sessions.open_session(timeout=5.0).future


def submit(node: Node, session: int, sequence: int, value: int, **options: Any) -> Any:
    """Run the command `add` in the session of a client; return the future of its result.

    The result is the number of values that were added so far. The option `lowest` is the lowest
    sequence number whose result the client still needs.
    """
    numbers = {'lowest': 0, 'timeout': 5.0, **options}
    return node.client_sessions.execute(
        'add', str(value), session=session, sequence=sequence, **numbers
    ).future


@pytest.mark.parametrize('name', 'abc')
async def test_client_can_open_a_session_on_any_member(name: str) -> None:
    """The id of a session is the index of the entry that opened it."""
    async with NodeCluster('abc') as cluster:
        first = await open_session(cluster[name])
        second = await open_session(cluster['b'])
        assert 0 < first < second <= cluster.leader.status.commit_index
        assert await submit(cluster[name], first, sequence=0, value=7) == 1
        assert cluster.ledgers[name].entries == [7]


async def test_repeated_command_returns_its_first_result_on_every_member() -> None:
    """The session and the sequence number identify a command."""
    async with NodeCluster('abc') as cluster:
        session = await open_session(cluster['a'])
        outcomes = [await submit(cluster[name], session, sequence=0, value=7) for name in 'abcab']
        assert outcomes == [1] * 5
        await cluster.until_equal()
        assert [ledger.entries for ledger in cluster.ledgers.values()] == [[7]] * 3


async def test_repeated_command_fails_again_if_its_processor_failed() -> None:
    """The session table keeps exceptions like results."""
    async with NodeCluster('ab') as cluster:
        session = await open_session(cluster['a'])
        for name in 'ab':
            numbers = {'session': session, 'sequence': 0, 'lowest': 0}
            ticket = cluster[name].client_sessions.execute('fail', '7', **numbers, timeout=5.0)
            with pytest.raises(ProcessorFailed, match='no 7'):
                await ticket.future


async def test_concurrent_copies_of_a_command_get_the_same_result() -> None:
    """A client that lost its connection may send a command again before it is applied."""
    async with NodeCluster('abc') as cluster:
        follower = cluster.followers[0]
        session = await open_session(follower)
        futures = [submit(follower, session, sequence=0, value=7) for _ in range(3)]
        assert await asyncio.gather(*futures) == [1, 1, 1]
        assert follower.status.last_index == session + 1


async def test_command_completes_if_one_of_its_two_callers_abandons_it() -> None:
    async with NodeCluster('abc') as cluster:
        follower = cluster.followers[0]
        session = await open_session(follower)
        name = cluster.name_of(follower)
        rule = cluster.network.add(hang, sender=name)
        first = follower.client_sessions.execute(
            'add', '7', session=session, sequence=0, lowest=0, timeout=5.0
        )
        second = submit(follower, session, sequence=0, value=7)
        await asyncio.sleep(HEARTBEAT)
        first.abandon()
        cluster.network.remove(rule)
        assert await second == 1
        await cluster.until_equal()
        assert cluster.ledgers[name].entries == [7]


async def test_retry_on_another_node_after_a_leader_crash_is_applied_once() -> None:
    """The followers stored the command, but their replies to the crashed leader were lost."""
    async with NodeCluster('abc') as cluster:
        leader = cluster.name_of(cluster.leader)
        session = await open_session(cluster[leader])
        await cluster.until_equal()
        lost = submit(cluster[leader], session, sequence=0, value=7)
        cluster.network.add(swallow_reply, sender=leader)
        await asyncio.sleep(ELECTION_TIMEOUT / 2)
        assert not lost.done()  # without replies, the leader cannot commit the command
        cluster.crash(leader)
        cluster.network.heal()
        others = [name for name in 'abc' if name != leader]
        assert await submit(cluster[others[0]], session, sequence=0, value=7) == 1
        assert await submit(cluster[others[1]], session, sequence=0, value=7) == 1
        assert await submit(cluster[others[1]], session, sequence=1, value=8) == 2
        await cluster.until_equal(others)
        assert [cluster.ledgers[name].entries for name in others] == [[7, 8]] * 2


async def test_command_that_the_client_marked_as_completed_is_not_applied() -> None:
    """With `lowest`, a client says that it has the results of all commands with lower numbers.

    A copy of such a command that arrives late is refused.
    """
    async with NodeCluster('ab') as cluster:
        session = await open_session(cluster['a'])
        assert await submit(cluster['a'], session, sequence=3, value=7, lowest=3) == 1
        with pytest.raises(SessionLost, match='is marked as finished'):
            await submit(cluster['b'], session, sequence=2, value=8)
        await cluster.until_equal()
        assert cluster.ledgers['a'].entries == cluster.ledgers['b'].entries == [7]


async def test_sessions_may_use_the_same_sequence_numbers() -> None:
    """Three clients and the program of the node itself run commands at the same time."""
    async with NodeCluster('abc') as cluster:
        sessions = [await open_session(cluster['b']) for _ in range(3)]
        calls = [
            submit(cluster['b'], session, sequence=n, value=0)
            for n in range(20)
            for session in sessions
        ]
        results = await asyncio.gather(*(cluster['b'].execute('add', 1) for _ in range(20)), *calls)
        assert sorted(results) == list(range(1, 81))


async def test_client_command_opens_no_session_for_the_node() -> None:
    """A node opens a session of its own only for commands of its own program.

    So the log grows by two entries: one opens the session of the client, one is its command.
    """
    async with NodeCluster('a', idle='b') as cluster:
        await cluster['a'].attach_nodes([cluster['b'].url])
        last = cluster['b'].status.last_index
        session = await open_session(cluster['b'])
        assert await submit(cluster['b'], session, sequence=0, value=7) == 1
        assert cluster['b'].status.last_index == last + 2


@pytest.mark.parametrize('seed', seeds(quick=2, total=6))
async def test_retries_are_applied_once_despite_delays_and_changes_of_leader(seed: int) -> None:
    """A client sends each command to random members until it succeeds."""
    random = Random(seed)
    async with NodeCluster('abc') as cluster:
        cluster.network.add(jitter(random, HEARTBEAT))
        session = await open_session(cluster['a'])

        async def retry(sequence: int) -> int:
            while True:
                node = cluster[random.choice('abc')]
                try:
                    return await submit(
                        node, session, sequence, value=sequence, timeout=2 * ELECTION_TIMEOUT
                    )
                except SessionLost:
                    raise
                except (OutcomeUnknown, ClusterError):
                    await asyncio.sleep(HEARTBEAT)

        async def change_leaders() -> None:
            for _ in range(5):
                await asyncio.sleep(random.uniform(0, ELECTION_TIMEOUT))
                await cluster[random.choice('abc')].transfer_leadership()

        async with asyncio.TaskGroup() as group:
            group.create_task(change_leaders())
            calls = [group.create_task(retry(n)) for n in range(40)]
        assert sorted(call.result() for call in calls) == list(range(1, 41))
        cluster.network.heal()
        await cluster.until_equal()
        assert all(sorted(each.entries) == [*range(40)] for each in cluster.ledgers.values())


async def test_lagging_node_gets_the_result_of_a_command_from_a_snapshot() -> None:
    """Node c is cut off, and gets a snapshot later. That contains the results of the session."""
    async with NodeCluster('abc', snapshot_every=10) as cluster:
        session = await open_session(cluster['a'])
        assert await submit(cluster['a'], session, sequence=0, value=7) == 1
        cluster.network.cut_off('c', fault=hang)
        repeated = submit(cluster['c'], session, sequence=0, value=7, timeout=60.0)
        new = submit(cluster['c'], session, sequence=1, value=8, timeout=60.0)
        for n in range(60):
            await cluster['a'].execute('add', n)
        await cluster['a'].take_snapshot()
        cluster.network.heal()
        assert await repeated == 1
        assert await new == 62  # after the value 7 and the 60 values of node a


@pytest.mark.parametrize(
    ('action', 'text', 'numbers', 'error'),
    [
        ('sub', '1', {}, UnknownAction),
        ('add', '{', {}, InvalidParameters),
        ('add', 'NaN', {}, InvalidParameters),
        ('add', '', {}, InvalidParameters),
        ('add', '"\ud800"', {}, InvalidParameters),
        ('add', '[' * 102 + ']' * 102, {}, InvalidParameters),  # at most 100 levels are allowed
        ('add', '[' * 100_000, {}, InvalidParameters),
        ('add', f'"{"x" * 2**20}"', {}, TooLarge),
        ('add', '1', {'sequence': -1, 'lowest': -2}, InvalidParameters),
        ('add', '1', {'sequence': 1, 'lowest': 2}, InvalidParameters),
        ('add', '1', {'session': 2**63}, InvalidParameters),
        ('add', '1', {'timeout': float('nan')}, InvalidParameters),
    ],
)
async def test_invalid_client_command_is_not_added_to_the_log(
    action: str, text: str, numbers: dict[str, Any], error: type[Exception]
) -> None:
    async with NodeCluster('a') as cluster:
        last = cluster['a'].status.last_index
        chosen: dict[str, Any] = {'session': 1, 'sequence': 0, 'lowest': 0, 'timeout': 5.0}
        with pytest.raises(error):
            cluster['a'].client_sessions.execute(action, text, **{**chosen, **numbers})
        assert cluster['a'].status.last_index == last


async def test_client_calls_fail_on_a_node_that_is_not_running() -> None:
    """Node b was never used, so it has not started yet, and node a is stopped."""
    async with NodeCluster('a', idle='b') as cluster:
        with pytest.raises(NodeStopped, match='b is not running'):
            cluster['b'].client_sessions.open_session(1.0)
        assert cluster['a'].client_sessions.leader == 'memory://a/'
        await cluster['a'].stop()
        with pytest.raises(NodeStopped):
            submit(cluster['a'], 1, sequence=0, value=1)
        assert cluster['a'].client_sessions.leader is None


async def test_repr_of_a_call_does_not_show_its_parameters() -> None:
    """Error reporters record the `repr` of local variables."""
    async with NodeCluster('a') as cluster:
        sessions = cluster['a'].client_sessions
        session = await sessions.open_session(timeout=5.0).future
        call = sessions.execute('add', '"sesame"', session=session, sequence=0, lowest=0, timeout=5)
        assert repr(call) == "PendingCommand('add', 11 characters)"
        await call.future


async def test_sessions_that_are_opened_together_differ() -> None:
    async with NodeCluster('a') as cluster:
        first, second = await asyncio.gather(*(open_session(cluster['a']) for _ in range(2)))
        assert first != second


async def test_command_in_the_session_of_internal_entries_is_not_reported_as_applied() -> None:
    async with NodeCluster('a') as cluster:
        with pytest.raises(SessionLost):
            await submit(cluster['a'], session=0, sequence=0, value=7)
        assert cluster.ledgers['a'].entries == []


@pytest.mark.parametrize('kind', CLIENTS)
async def test_client_command_waits_until_a_restarted_node_knows_the_active_version(
    kind: type[ClientSingle],
) -> None:
    async with NodeCluster('ab') as cluster:
        client = kind(cluster['a'])
        await client.execute('add')
        cluster.network.add(delay(HEARTBEAT), kinds=[MessageKind.GET_REPORT])
        client.node = cluster.recover('b', changes=['new'])
        await client.node.start()
        assert await client.execute('add') == 2


async def test_node_with_the_same_seed_does_not_use_a_session_at_the_end_of_its_log() -> None:
    """The other nodes have applied a command in it, which this node has not received."""

    async def cut_after_the_opening(deliver: Deliver) -> Any:
        if cluster['c'].status.last_index > last_index:
            cluster.network.add(cut, receiver='c')
        return await deliver()

    async with NodeCluster('abc') as cluster:
        await cluster.recover('c', random=Random(1)).ensure_linearizable()
        last_index = cluster['c'].status.last_index
        cluster.network.add(cut_after_the_opening, kinds=[MessageKind.PROPOSE])
        await cluster['c'].enqueue('add', 'old', timeout=HEARTBEAT)
        node = cluster.recover('c', random=Random(1))
        cluster.network.heal()
        await node.execute('add', 'new')
        assert cluster.ledgers['c'].entries == ['old', 'new']
