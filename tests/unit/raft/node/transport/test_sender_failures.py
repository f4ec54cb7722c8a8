"""Whoever hears that a peer does not reply also gets the reason that the sender has given."""

import asyncio
import logging

import pytest

from consensual.raft import ReceiverUnavailable
from consensual.raft.errors import NodeUnreachable, SnapshotFailed
from consensual.raft.guards.redaction import hide_credentials
from tests.support.cluster import NodeCluster, answer, fail, hang
from tests.support.marks import in_virtual_time

pytestmark = in_virtual_time

REASON = 'the proxy says 413'
REFUSE = fail(ReceiverUnavailable(REASON))
Log = pytest.LogCaptureFixture


def find(caplog: Log, words: str) -> list[str]:
    return [text for text in caplog.messages if words in text]


@pytest.mark.parametrize('voter', [True, False])
async def test_attach_gives_the_reason_for_each_node(*, voter: bool) -> None:
    async with NodeCluster('a', idle='bc') as cluster:
        cluster.network.add(REFUSE, receiver='b')
        cluster.network.add(fail(ConnectionRefusedError('no socket')), receiver='c')
        urls = [cluster['b'].url, cluster['c'].url]
        with pytest.raises(NodeUnreachable, match=f'b: {REASON}; c: .*no socket'):
            await cluster['a'].operations.attach_nodes(urls, voter=voter)


async def test_leader_that_steps_down_gives_the_reasons(caplog: Log) -> None:
    async with NodeCluster('abc') as cluster:
        cluster.network.add(REFUSE, sender='a')
        await cluster.until_led('bc')
        await cluster.until(lambda: find(caplog, 'a is stepping down'))
    assert find(caplog, 'a is stepping down')[0].endswith(f'(b: {REASON}; c: {REASON})')


async def test_refused_detach_names_silent_voters_without_a_known_reason() -> None:
    async with NodeCluster('abcde') as cluster:
        cluster.network.add(REFUSE, receiver='d')
        cluster.network.add(hang, receiver='e')
        await asyncio.sleep(1)
        with pytest.raises(NodeUnreachable, match=rf'detach them first \(d: {REASON}; e\)'):
            await cluster['a'].operations.detach_nodes([cluster['b'].url, cluster['c'].url])


async def test_reason_of_an_earlier_outage_is_not_given(caplog: Log) -> None:
    async with NodeCluster('abc') as cluster:
        cluster.network.add(REFUSE, receiver='c')
        await asyncio.sleep(1)
        cluster.network.heal()
        await asyncio.sleep(1)
        cluster.network.cut_off('a', fault=hang)
        await cluster.until(lambda: find(caplog, 'a is stepping down'))
    assert REASON not in find(caplog, 'a is stepping down')[0]


async def test_problem_and_refused_operations_give_the_reason() -> None:
    async with NodeCluster('abc') as cluster:
        cluster.network.cut_off('c', fault=REFUSE)
        await asyncio.sleep(5)
        (problem,) = (it for it in cluster['a'].problems() if it.kind == 'silent')
        assert REASON in str(problem)
        with pytest.raises(NodeUnreachable, match=f'c: {REASON}'):
            await cluster['a'].operations.detach_nodes([cluster['b'].url])
        with pytest.raises(SnapshotFailed, match=REASON):
            await cluster['a'].operations.take_agreed_snapshot()


async def test_reason_is_one_short_line_without_credentials() -> None:
    text = f'redis://ada:sesame@127.0.0.1 says\n\x1b[2J{"x " * 100_000}'
    async with NodeCluster('abc') as cluster:
        cluster.network.add(fail(ReceiverUnavailable(text)), receiver='c')
        error = (await cluster['a'].operations.report_members())[cluster['c'].url].error
    assert error.startswith(r'no reply (…@127.0.0.1 says\n\x1b[2J')
    assert len(error) < 1000


class ResponseError(Exception):
    def __repr__(self) -> str:
        return "ResponseError(headers={'Authorization': 'sesame'})"


def with_cause(error: Exception, cause: Exception) -> Exception:
    error.__cause__ = cause
    return error


@pytest.mark.parametrize(
    ('error', 'reason'),
    [
        (ResponseError(503), 'the sender raised ResponseError: 503'),
        (ResponseError(), 'the sender raised ResponseError'),
        (OSError("url='/raft?key=sesame'"), "the sender raised OSError: url='/raft?…'"),
        (with_cause(OSError(), OSError('/raft?key=sesame')), 'the sender raised OSError'),
        (ReceiverUnavailable('/raft?sesame: is it up?'), '/raft?…: is it up?'),
        (ReceiverUnavailable("/raft?a[0]='&key=sesame"), '/raft?…'),
        (ReceiverUnavailable('/raft?user=ada@home&key=sesame is down'), '… is down'),
        (ReceiverUnavailable('redis://ada:sesame?a=@127.0.0.1 is down'), '… is down'),
        (ReceiverUnavailable(f'redis://ada:{"sesame" * 200}@127.0.0.1'), '…@127.0.0.1'),
    ],
)
async def test_secret_is_neither_in_the_reason_nor_in_the_log(
    error: Exception, reason: str, caplog: Log
) -> None:
    caplog.set_level(logging.DEBUG, 'consensual')
    async with NodeCluster('abc') as cluster:
        cluster.network.add(fail(error), receiver='c')
        reports = await cluster['a'].operations.report_members()
    assert reports[cluster['c'].url].error == f'no reply ({reason})'
    assert 'sesame' not in caplog.text


@pytest.mark.parametrize('part', ['x', '?', '?a', "'", '@?'])
async def test_secrets_are_hidden_in_linear_time(part: str) -> None:
    """In quadratic time, a megabyte would take an hour."""
    assert hide_credentials(f'{part * 1_000_000} ada:sesame@127.0.0.1').endswith(' …@127.0.0.1')


@pytest.mark.more
async def test_exception_is_logged_once_for_each_peer_and_class_in_an_outage(caplog: Log) -> None:
    async def count_during(error: Exception | None, names: str) -> int:
        caplog.clear()
        cluster.network.heal()
        for name in names if error else '':
            cluster.network.add(fail(error), sender='a', receiver=name)
        await asyncio.sleep(0.35)  # three heartbeats, and no election
        return sum(record.levelno == logging.ERROR for record in caplog.records)

    async with NodeCluster('abcde', election_timeout=5) as cluster:
        assert await count_during(OSError(), 'de') == 2
        assert await count_during(KeyError(), 'e') == 1
        assert await count_during(OSError(), 'e') == 0
        assert await count_during(None, '') == 0
        assert await count_during(OSError(), 'e') == 0  # a lossy link must not flood the log
        cluster.network.heal()
        await asyncio.sleep(60)
        assert await count_during(OSError(), 'e') == 1


async def test_invalid_reply_is_logged_once(caplog: Log) -> None:
    async with NodeCluster('abc') as cluster:
        cluster.network.add(answer('text'), sender='a', receiver='c')
        await asyncio.sleep(5)
    assert len(find(caplog, 'invalid reply from')) == 1
