"""Interrupted calls: an error says "not done" only if that is certain (design §2, Outcomes).

Otherwise the call raises `OutcomeUnknown`. A program may repeat a call that was not done, so a
wrong error would cause a second membership change or a second command.

The command `add` appends a value to the list `entries`, and returns the number of entries.
"""

import asyncio
from typing import Any

import pytest

from consensual.raft import MessageKind
from consensual.raft.errors import (
    ConsensualError,
    NodeStopped,
    NotMember,
    OutcomeUnknown,
    ReceiverUnavailable,
    StorageFull,
)
from tests.support.cluster import (
    ELECTION_TIMEOUT,
    HEARTBEAT,
    Deliver,
    NodeCluster,
    cut,
    delay,
    delay_reply,
    hang,
    lose_reply,
    names_of,
    url_of,
    urls_of,
)
from tests.support.marks import in_virtual_time
from tests.support.storages import FaultyStorage

pytestmark = in_virtual_time


async def test_stop_during_an_attachment_raises_outcome_unknown() -> None:
    """The node that was called stops. The leader completes the change."""
    async with NodeCluster('abc', idle='d') as cluster:
        cluster.network.add(
            delay(ELECTION_TIMEOUT / 2), receiver='d', kinds=[MessageKind.APPEND_ENTRIES]
        )
        call = asyncio.create_task(cluster['b'].operations.attach_nodes(urls_of('d')))
        await cluster.until(lambda: bool(cluster['a'].status.learners))
        await cluster['b'].stop()
        with pytest.raises(OutcomeUnknown, match='may or may not complete'):
            await call
        cluster.network.heal()
        await cluster.until(lambda: 'd' in names_of(cluster['a'].status.voters))


async def test_full_disk_of_the_leader_during_a_detachment_raises_outcome_unknown() -> None:
    """The other nodes may have received the new configuration before the write failed."""
    storage = FaultyStorage()
    async with NodeCluster('abc', storages={'a': storage}) as cluster:
        cluster.network.add(delay(ELECTION_TIMEOUT / 4), receiver='b')
        cluster.network.add(delay(ELECTION_TIMEOUT / 4), receiver='c')
        call = asyncio.create_task(cluster['a'].operations.detach_nodes(urls_of('c')))
        await cluster.until(lambda: not cluster['a'].status.stable)
        storage.write_error = StorageFull('no room')
        with pytest.raises(OutcomeUnknown, match='no room'):
            await call


async def test_timeout_before_the_first_reply_of_the_leader_raises_outcome_unknown() -> None:
    """The leader has begun the membership change, and completes it. Only its reply is late."""
    async with NodeCluster('ab') as cluster:
        kinds = [MessageKind.CHANGE_MEMBERSHIP]
        cluster.network.add(delay_reply(ELECTION_TIMEOUT / 2), sender='b', kinds=kinds)
        with pytest.raises(OutcomeUnknown, match='may still complete'):
            await cluster['b'].operations.detach_nodes(urls_of('b'), timeout=ELECTION_TIMEOUT / 4)
        await cluster.until(lambda: names_of(cluster['a'].status.voters) == 'a')


async def test_late_copy_of_a_request_does_not_begin_a_change_unnoticed() -> None:
    """A transport may duplicate messages (design §2)."""
    late_copies = []

    async def duplicate_late(deliver: Deliver) -> Any:
        reply = await deliver()
        late_copies.append(asyncio.ensure_future(delay(HEARTBEAT / 4)(deliver)))
        return reply

    error: ConsensualError | None = None
    async with NodeCluster('abc') as cluster:
        kinds = [MessageKind.CHANGE_MEMBERSHIP]
        cluster.network.add(duplicate_late, sender='b', kinds=kinds)
        try:
            await cluster['b'].operations.detach_nodes(urls_of('c'), timeout=HEARTBEAT / 2)
        except ConsensualError as raised:
            error = raised
        await asyncio.gather(*late_copies)
        await cluster.until(lambda: names_of(cluster['a'].status.voters) == 'ab')
    assert error is None or isinstance(error, OutcomeUnknown)


async def test_change_that_was_never_sent_to_a_leader_raises_node_stopped() -> None:
    """The outcome is known: the change was not made. So the error is not `OutcomeUnknown`."""
    async with NodeCluster('abc') as cluster:
        cluster.network.cut_off(*'abc')
        await cluster.until(lambda: cluster['b'].status.leader is None)
        call = asyncio.create_task(cluster['b'].operations.detach_nodes(urls_of('c')))
        await asyncio.sleep(ELECTION_TIMEOUT)
        await cluster['b'].stop()
        with pytest.raises(NodeStopped):
            await call


