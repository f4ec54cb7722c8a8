"""The connections of clients to a node: answers, limits, and invalid messages.

See `client_protocol` for the messages.
"""

import asyncio
import inspect
import time
from contextlib import suppress

import msgspec
import pytest
from aiohttp import ClientSession
from hypothesis import given
from hypothesis import strategies as st

from consensual.http.client_protocol import (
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
    decode_requests,
    error_of,
    failure_of,
)
from consensual.http.connection import InvalidFrame
from consensual.http.query_turns import MAX_LOOP_TIME
from consensual.raft.errors import ConsensualError, NoLeader
from tests.http.client_clusters import ServedCluster
from tests.http.serving import Guarded
from tests.http.wires import execute, open_session, query, wire_to
from tests.support.cluster import hang

in_loop = pytest.mark.asyncio


@in_loop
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


@in_loop
async def test_full_message_is_sent_before_further_answers_are_ready() -> None:
    """So the client can continue meanwhile."""
    async with ServedCluster(1) as cluster, wire_to(cluster.members[0]) as wire:
        await open_session(wire)
        wire.send(*(Status(number) for number in range(2 * MESSAGE_LENGTH + 3)))
        messages = [decode_answers((await wire.connection.receive()).data) for _ in range(3)]
        lengths = [len(message.answers) for message in messages]
        assert sorted(lengths) == [3, MESSAGE_LENGTH, MESSAGE_LENGTH]  # short messages can overtake


@in_loop
async def test_node_reports_its_leader_to_a_new_client_and_after_each_change() -> None:
    """The first message of the client can be empty."""
    async with ServedCluster(3) as cluster, wire_to(cluster.followers[0]) as wire:
        old = cluster.leader
        wire.send()
        message = decode_answers((await wire.connection.receive()).data)
        assert message == Answers(f'{old.url}/', str(old.node.status.cluster_id), [])
        await old.node.transfer_leadership()
        while message.leader in ('', f'{old.url}/'):
            message = decode_answers((await wire.connection.receive()).data)
        assert message.leader == f'{cluster.leader.url}/'


@in_loop
async def test_disconnecting_client_learns_which_commands_may_be_applied() -> None:
    """A command that waits for a leader is cancelled. One that is in a log may still be applied.

    Here, the log of the old leader contains command 1, but not command 2.
    """
    async with ServedCluster(2) as cluster:
        leader = cluster.leader
        async with wire_to(leader) as wire:
            session = await open_session(wire)
            cluster.network.cut_off(leader.url.authority, fault=hang)
            proposed = execute(
                session, number=2, sequence=0, action='add', parameters='1', timeout=30.0
            )
            wire.send(proposed)
            await cluster.until(lambda: leader.node.status.leader is None)
            waiting = execute(
                session, number=3, sequence=1, action='add', parameters='2', timeout=30.0
            )
            wire.send(waiting, Disconnect(0))
            answers = await wire.answers(2)
            assert {answer.number: answer.kind for answer in answers} == {
                2: 'OutcomeUnknown',
                3: 'NoLeader',
            }
            assert await wire.connection.close_reason() == 'the client has disconnected'
        cluster.network.heal()
        roles = lambda: [member.node.status.role for member in cluster.members]  # noqa: E731
        await cluster.until(lambda: 'leader' in roles())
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


@in_loop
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


@in_loop
async def test_request_number_in_use_closes_the_connection() -> None:
    """The client could not know which of the two requests an answer belongs to."""
    async with ServedCluster(1) as cluster, wire_to(cluster.members[0]) as wire:
        session = await open_session(wire)
        requests = [execute(session, number=7, sequence=n, action='add') for n in range(2)]
        wire.send(*requests)
        assert 'number 7 is in use' in await wire.connection.close_reason()


