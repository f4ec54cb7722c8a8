"""The connections of clients to a node: answers, limits, and invalid messages.

See `client_protocol` for the messages.
"""

import asyncio
import inspect
import time

import msgspec
import pytest
from aiohttp import ClientSession

from consensual.http import Client
from consensual.http.client.protocol import (
    CALL_LIMIT,
    LARGE_TEXT,
    MESSAGE_LENGTH,
    REQUEST_LIMIT,
    SIZE_LIMIT,
    Answers,
    Disconnect,
    Failure,
    OpenSession,
    Result,
    Status,
    decode_answers,
)
from consensual.http.client.server import MAX_LOOP_TIME
from tests.support.cluster import hang
from tests.support.http.client_clusters import ServedCluster
from tests.support.http.raw_connections import tcp_connection_to
from tests.support.http.serving import Guarded
from tests.support.waiting import until
from tests.unit.http.wires import execute, open_session, query, wire_to

pytestmark = pytest.mark.asyncio


async def test_each_request_of_a_message_gets_its_own_answer() -> None:
    """Answers have the number of their request. An invalid request does not affect the others."""
    async with ServedCluster(1) as cluster, wire_to(cluster.members[0]) as wire:
        session = await open_session(wire)
        answers = await wire.ask(
            execute(session, number=1, sequence=0, action='add', parameters='[1.50]'),
            execute(session, number=2, sequence=1, action='sub', parameters='1'),
            execute(session, number=3, sequence=2, action='fail', parameters='7'),
            query('sum', number=4),
            query('count', '{', number=5, is_linearizable=False),
            query('count', '7', number=6, is_linearizable=False),
            execute(session + 9, number=7, sequence=0, action='add', parameters='1'),
            execute(session, number=8, sequence=4, action='add', parameters='1', timeout=61.0),
        )
        assert answers[0] == Result(1, '1')
        assert [getattr(answer, 'kind', None) for answer in answers[1:]] == [
            'UnknownAction',
            'ProcessorFailed',
            'UnknownQuery',
            'InvalidParameters',
            None,
            'SessionLost',
            'InvalidParameters',
        ]
        assert wire.leader == f'{cluster.members[0].url}/'
        (read, status) = await wire.ask(query('entries', number=1), Status(2))
        assert read == Result(1, '[[1.5]]')
        assert msgspec.json.decode(status.result)['role'] == 'leader'


async def test_full_message_is_sent_before_further_answers_are_ready() -> None:
    """So the client can continue meanwhile."""
    async with ServedCluster(1) as cluster, wire_to(cluster.members[0]) as wire:
        await open_session(wire)
        wire.send(*(Status(number) for number in range(2 * MESSAGE_LENGTH + 3)))
        messages = [decode_answers((await wire.connection.receive()).data) for _ in range(3)]
        lengths = [len(message.answers) for message in messages]
        assert sorted(lengths) == [3, MESSAGE_LENGTH, MESSAGE_LENGTH]  # short messages can overtake


async def test_node_reports_its_leader_to_a_new_client_and_after_each_change() -> None:
    """The first message of the client can be empty."""
    async with ServedCluster(3) as cluster, wire_to(cluster.followers[0]) as wire:
        old = cluster.leader
        wire.send()
        message = decode_answers((await wire.connection.receive()).data)
        status = old.node.status
        voters = tuple(url.authority for url in status.voters)
        assert message == Answers(f'{old.url}/', str(status.cluster_id), [], 2, True, voters)
        await old.node.transfer_leadership()
        while message.leader in ('', f'{old.url}/'):
            message = decode_answers((await wire.connection.receive()).data)
        assert (message.leader, message.voters) == (f'{cluster.leader.url}/', ())


@pytest.mark.more
async def test_disconnecting_client_learns_which_commands_may_be_applied() -> None:
    """A command that waits for a leader is cancelled. One that is in a log may still be applied.

    Here, the log of the old leader contains command 1, but not command 2.
    """
    async with ServedCluster(2) as cluster:
        leader = cluster.leader
        async with wire_to(leader) as wire:
            session = await open_session(wire)
            cluster.network.cut_off(leader.url.authority, fault=hang)
            wire.send(execute(session, number=2, sequence=0, action='add', parameters='1'))
            await until(lambda: leader.node.status.leader is None)
            waiting = execute(session, number=3, sequence=1, action='add', parameters='2')
            wire.send(waiting, Disconnect(0))
            answers = await wire.answers(2)
            assert {answer.number: answer.kind for answer in answers} == {
                2: 'OutcomeUnknown',
                3: 'NoLeader',
            }
            assert await wire.connection.close_reason() == 'the client has disconnected'
        cluster.network.heal()
        await until(lambda: any(member.node.status.role == 'leader' for member in cluster.members))
        async with wire_to(cluster.leader) as wire:
            (added,) = await wire.ask(
                execute(session, number=1, sequence=2, action='add', parameters='3')
            )
        assert all(2 not in member.ledger.entries for member in cluster.members)
        assert added.result in ('1', '2')  # the number of values: command 1 may have been applied