async def test_lost_reply_to_a_membership_change_makes_its_outcome_unknown() -> None:
    """The leader has received the request and completes the change."""
    async with NodeCluster('abc', idle='d') as cluster:

        async def deliver_and_cut(deliver: Deliver) -> Any:
            await deliver()
            cluster.network.cut_off('b')
            raise ReceiverUnavailable('the reply is lost')

        assert cluster.leader is cluster['a']
        cluster.network.add(deliver_and_cut, sender='b', kinds=[MessageKind.CHANGE_MEMBERSHIP])
        text = await cluster['b'].attach_nodes(urls_of('d'), timeout=5)
        assert 'not started' not in str(text)
        assert 'may still complete' in str(text)
        assert url_of('d') in cluster['a'].status.voters


async def test_refusal_after_an_unanswered_request_raises_outcome_unknown() -> None:
    """A leader can refuse a repeated request while the first one is still on its way.

    The first request of b arrives after five election timeouts. The second one is refused, because
    of another attachment of e, which fails. When the first one arrives, e is attached after all.
    """
    requests = 0

    async with NodeCluster('abc', idle='de') as cluster:

        async def delay_first_request(deliver: Deliver) -> Any:
            nonlocal requests
            requests += 1
            if requests == 1:
                # b cancels the request after an election timeout. The shield keeps the message
                # on its way.
                late = asyncio.ensure_future(deliver_late(deliver))
                await asyncio.shield(late)
            return await deliver()

        async def deliver_late(deliver: Deliver) -> None:
            await asyncio.sleep(5 * ELECTION_TIMEOUT)
            await deliver()

        cluster.network.add(delay_first_request, sender='b', kinds=[MessageKind.CHANGE_MEMBERSHIP])
        # Another attachment of e waits for d, and the second request of b arrives meanwhile.
        cluster.network.add(hang, receiver='d')
        call = asyncio.create_task(cluster['b'].operations.attach_nodes(urls_of('e')))
        await asyncio.sleep(0.8 * ELECTION_TIMEOUT)
        other = asyncio.create_task(cluster['a'].attach_nodes(urls_of('de')))
        with pytest.raises(OutcomeUnknown):
            await call
        assert 'nothing was changed' in await other
        assert 'e' not in names_of(cluster['a'].status.voters)
        await cluster.until(lambda: 'e' in names_of(cluster['a'].status.voters))


async def test_refusal_by_a_former_leader_does_not_fail_a_change_that_has_begun() -> None:
    """docs/design.md §2, errors: `NodeUnreachable` means that the membership is unchanged.

    The leader a cannot detach c, because d and e do not reply. When this refusal arrives, d and e
    are back, and the next leader is detaching c.
    """
    async with NodeCluster('abcde') as cluster:
        kinds = [MessageKind.CHANGE_MEMBERSHIP]
        cluster.network.cut_off('d', 'e')
        await asyncio.sleep(2 * ELECTION_TIMEOUT)
        assert cluster.leader is cluster['a']
        cluster.network.add(
            delay_reply(0.9 * ELECTION_TIMEOUT), sender='b', receiver='a', kinds=kinds
        )
        call = asyncio.create_task(cluster['b'].operations.detach_nodes(urls_of('c')))
        await asyncio.sleep(HEARTBEAT / 10)
        cluster.network.heal()
        assert await cluster['a'].transfer_leadership(url_of('b')) is None
        cluster.network.add(delay(2 * HEARTBEAT), kinds=[MessageKind.APPEND_ENTRIES])
        await call
        assert names_of(cluster['b'].status.voters) == 'abde'


async def test_node_that_is_removed_before_the_leader_replies_has_left() -> None:
    """The node waits for the reply, which shows that its own request has removed it."""
    async with NodeCluster('abc') as cluster:
        kinds = [MessageKind.CHANGE_MEMBERSHIP]
        cluster.network.add(delay_reply(ELECTION_TIMEOUT / 2), sender='b', kinds=kinds)
        await cluster['b'].operations.leave()
        assert names_of(cluster['a'].status.voters) == 'ac'


