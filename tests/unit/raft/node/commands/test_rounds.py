"""A round (one batch of a bulk call) is applied once and in order, like single commands."""

import asyncio
from contextlib import suppress

import pytest

from consensual.raft import CommandHandler, MessageKind
from consensual.raft.calls.bulk import Round
from consensual.raft.core.log import payload_count
from consensual.raft.errors import InvalidParameters, OutcomeUnknown, SessionLost
from tests.support.cluster import HEARTBEAT, NodeCluster, cut, hang, lose_reply, url_of, urls_of
from tests.support.limits import set_limits
from tests.support.marks import in_virtual_time, needs_virtual_time
from tests.support.objects.clusters import use_protocol
from tests.unit.raft.node.callers import (
    CALLERS,
    LOCAL,
    Bulk,
    ClientBulk,
    ClientSingle,
    keep_a_learner,
    start,
)
from tests.unit.raft.node.snapshotting_cluster import SnapshottingCluster

pytestmark = [*in_virtual_time, needs_virtual_time]

PROPOSE = [MessageKind.PROPOSE]


class Picky(NodeCluster):
    """`convert` is called whenever a node is about to send the command 'echo'."""

    def __init__(self, names, convert):
        def complete(text):
            convert()
            return text

        super().__init__(names, processors={'echo': CommandHandler(str, complete=complete)})


def round_of(*actions):
    return Round([*actions], ['7'] * len(actions))


def results_of(round_):
    return [outcome.value for outcome in round_.outcomes]


@pytest.mark.parametrize('fault', [lose_reply, hang])
@pytest.mark.parametrize('kind', LOCAL)
async def test_call_without_a_reply_is_sent_to_the_next_leader_with_its_old_numbers(kind, fault):
    async with NodeCluster('abc') as cluster:
        caller = kind(cluster['c'])
        await caller.execute('add', 'first')
        cluster.network.add(fault, receiver='a', kinds=PROPOSE)
        cluster.ledgers['c'].gate.clear()
        call = await start(caller.execute('add when open', 'x'))
        await cluster['a'].operations.transfer_leadership(url_of('b'))
        await asyncio.sleep(HEARTBEAT)
        cluster.ledgers['c'].gate.set()
        assert await call == 2
        assert await cluster['c'].query('entries') == ['first', 'x']


@pytest.mark.parametrize('kind', LOCAL)
async def test_results_that_their_callers_have_received_are_dropped(kind):
    async with SnapshottingCluster('a', snapshot_every=1000, processors={'n': int}) as cluster:
        sizes = []
        for count in 2, 20:
            for _ in range(count):
                await kind(cluster['a']).execute('n', 1)
            await cluster['a'].take_snapshot()
            sizes.append(cluster['a'].metrics().snapshot_size)
        assert sizes[1] < 2 * sizes[0]


async def test_round_is_no_batch_in_the_log_while_protocol_1_is_active(monkeypatch):
    use_protocol(monkeypatch, 1)
    async with NodeCluster('a') as cluster:
        await cluster['a'].client_sessions.send_round(round_of('add', 'add'), 5)
        entries = cluster.storages['a'].copy_after_crash().load().entries
        assert {payload_count(entry.payload) for entry in entries} == {1}


async def test_rejection_of_an_earlier_round_does_not_end_a_later_one():
    async with NodeCluster('a') as cluster:
        client = ClientBulk(cluster['a'])
        await client.execute('add')
        numbers = {'session': client.session, 'timeout': 5}
        await client.send('add', '1', sequence=1, lowest=1, **numbers)
        calls = [client.send('add', '2', sequence=it, lowest=0, **numbers) for it in (0, 2)]
        error, result = await asyncio.gather(*calls, return_exceptions=True)
        assert (type(error), result) == (SessionLost, 3)


async def test_command_that_cannot_be_converted_ends_the_round_after_those_before_it():
    async with Picky('a', lambda: 1 / 0) as cluster:
        round_ = round_of('add', 'echo', 'add')
        with pytest.raises(InvalidParameters):
            await cluster['a'].client_sessions.send_round(round_, 5)
        assert (results_of(round_), cluster.ledgers['a'].entries) == ([1], [7])