INVALID = [
    b'',
    b'\xc1',
    b'\x91\x96\x03\x01\xa1\xff\xa1x\xc2\x01',  # not UTF-8
    b'\x91' * 100_000,
    b'\xdd\xff\xff\xff\xff',  # begins a huge array
    msgspec.msgpack.encode([[9, 1]]),  # an unknown request
    msgspec.msgpack.encode([[2, 1, 'x']]),  # invalid fields
    msgspec.msgpack.encode({'op': 2}),
    bytes(REQUEST_LIMIT + 1),
]


@pytest.mark.parametrize('number', range(len(INVALID)))
async def test_invalid_message_closes_the_connection_and_changes_nothing(number: int) -> None:
    """The client gets the reason. Other connections stay open."""
    async with ServedCluster(1) as cluster, wire_to(cluster.members[0]) as other:
        before = cluster.members[0].node.status
        async with wire_to(cluster.members[0]) as wire:
            wire.connection.send(0, data=INVALID[number])
            assert (await wire.connection.close_reason()).startswith('invalid data: ')
        assert cluster.members[0].node.status == before
        assert len(await other.ask(Status(1))) == 1


async def test_request_number_in_use_closes_the_connection() -> None:
    """The client could not know which of the two requests an answer belongs to."""
    async with ServedCluster(1) as cluster, wire_to(cluster.members[0]) as wire:
        session = await open_session(wire)
        requests = [execute(session, number=7, sequence=n, action='add') for n in range(2)]
        wire.send(*requests)
        assert 'number 7 is in use' in await wire.connection.close_reason()


@pytest.mark.more
async def test_calls_above_the_limit_are_refused_immediately() -> None:
    """The other calls wait, because the leader cannot commit them."""
    async with ServedCluster(2) as cluster, wire_to(cluster.leader) as wire:
        session = await open_session(wire)
        cluster.network.cut_off(cluster.leader.url.authority, fault=hang)
        calls = [
            execute(session, number=10 + n, sequence=n, action='add') for n in range(CALL_LIMIT + 5)
        ]
        wire.send(*calls)
        refused = await wire.answers(5)
        assert {answer.kind for answer in refused} == {'Overloaded'}


@pytest.mark.more
async def test_calls_are_refused_if_their_parameters_exceed_the_limit_in_total() -> None:
    """Commands and queries count until they are answered. Here 20 of them exceed the limit."""
    async with ServedCluster(2) as cluster, wire_to(cluster.leader) as wire:
        session = await open_session(wire)
        cluster.network.cut_off(cluster.leader.url.authority, fault=hang)
        text = f'"{"x" * (SIZE_LIMIT // 20)}"'
        for n in range(10):
            wire.send(execute(session, number=100 + n, sequence=n, action='add', parameters=text))
            wire.send(query('count', text, number=200 + n))
        (refused,) = await wire.answers(1)
        assert (refused.number, refused.kind) == (209, 'Overloaded')
        cluster.network.heal()
        assert len(await wire.answers(19)) == 19
        (added,) = await wire.ask(
            execute(session, number=300, sequence=10, action='add', parameters=text)
        )
        assert added.result == '11'  # the number of values


async def test_request_for_a_connection_is_checked_before_it_is_accepted() -> None:
    """The request needs a token, must not come from a web page, and must ask for an upgrade."""
    async with ServedCluster(1, access=Guarded()) as cluster, ClientSession() as session:
        url = cluster.members[0].url / 'client'
        authorised = {'Authorization': 'Bearer sesame'}
        for headers, status in (
            ({}, 401),
            ({'Authorization': 'Bearer parsley'}, 403),
            ({**authorised, 'Origin': 'http://elsewhere'}, 403),
            (authorised, 426),
        ):
            async with session.get(url, headers=headers) as response:
                assert response.status == status
        async with wire_to(cluster.members[0], headers=authorised) as wire:
            assert len(await wire.ask(Status(1))) == 1


async def test_lost_connection_cancels_its_calls() -> None:
    started, cancelled = [], []

    async def wait(number: int) -> None:
        started.append(number)
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            cancelled.append(number)
            raise

    async with ServedCluster(1) as cluster:
        cluster.members[0].node.queries['wait'] = wait
        async with wire_to(cluster.members[0]) as wire:
            wire.send(*(query('wait', str(n), number=n) for n in range(50)))
            await until(lambda: len(started) == 50)
            assert cancelled == []
        await until(lambda: len(cancelled) == 50, 20.0)  # sooner than the queries time out