async def test_lost_replies_to_a_transfer_raise_outcome_unknown() -> None:
    async with NodeCluster('abc') as cluster:
        cluster.network.add(lose_reply, sender='b')
        cluster.network.add(cut, receiver='b')
        with pytest.raises(OutcomeUnknown):
            await cluster['b'].operations.transfer_leadership(url_of('c'))
        assert cluster.leader is cluster['c']


async def test_node_cut_off_after_requesting_a_transfer_raises_outcome_unknown() -> None:
    """The leader has accepted the request, and the node cannot see the result."""
    async with NodeCluster('abc') as cluster:

        async def deliver_and_cut_off(deliver: Deliver) -> Any:
            reply = await deliver()
            cluster.network.cut_off('b')
            return reply

        cluster.network.add(
            deliver_and_cut_off, sender='b', kinds=[MessageKind.TRANSFER_LEADERSHIP]
        )
        with pytest.raises(OutcomeUnknown):
            await cluster['b'].operations.transfer_leadership(url_of('c'))
        assert cluster['a'].status.leader == url_of('c')


@pytest.mark.parametrize('operation', ['solo', 'leave', 'reset'])
async def test_stop_during_the_write_of_an_operation_raises_outcome_unknown(operation: str) -> None:
    """`stop` completes the write, so an error that says "not done" would be wrong."""
    storage = FaultyStorage()
    async with NodeCluster('') as cluster:
        node = cluster.make('a', storage=storage)
        if operation != 'solo':
            assert await node.solo() is None
            assert await node.execute('add', 1) == 1
        if operation == 'reset':
            assert await node.detach() is None
        await node.start()
        storage.write_delay = ELECTION_TIMEOUT
        call = asyncio.create_task(getattr(node.operations, operation)())
        await asyncio.sleep(ELECTION_TIMEOUT / 2)
        await node.stop()
        with pytest.raises(OutcomeUnknown, match='may or may not complete'):
            await call


@pytest.mark.parametrize('operation', ['solo', 'leave'])
async def test_full_disk_during_an_operation_raises_outcome_unknown(operation: str) -> None:
    """The error contains the text of the error of the storage."""
    storage = FaultyStorage()
    async with NodeCluster('') as cluster:
        node = cluster.make('a', storage=storage)
        if operation == 'leave':
            assert await node.solo() is None
        await node.start()
        storage.write_error = StorageFull('no room')
        async with asyncio.timeout(10 * ELECTION_TIMEOUT):
            with pytest.raises(OutcomeUnknown, match='no room'):
                await getattr(node.operations, operation)()


async def test_waiting_command_is_not_applied_in_a_new_cluster_after_solo() -> None:
    """Design §4, Identity: entries and requests of the old and the new cluster never mix."""
    async with NodeCluster('abc') as cluster:
        cluster.network.cut_off('c')
        assert await cluster['a'].execute('add', 'old cluster') == 1
        call = asyncio.create_task(cluster['c'].execute('add', 'x', timeout=60))
        await asyncio.sleep(ELECTION_TIMEOUT / 2)
        assert await cluster['c'].solo() is None
        with pytest.raises((NotMember, OutcomeUnknown), match='another cluster'):
            await call
        assert cluster.ledgers['c'].entries == []
        assert await cluster['c'].execute('add', 'y') == 1


async def test_waiting_read_is_not_answered_by_a_new_cluster_after_solo() -> None:
    """The new cluster lacks a command that was completed before the read."""
    async with NodeCluster('abc') as cluster:
        cluster.network.cut_off('c')
        assert await cluster['a'].execute('add', 'old cluster') == 1
        call = asyncio.create_task(cluster['c'].ensure_linearizable(timeout=60))
        await asyncio.sleep(ELECTION_TIMEOUT / 2)
        assert await cluster['c'].solo() is None
        with pytest.raises(NotMember, match='another cluster'):
            await call
        await cluster['c'].ensure_linearizable()


async def test_waiting_membership_change_is_not_made_in_a_new_cluster_after_solo() -> None:
    async with NodeCluster('abc', idle='d') as cluster:
        cluster.network.split('ab', 'c')
        call = asyncio.create_task(cluster['c'].operations.attach_nodes(urls_of('d')))
        await asyncio.sleep(ELECTION_TIMEOUT / 4)
        assert await cluster['c'].solo() is None
        with pytest.raises((NotMember, OutcomeUnknown), match='another cluster'):
            await call
        assert cluster['d'].status.cluster_id is None
