"""A large call is extended only in a timeout streak, and no call stays open for ever."""

import asyncio
import logging
from collections import defaultdict
from itertools import pairwise

import pytest
from msgspec.structs import fields

from consensual.raft import MessageKind
from consensual.raft.core.log import Command
from consensual.raft.core.messages import Propose, Route
from consensual.raft.driver.runtime.deadlines import Deadlines
from consensual.raft.driver.runtime.peers import PeerClient
from consensual.raft.errors import BulkFailed, OutcomeUnknown
from consensual.raft.sansio import REQUEST_TYPES
from tests.support.cluster import (
    ELECTION_TIMEOUT,
    FaultySender,
    Network,
    NodeCluster,
    delay,
    hang,
    url_of,
)
from tests.support.core_values import SETTINGS
from tests.support.marks import in_virtual_time, needs_virtual_time

pytestmark = [*in_virtual_time, needs_virtual_time]

TEXT = 'x' * 100_000
PROPOSE = [MessageKind.PROPOSE]


def proposal(size, peer='b'):
    return Propose(Route('cluster', 'a', 'a1', peer, '1'), [Command(1, 0, 0, 'add', 'x' * size)])


def request_of(kind):
    """Return a request to b. The client does not interpret its other fields."""
    type_ = REQUEST_TYPES[kind]
    values = {field.name: b'' if field.name == 'data' else [] for field in fields(type_)}
    return type_(**values | {'route': proposal(0).route})


def time_out(deadlines, request, sent_at):
    """Return when a call without a reply fails."""
    now = sent_at + ELECTION_TIMEOUT + deadlines.grace_period(request)
    while (later := deadlines.extend(request, sent_at, now)) is not None:
        now = later
    return now


def retry(deadlines, request, count, pause=0.0):
    """Return the start and the duration of consecutive calls without a reply."""
    calls, now = [], 0.0
    for _ in range(count):
        end = time_out(deadlines, request, now)
        calls.append((now, end - now))
        now = end + pause
    return calls


def time():
    return asyncio.get_running_loop().time()


def record(calls, fault):
    """Return a fault that also records the start and the end of each call."""

    async def recorded(deliver):
        calls.append(call := [time(), None])
        try:
            return await fault(deliver)
        finally:
            call[1] = time()

    return recorded


def count_open(calls):
    return sum(end is None for _, end in calls)


async def test_calls_have_their_usual_deadline_for_ten_election_timeouts():
    *usual, (start, seconds) = retry(Deadlines(SETTINGS), proposal(100_000), 7)
    assert [seconds for _, seconds in usual] == pytest.approx([0.88] * 6, abs=0.01)
    assert usual[-1][0] < 10 * ELECTION_TIMEOUT < start
    assert seconds == pytest.approx(3 * start)


async def test_call_stays_open_for_at_most_a_second_per_kibibyte():
    calls = retry(Deadlines(SETTINGS), proposal(100 * 1024), 12)
    assert [seconds for _, seconds in calls[-3:]] == pytest.approx([100] * 3, abs=0.1)


async def test_call_is_extended_only_if_the_slowest_link_needs_over_an_election_timeout():
    assert retry(Deadlines(SETTINGS), proposal(1000), 100)[-1][1] > 1.0
    calls = retry(Deadlines(SETTINGS), proposal(400), 100)
    assert max(seconds for _, seconds in calls) < 1.01 * ELECTION_TIMEOUT


async def test_pause_in_the_timeouts_ends_a_streak():
    calls = retry(Deadlines(SETTINGS), proposal(100_000), 100, pause=1.1 * ELECTION_TIMEOUT)
    assert max(seconds for _, seconds in calls) < 1.0


async def test_streak_of_one_peer_extends_no_call_to_another():
    deadlines = Deadlines(SETTINGS)
    now = sum(retry(deadlines, proposal(100_000), 7)[-1])
    assert time_out(deadlines, proposal(100_000, 'c'), now) < now + 1.0


async def test_reply_to_a_copy_completes_a_lost_call():
    calls = []
    async with NodeCluster('abc') as cluster:
        await cluster['b'].execute('add', 'opens the session')
        cluster.network.add(record(calls, hang), kinds=PROPOSE)
        large = asyncio.create_task(cluster['b'].execute('add', TEXT, timeout=200))
        await asyncio.sleep(30)
        assert 1 <= count_open(calls) <= 2
        cluster.network.heal()
        assert await cluster['b'].execute('add', 'small', timeout=7) == 3
        assert await large == 2
        assert count_open(calls) == 0


async def test_reply_to_a_copy_ends_the_streak():
    calls = []
    async with NodeCluster('abc') as cluster:
        await cluster['b'].execute('add', 'opens the session')
        cluster.network.add(hang, kinds=PROPOSE)
        asyncio.get_running_loop().call_later(10, cluster.network.heal)
        await cluster['b'].execute('add', TEXT, timeout=200)
        cluster.network.add(record(calls, hang), kinds=PROPOSE)
        asyncio.get_running_loop().call_later(3, cluster.network.heal)
        await cluster['b'].execute('add', TEXT, timeout=200)
    assert max(end - start for start, end in calls) < 1.0