async def test_connection_that_is_lost_without_a_majority_leaves_no_task() -> None:
    """`ServedCluster` checks that no task is left."""
    async with ServedCluster(2) as cluster:
        isolated = cluster.leader  # it may step down at any time after the cut
        cluster.network.cut_off(isolated.url.authority, fault=hang)
        for _ in range(5):
            async with wire_to(isolated) as wire:
                reads = [query('entries', number=n) for n in range(50)]
                wire.send(*reads, OpenSession(99, 30.0))
                await asyncio.sleep(0)


async def test_query_that_is_cancelled_before_its_first_step_is_closed() -> None:
    """Its client can leave at that moment. Python would warn that it was never awaited."""
    coroutine = asyncio.sleep(0)

    def cancel_new_tasks(earlier: set[asyncio.Task[object]]) -> None:
        for task in asyncio.all_tasks() - earlier:
            task.cancel()

    def begin(_: object) -> object:
        asyncio.get_running_loop().call_soon(cancel_new_tasks, asyncio.all_tasks())
        return coroutine

    async with ServedCluster(1) as cluster, wire_to(cluster.members[0]) as wire:
        cluster.members[0].node.queries['begin'] = begin
        (answer,) = await wire.ask(query('begin', number=1))
        assert isinstance(answer, Failure)
        assert inspect.getcoroutinestate(coroutine) == inspect.CORO_CLOSED


@pytest.mark.parametrize('change', ['stop', 'detach'])
async def test_calls_get_their_answers_before_the_node_closes_the_connection(change: str) -> None:
    """The node stops or leaves its cluster, which fails the calls. The client learns the reason."""
    async with ServedCluster(2) as cluster, wire_to(cluster.followers[0]) as wire:
        node = cluster.followers[0].node
        session = await open_session(wire)
        cluster.network.cut_off(node.url.authority, fault=hang)
        wire.send(execute(session, number=2, sequence=0, action='add'))
        await asyncio.sleep(0)
        ending = asyncio.create_task(getattr(node, change)())
        if change == 'detach':
            cluster.network.heal()
        (answer,) = await wire.answers(1)
        assert answer.number == 2
        await ending


async def test_large_answer_does_not_delay_others() -> None:
    """It gets a message of its own, after the small answers in the order of their requests."""
    async with ServedCluster(1) as cluster, wire_to(cluster.members[0]) as wire:
        session = await open_session(wire)
        text = f'"{"x" * LARGE_TEXT * 20}"'
        await wire.ask(execute(session, number=1, sequence=0, action='add', parameters=text))
        queries = [query('count', number=number) for number in range(3, 20)]
        wire.send(query('entries', number=2), *queries)
        numbers: list[int] = []
        while len(numbers) < 18:
            message = decode_answers((await wire.connection.receive()).data)
            numbers += [answer.number for answer in message.answers]
        assert numbers == [*range(3, 20), 2]
        assert len(message.answers) == 1


@pytest.mark.more
@pytest.mark.parametrize('is_linearizable', [True, False])
async def test_slow_queries_of_one_message_do_not_block_the_event_loop_together(
    is_linearizable: bool,
) -> None:
    """Otherwise the node could not send heartbeats meanwhile, and would lose its leadership."""
    iterations, seen = 0, list[int]()

    async def count_iterations() -> None:
        nonlocal iterations
        while len(seen) < 10:
            iterations += 1
            await asyncio.sleep(0)

    def query_slowly(_: None) -> None:
        time.sleep(5 * MAX_LOOP_TIME)
        seen.append(iterations)

    async with ServedCluster(1) as cluster, wire_to(cluster.members[0]) as wire:
        cluster.members[0].ledger.queries['slow'] = query_slowly
        counting = asyncio.create_task(count_iterations())
        numbers = range(10)
        await wire.ask(*(query('slow', number=n, is_linearizable=is_linearizable) for n in numbers))
        await counting
        assert len(set(seen)) == 10


async def test_snapshots_do_not_contain_the_results_of_closed_clients() -> None:
    async with ServedCluster(3, processors={'read': 'x'.__mul__}, heartbeat=0.3) as cluster:
        for seed in cluster.seeds:
            async with Client([seed]) as client:
                assert len(await client.execute('read', 700_000)) == 700_000
        node = cluster.leader.node
        async with asyncio.timeout(60):
            while not 0 < node.metrics().snapshot_size < 1000:
                await node.execute('add', None)  # a snapshot needs a new entry
                await node.take_snapshot()


async def test_node_chooses_the_framing_that_it_knows() -> None:
    """The other program has a later release, and prefers its own framing."""
    headers = {'Host': 'a', 'Connection': 'Upgrade', 'Upgrade': 'consensual/2, consensual/1'}
    async with ServedCluster(1) as cluster, tcp_connection_to(cluster.seeds[0]) as connection:
        connection.send_http('GET /client HTTP/1.1', headers)
        line, headers = await connection.receive_http()
    assert (line.split()[1], headers['Upgrade']) == ('101', 'consensual/1')
