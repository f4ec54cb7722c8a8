"""`Node.execute_many`: order, outcomes, bounded memory, and the report after a failure."""

import asyncio
import pickle
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from itertools import count
from random import Random
from typing import Any

import pytest

from consensual import (
    BulkFailed,
    InvalidParameters,
    NodeStopped,
    NoLeader,
    NotInUse,
    OutcomeUnknown,
    ProcessorFailed,
    TooLarge,
    UnknownAction,
    WaitingInsideProcessor,
)
from consensual.raft import RELEASE, MessageKind
from consensual.raft.calls.bulk import MAX_LENGTH, MAX_SIZE, Round
from tests.support.bulk import Report
from tests.support.cluster import HEARTBEAT, Deliver, NodeCluster, answer, cut, lose_reply
from tests.support.limits import set_limits
from tests.support.marks import in_virtual_time
from tests.support.objects.clusters import use_protocol
from tests.support.waiting import until
from tests.unit.raft.node.diverging import NOTICED, Counters, restart_after_a_wrong_state
from tests.unit.raft.node.snapshotting_cluster import SnapshottingCluster

pytestmark = in_virtual_time

PROPOSE = [MessageKind.PROPOSE]


def adding(end: int, start: int = 0) -> Iterator[tuple[str, Any]]:
    return (('add', number) for number in range(start, end))


async def test_commands_are_applied_in_order_and_each_has_its_own_outcome() -> None:
    commands = [('add', 'a'), ('fail', 7), ('add when open', 'b'), ('add', 'c')]
    async with NodeCluster('abc') as cluster:
        outcomes = [each async for each in cluster.followers[0].execute_many(commands)]
        assert [(each.index, each.command) for each in outcomes] == [*enumerate(commands)]
        assert [each.result() for each in outcomes if each.error is None] == [1, 2, 3]
        with pytest.raises(ProcessorFailed, match='no 7'):
            outcomes[1].result()
        await cluster.until_equal()
        assert [each.entries for each in cluster.ledgers.values()] == [['a', 'b', 'c']] * 3


async def test_empty_input_writes_nothing() -> None:
    async with NodeCluster('a') as cluster:
        before = cluster['a'].status.last_index
        assert await Report().fill(cluster['a'].execute_many([])) == Report(is_over=True)
        assert cluster['a'].status.last_index == before