async def test_copy_is_cancelled_when_the_extended_call_gets_its_reply():
    calls = []
    async with NodeCluster('abc') as cluster:
        await cluster['b'].execute('add', 'opens the session')
        cluster.network.add(record(calls, delay(3)), kinds=PROPOSE)
        assert await cluster['b'].execute('add', TEXT, timeout=200) == 2
        assert count_open(calls) == 0


async def test_reliable_link_gets_no_copies(monkeypatch):
    monkeypatch.setattr(FaultySender, 'has_reliable_links', True)
    calls = []
    async with NodeCluster('abc') as cluster:
        await cluster['b'].execute('add', 'opens the session')
        cluster.network.add(record(calls, delay(12)), kinds=PROPOSE)
        assert await cluster['b'].execute('add', TEXT, timeout=200) == 2
    assert all(earlier[1] <= later[0] for earlier, later in pairwise(calls))


@pytest.mark.parametrize('is_bulk', [False, True])
async def test_abandoned_command_does_not_hold_up_later_ones(is_bulk):
    async def execute(text, timeout):
        if not is_bulk:
            return await cluster['b'].execute('add', text, timeout=timeout)
        outcomes = cluster['b'].execute_many([('add', text)], timeout=timeout)
        (outcome,) = [each async for each in outcomes]
        return outcome.result()

    async with NodeCluster('abc') as cluster:
        await execute('opens the session', 5)
        cluster.network.add(hang, kinds=PROPOSE)
        with pytest.raises(BulkFailed if is_bulk else OutcomeUnknown):
            await execute(TEXT, 12)
        cluster.network.heal()
        assert await execute('small', 2 * ELECTION_TIMEOUT) == 2


async def test_stopped_node_leaves_no_extended_call_open():
    calls = []
    async with NodeCluster('abc') as cluster:
        await cluster['b'].execute('add', 'opens the session')
        cluster.network.add(record(calls, hang), kinds=PROPOSE)
        assert await cluster['b'].enqueue('add', TEXT, timeout=10) is not None
        assert count_open(calls) > 0
        await cluster['b'].stop()
        count = len(calls)
        await cluster['a'].enqueue('add', 'keeps the clock running')
        await asyncio.sleep(60)
    assert (len(calls), count_open(calls)) == (count, 0)


async def test_extended_call_to_a_removed_peer_is_cancelled():
    calls = []
    network = Network()
    network.add(record(calls, hang))
    loop, logger = asyncio.get_running_loop(), logging.getLogger(__name__)
    client = PeerClient(network.sender('a'), url_of('a'), SETTINGS, loop, logger)
    client.set_urls({'b': str(url_of('b'))})

    def send(*_):
        if client.knows('b'):
            client.call(proposal(100_000), send, lambda _: True)

    send()
    await asyncio.sleep(20 * ELECTION_TIMEOUT)
    assert time() - min(start for start, end in calls if end is None) > 5 * ELECTION_TIMEOUT
    client.set_urls({})
    await asyncio.sleep(2 * ELECTION_TIMEOUT)
    assert count_open(calls) == 0


@pytest.mark.parametrize('kind', MessageKind, ids=lambda kind: kind.name)
async def test_lost_call_is_cancelled_although_no_other_call_follows(kind):
    calls = []
    network = Network()
    network.add(record(calls, hang))
    loop, logger = asyncio.get_running_loop(), logging.getLogger(__name__)
    client = PeerClient(network.sender('a'), url_of('a'), SETTINGS, loop, logger)
    client.set_urls({'b': str(url_of('b'))})
    replies = []
    client.call(request_of(kind), lambda _, reply: replies.append(reply))
    await asyncio.sleep(11.1 * ELECTION_TIMEOUT)
    assert (len(calls), count_open(calls), replies) == (1, 0, [None])


async def test_follower_with_one_connection_for_each_peer_writes_again_after_an_outage():
    connections = defaultdict(asyncio.Lock)

    def one_at_a_time(peer):
        async def wait_for_turn(deliver):
            async with connections[peer]:
                return await (hang(deliver) if is_cut else deliver())

        return wait_for_turn

    is_cut = True
    async with NodeCluster('abc') as cluster:
        for peer in 'ab':
            cluster.network.add(one_at_a_time(peer), sender='c', receiver=peer)
        rule = cluster.network.add(hang, receiver='c')
        await asyncio.sleep(10)
        is_cut = False
        cluster.network.remove(rule)
        assert await cluster['c'].execute('add', 'x', timeout=12 * ELECTION_TIMEOUT) == 1