async def test_sent_command_has_an_unknown_outcome_if_it_cannot_be_converted_again():
    async with Picky('ab', [None].pop) as cluster:
        await Bulk(cluster['b']).execute('add')
        cluster.network.add(cut, kinds=PROPOSE)
        call = await start(cluster['b'].client_sessions.send_round(round_of('add', 'echo'), 5))
        cluster.network.heal()
        with pytest.raises(OutcomeUnknown):
            await call


async def test_rest_of_a_round_continues_in_a_new_session(monkeypatch):
    """The first conversion fails, so the round is sent in two parts, with an eviction between."""
    openings = []

    def evict_once():
        if not openings:
            openings.append(cluster['a'].client_sessions.open_session(5))
            raise ValueError('not now')

    set_limits(monkeypatch, session_limit=1)
    async with Picky('a', evict_once) as cluster:
        round_ = round_of('add', 'echo', 'add')
        await cluster['a'].client_sessions.send_round(round_, 5)
        assert results_of(round_) == [1, '7', 2]


async def test_session_is_requested_again_once_the_queue_has_room(monkeypatch):
    async with NodeCluster('a') as cluster:
        with monkeypatch.context() as patch:
            patch.setattr('consensual.raft.driver.requests.commands.MAX_WAITING_SIZE', 0)
            call = await start(Bulk(cluster['a']).execute('add'))
        assert await call == 1


@pytest.mark.parametrize('kind', LOCAL)
async def test_reset_node_does_not_use_a_session_that_has_the_id_of_its_old_one(kind):
    async with NodeCluster('a') as cluster:
        node = cluster['a']
        await kind(node).execute('add', 'old')
        await node.operations.leave()
        await node.operations.reset()
        await node.operations.solo()
        client = ClientSingle(node)
        for caller, result in (client, 1), (client, 2), (kind(node), 3):
            assert await caller.execute('add') == result


@pytest.mark.more
async def test_learner_that_is_dropped_and_joins_again_repeats_no_sent_command():
    """Its calls outlast the erasure of its log, because it looks for its cluster at once."""
    async with NodeCluster('a', heartbeat=0.5) as cluster:
        node = cluster.make('b', peers=urls_of('ab'))
        keep_a_learner(cluster, 'b')
        await node.start()
        callers = [kind(node) for kind in CALLERS]
        await asyncio.gather(*(caller.execute('add', 'first') for caller in callers))
        cluster.network.add(cut, receiver='b')
        sent = [await start(caller.execute('add', 'sent', 99)) for caller in callers[:-1]]
        cluster.network.add(lose_reply, kinds=PROPOSE)  # later rounds wait behind the next one
        sent.append(await start(callers[-1].execute('add', 'sent', 99)))
        unsent = [await start(caller.execute('add', 'unsent', 99)) for caller in callers[1::2]]
        await cluster.until(lambda: node.status.last_index == 0, 90)
        cluster.network.heal()
        assert sorted(await asyncio.gather(*unsent)) == [9, 10]
        for result, call in enumerate(sent, 5):
            with suppress(OutcomeUnknown):
                assert await call == result
        assert await node.query('count', 'sent') == len(callers)


@pytest.mark.more
async def test_new_command_that_all_members_have_waits_for_its_activation():
    """The leader has not learned yet that the last node is upgraded."""
    async with NodeCluster('abc') as cluster:
        for name in 'ab':
            await cluster.recover(name, processors={'new': str}).execute('add')
        await cluster['a'].operations.transfer_leadership(url_of('a'))
        cluster.network.add(cut, sender='a', kinds=[MessageKind.GET_REPORT])
        await cluster.recover('c', processors={'new': str}).start()
        call = asyncio.create_task(Bulk(cluster['b']).execute('new', 7))
        await asyncio.sleep(1.5)
        cluster.network.heal()
        assert await call == '7'