@pytest.mark.parametrize(
    ('value', 'limit'), [(0, MAX_LENGTH), ('x' * (MAX_SIZE // 4), 4)], ids=['small', 'large']
)
async def test_endless_input_is_read_only_one_round_ahead(value: Any, limit: int) -> None:
    taken = count()
    async with NodeCluster('a') as cluster:
        call = cluster['a'].execute_many(('add', value) for _ in taken)
        async for outcome in call:
            if outcome.index == limit:
                break
        await asyncio.sleep(HEARTBEAT)
        assert (len(cluster.ledgers['a'].entries), call.unknown) == (call.applied, [])
        assert call.applied + len(call.unsent) == next(taken) <= 3 * limit


async def test_async_iterable_may_reuse_its_object() -> None:
    async def commands() -> AsyncIterator[tuple[str, Any]]:
        parameters = [0]
        for parameters[0] in range(20):
            await asyncio.sleep(0.02)
            yield 'add', parameters

    async with NodeCluster('a') as cluster:
        await Report().fill(cluster['a'].execute_many(commands()))
        assert cluster.ledgers['a'].entries == [[number] for number in range(20)]


@pytest.mark.parametrize('burst', [1, 2, 5, 40])
async def test_commands_do_not_wait_for_the_next_one_of_an_idle_iterable(burst: int) -> None:
    queue = asyncio.Queue[int]()

    async def commands() -> AsyncIterator[tuple[str, Any]]:
        while (number := await queue.get()) >= 0:
            yield 'add', number

    async with NodeCluster('a') as cluster:
        filling = asyncio.create_task(Report().fill(cluster['a'].execute_many(commands())))
        for end in range(burst, 4 * burst, burst):
            for number in range(end - burst, end):
                queue.put_nowait(number)
            await asyncio.sleep(1.0)
            assert cluster.ledgers['a'].entries == [*range(end)]
        queue.put_nowait(-1)
        assert await filling == Report([*range(1, 3 * burst + 1)], is_over=True)


@pytest.mark.parametrize('is_cancelled', [False, True])
async def test_round_that_fails_while_the_iterable_is_idle_is_reported(is_cancelled: bool) -> None:
    first = [*adding(3), ('add when open', 3)]

    async def commands() -> AsyncIterator[tuple[str, Any]]:
        for command in first:
            yield command
        await asyncio.sleep(10.0)
        yield 'add', 4
        raise AssertionError('nothing is read after a failure')

    async with NodeCluster('a') as cluster:
        cluster.ledgers['a'].gate.clear()
        call = cluster['a'].execute_many(commands(), timeout=2.0)
        with suppress(TimeoutError):
            await asyncio.wait_for(Report().fill(call), 1.0 if is_cancelled else None)
        unsent = [] if is_cancelled else [('add', 4)]
        assert (call.applied, call.unknown, call.unsent) == (3, first[3:], unsent)
        cluster.ledgers['a'].gate.set()


async def test_rounds_of_slow_commands_stay_within_the_timeout() -> None:
    async with NodeCluster('a', processors={'sleep': asyncio.sleep}) as cluster:
        report = await Report().fill(cluster['a'].execute_many([('sleep', 0.3)] * 30, timeout=1))
        assert (len(report.results), report.error) == (30, None)


@pytest.mark.parametrize(
    ('bad', 'cause'),
    [
        (('missing', 1), UnknownAction),
        (('add', {1}), InvalidParameters),
        (('add', 'x' * (1 << 20)), TooLarge),
        (('\ud800', 1), UnicodeEncodeError),
        ('ab', InvalidParameters),
        ((1, 2), InvalidParameters),
        (('add', 1, 2), InvalidParameters),
    ],
    ids=['action', 'parameters', 'size', 'name', 'no pair', 'no name', 'triple'],
)
async def test_refused_command_ends_the_call_after_those_before_it(bad: Any, cause: Any) -> None:
    commands = [*adding(5), bad, *adding(200, 6)]
    async with NodeCluster('a') as cluster:
        error = (await Report().fill(cluster['a'].execute_many(rest := iter(commands)))).error
        assert error is not None
        assert isinstance(error.__cause__, cause)
        assert (error.applied, error.unknown, [*error.unsent, *rest]) == (5, [], commands[5:])
        assert cluster.ledgers['a'].entries == [*range(5)]


async def test_error_of_the_iterable_ends_the_call_after_the_commands_before_it() -> None:
    async with NodeCluster('a') as cluster:
        call = cluster['a'].execute_many(('add', 1 // (5 - n)) for n in count())
        error = (await Report().fill(call)).error
        assert error is not None
        assert isinstance(error.__cause__, ZeroDivisionError)
        copy = pickle.loads(pickle.dumps(error))  # noqa: S301 - as between processes of a pool
        assert (copy.applied, copy.unknown, copy.unsent) == (5, [], [])


@pytest.mark.parametrize('protocol', [1, 2, 3, RELEASE])
async def test_round_that_a_leader_accepts_and_loses_is_not_overtaken(
    protocol: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    replies: list[Any] = []

    async def lose_the_third(deliver: Deliver) -> Any:
        replies.append(await (answer(replies[-1])(deliver) if len(replies) == 2 else deliver()))
        return replies[-1]

    use_protocol(monkeypatch, protocol)
    async with NodeCluster('abc') as cluster:
        node, other = cluster.followers
        cluster.network.add(lose_the_third, kinds=PROPOSE)
        filling = asyncio.create_task(Report().fill(node.execute_many(adding(100))))
        await asyncio.sleep(1.0)
        assert await cluster.leader.transfer_leadership(other.url) is None
        assert (await filling).results == [*range(1, 101)]
        assert cluster.ledgers[cluster.name_of(node)].entries == [*range(100)]


async def test_round_is_sent_again_in_a_new_session_after_an_eviction(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    set_limits(monkeypatch, session_limit=1)
    async with NodeCluster('a') as cluster:
        async for outcome in cluster['a'].execute_many(adding(20)):
            if outcome.index == 0:
                await cluster['a'].client_sessions.open_session(5.0).future
        assert cluster.ledgers['a'].entries == [*range(20)]


async def test_round_without_a_reply_is_unknown_and_nothing_follows_it() -> None:
    async with NodeCluster('abc') as cluster:
        node, commands = cluster.followers[0], [*adding(200)]
        call = node.execute_many(rest := iter(commands), timeout=0.4)
        await anext(call)
        cluster.network.add(lose_reply, kinds=PROPOSE)
        cluster.network.add(cut, receiver=cluster.name_of(node))
        with pytest.raises(BulkFailed, match='1 applied commands, and 1 with an unknown') as raised:
            await anext(call)
        error = raised.value
        assert isinstance(error.__cause__, OutcomeUnknown)
        assert (error.unknown, [*error.unsent, *rest]) == (commands[1:2], commands[2:])
        assert cluster.ledgers[cluster.name_of(cluster.leader)].entries == [0, 1]


async def test_nothing_is_unknown_without_a_leader_or_on_a_stopped_node() -> None:
    async with NodeCluster('abc') as cluster:
        node = cluster.followers[0]
        cluster.network.cut_off(cluster.name_of(node))
        await until(lambda: node.status.leader is None)
        for cause in NoLeader, NodeStopped:
            error = (await Report().fill(node.execute_many(rest := adding(2)))).error
            assert error is not None
            assert isinstance(error.__cause__, cause)
            assert (error.applied, error.unknown, [*error.unsent, *rest]) == (0, [], [*adding(2)])
            await node.stop()


async def test_cancelled_call_reports_what_is_unknown_and_sends_no_more() -> None:
    commands = [*adding(3), ('add when open', 3), *adding(20, 4)]
    async with NodeCluster('a') as cluster:
        cluster.ledgers['a'].gate.clear()
        call = cluster['a'].execute_many(commands)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(Report().fill(call), 1.0)
        assert (call.applied, call.unknown, call.unsent) == (3, commands[3:18], commands[18:])
        cluster.ledgers['a'].gate.set()
        assert (await anext(call)).index == 2
        with pytest.raises(BulkFailed):
            await anext(call)
        await asyncio.sleep(HEARTBEAT)
        assert cluster.ledgers['a'].entries == [*range(18)]


async def test_command_that_is_not_active_ends_the_call_after_those_before_it() -> None:
    commands = [*adding(4), ('new', 4), ('add', 5)]
    async with NodeCluster('abc') as cluster:
        upgraded = cluster.recover('b', processors={'new': str})
        error = (await Report().fill(upgraded.execute_many(commands))).error
        assert error is not None
        assert isinstance(error.__cause__, NotInUse)
        assert (error.applied, error.unknown, error.unsent) == (4, [], commands[4:])


@pytest.mark.more
async def test_outcomes_wait_until_a_suspect_state_is_found_right() -> None:
    async with Counters() as cluster:
        node, report = await restart_after_a_wrong_state(cluster, 0), Report()
        filling = asyncio.create_task(report.fill(node.execute_many([('count', 0)], timeout=900)))
        await asyncio.sleep(NOTICED)
        assert (report.results, cluster.counters['d'].value) == ([], 2)
        cluster.network.heal()
        assert (await filling).results == [2]


async def test_node_with_the_same_seed_does_not_use_the_session_of_its_earlier_run() -> None:
    async with NodeCluster('abc', processors={'sleep': asyncio.sleep}) as cluster:
        await cluster['a'].execute('sleep', 1.0)  # b then requests a session during its replay
        for number in 0, 1:
            node = cluster.recover('b', random=Random(2))
            await Report().fill(node.execute_many([('add', number)]))
        assert cluster.ledgers['b'].entries == [0, 1]


async def test_small_results_of_a_round_are_dropped_when_its_client_leaves() -> None:
    async with SnapshottingCluster('a', processors={'number': int}) as cluster:
        node, round_ = cluster['a'], Round(['number'] * 500, ['1'] * 500)
        sessions = node.client_sessions
        session = await sessions.open_session(5.0).future
        await sessions.execute_round(
            round_, session=session, sequence=0, lowest=0, timeout=5
        ).future
        sessions.close_session(session)
        await asyncio.sleep(HEARTBEAT)
        await node.take_snapshot()
        assert node.metrics().snapshot_size < 500


async def test_two_tasks_cannot_wait_for_one_call() -> None:
    async with NodeCluster('a') as cluster:
        call = cluster['a'].execute_many(adding(3))
        first, second = await asyncio.gather(anext(call), anext(call), return_exceptions=True)
        assert not isinstance(first, BaseException)
        assert isinstance(second, RuntimeError)
        assert [each.index async for each in call] == [1, 2]


async def test_call_in_a_handler_is_refused() -> None:
    async def nested(_: Any) -> str:
        error = (await Report().fill(cluster['a'].execute_many(adding(1)))).error
        return type(error and error.__cause__).__name__

    async with NodeCluster('a', processors={'nested': nested}) as cluster:
        assert await cluster['a'].execute('nested') == WaitingInsideProcessor.__name__


async def test_call_that_is_never_iterated_over_warns() -> None:
    async with NodeCluster('a') as cluster:
        with pytest.warns(RuntimeWarning, match='applied nothing'):
            cluster['a'].execute_many(adding(1))