@in_loop
async def test_calls_above_the_limit_are_refused_immediately() -> None:
    """The other calls wait, because the leader cannot commit them."""
    async with ServedCluster(2) as cluster, wire_to(cluster.leader) as wire:
        session = await open_session(wire)
        cluster.network.cut_off(cluster.leader.url.authority, fault=hang)
        calls = [
            execute(session, number=10 + n, sequence=n, action='add', timeout=30.0)
            for n in range(CALL_LIMIT + 5)
        ]
        wire.send(*calls)
        refused = await wire.answers(5)
        assert {answer.kind for answer in refused} == {'Overloaded'}


@in_loop
async def test_calls_are_refused_if_their_parameters_exceed_the_limit_in_total() -> None:
    """Commands and queries count until they are answered. Here 20 of them exceed the limit."""
    async with ServedCluster(2) as cluster, wire_to(cluster.leader) as wire:
        session = await open_session(wire)
        cluster.network.cut_off(cluster.leader.url.authority, fault=hang)
        text = f'"{"x" * (SIZE_LIMIT // 20)}"'
        for n in range(10):
            wire.send(
                execute(
                    session,
                    number=100 + n,
                    sequence=n,
                    action='add',
                    parameters=text,
                    timeout=30.0,
                )
            )
            wire.send(query('count', text, number=200 + n, timeout=30.0))
        (refused,) = await wire.answers(1)
        assert (refused.number, refused.kind) == (209, 'Overloaded')
        cluster.network.heal()
        assert len(await wire.answers(19)) == 19
        (added,) = await wire.ask(
            execute(session, number=300, sequence=10, action='add', parameters=text)
        )
        assert added.result == '11'  # the number of values


@in_loop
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


@in_loop
async def test_lost_connection_cancels_its_calls() -> None:
    """`ServedCluster` checks that no task is left."""
    async with ServedCluster(2) as cluster:
        cluster.network.cut_off(cluster.leader.url.authority, fault=hang)
        for _ in range(5):
            async with wire_to(cluster.leader) as wire:
                reads = [query('entries', number=n, timeout=30.0) for n in range(50)]
                wire.send(*reads, OpenSession(99, 30.0))
                await asyncio.sleep(0)


@in_loop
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


@in_loop
@pytest.mark.parametrize('change', ['stop', 'detach'])
async def test_calls_get_their_answers_before_the_node_closes_the_connection(change: str) -> None:
    """The node stops or leaves its cluster, which fails the calls. The client learns the reason."""
    async with ServedCluster(2) as cluster, wire_to(cluster.followers[0]) as wire:
        node = cluster.followers[0].node
        session = await open_session(wire)
        cluster.network.cut_off(node.url.authority, fault=hang)
        wire.send(execute(session, number=2, sequence=0, action='add', timeout=30.0))
        await asyncio.sleep(0)
        ending = asyncio.create_task(getattr(node, change)())
        if change == 'detach':
            cluster.network.heal()
        (answer,) = await wire.answers(1)
        assert answer.number == 2
        await ending


@in_loop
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


@given(
    st.binary()
    | st.recursive(
        st.integers(-9, 9) | st.text() | st.floats() | st.none() | st.booleans(),
        lambda children: st.lists(children, max_size=9),
    ).map(msgspec.msgpack.encode)
)
def test_decoders_raise_only_invalid_frame(data: bytes) -> None:
    """The connection handles no other error."""
    for decode in (decode_requests, decode_answers):
        with suppress(InvalidFrame):
            decode(data)


@pytest.mark.parametrize('kind', ['KeyError', 'Any', '__doc__', 'Nonsense', ''])
def test_unknown_error_class_becomes_a_consensual_error(kind: str) -> None:
    """A newer node may have more classes. Names of other things in the module are unknown, too."""
    error = error_of(Failure(number=1, kind=kind, text='why'))
    assert type(error) is ConsensualError
    assert str(error) == f'{kind}: why'


def test_error_is_decoded_with_its_class_and_text() -> None:
    """An error that is not a `ConsensualError` becomes one."""
    error = error_of(failure_of(1, NoLeader('no leader is known')))
    assert (type(error), str(error)) == (NoLeader, 'no leader is known')
    assert type(error_of(failure_of(1, KeyError('x')))) is ConsensualError


@in_loop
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
