"""A membership call reports only what has happened, even if its node or a reply is late."""

import asyncio

import pytest

from consensual.raft import MessageKind
from consensual.raft.core import message_codec
from consensual.raft.core.messages import Refused
from consensual.raft.errors import (
    MembershipChangeInProgress,
    NodeStopped,
    NodeUnreachable,
    NotMember,
    OutcomeUnknown,
)
from consensual.raft.interfaces import MachineHooks
from tests.support.cluster import (
    ELECTION_TIMEOUT,
    HEARTBEAT,
    NodeCluster,
    answer,
    cut,
    delay,
    delay_reply,
    hang,
    join,
    lose_reply,
    names_of,
    url_of,
    urls_of,
)
from tests.support.ledger import Ledger, LedgerWithoutSnapshots
from tests.support.marks import in_virtual_time, needs_virtual_time
from tests.unit.raft.node.callers import start
from tests.unit.raft.node.snapshotting_cluster import SnapshottingCluster

pytestmark = [*in_virtual_time, needs_virtual_time]

CHANGE, TRANSFER = [MessageKind.CHANGE_MEMBERSHIP], [MessageKind.TRANSFER_LEADERSHIP]


def refusal(error):
    return message_codec.encode(Refused(error.__name__))


async def accept_and_lose_changes(cluster):
    """From now on, b gets the reply of a leader that accepts its changes, but none is started."""
    replies = []

    async def record(deliver):
        replies.append(await deliver())
        return replies[-1]

    cluster.network.add(record, kinds=CHANGE)
    await cluster['b'].operations.promote(urls_of('b'))  # it is a voter already
    del replies[-1]['reply_check']  # so it passes as the reply to any request
    cluster.network.add(answer(replies[-1]), kinds=CHANGE)


async def test_configuration_of_an_erased_log_completes_no_change():
    """The old cluster of b had a longer log, and no c. In its new one, b has applied nothing."""
    async with SnapshottingCluster('b', idle='acde') as cluster:
        a, b = cluster['a'].operations, cluster['b'].operations
        await cluster.fill('b', 40)
        await b.solo()
        await b.leave()
        await b.reset()
        await join(cluster, 'acde')
        await cluster.fill('a', 10)
        await a.take_snapshot()
        cluster.executor.pause()
        cluster.before_stop = cluster.executor.resume
        await a.attach_nodes(urls_of('b'))
        assert cluster['b'].status.applied_index == 0
        cluster.network.cut_off('d', 'e')
        with pytest.raises(NodeUnreachable):
            await b.detach_nodes(urls_of('c'))
        assert names_of(cluster['a'].status.voters) == 'abcde'


async def test_removal_that_a_leader_accepts_and_loses_is_not_completed_by_another_change():
    async with NodeCluster('abcd') as cluster:
        a, b = cluster['a'].operations, cluster['b'].operations
        await accept_and_lose_changes(cluster)
        call = await start(b.detach_nodes(urls_of('c')))
        await a.detach_nodes(urls_of('d'))
        await cluster['b'].ensure_linearizable()
        assert not call.done()
        cluster.network.heal()
        await call
        assert names_of(cluster['b'].status.voters) == 'ab'


async def test_change_without_a_reply_is_sent_to_the_next_leader():
    async with NodeCluster('abc', idle='d') as cluster:
        cluster.network.add(hang, receiver='a', kinds=CHANGE)
        call = await start(cluster['b'].operations.attach_nodes(urls_of('d')))
        await cluster['a'].operations.transfer_leadership(url_of('c'))
        await call
        assert names_of(cluster['b'].status.voters) == 'abcd'


async def test_change_succeeds_if_the_first_reply_arrives_after_its_completion():
    async with NodeCluster('abc') as cluster:
        cluster.network.add(lose_reply, kinds=CHANGE)
        call = await start(cluster['b'].operations.detach_nodes(urls_of('c')))
        assert names_of(cluster['b'].status.voters) == 'ab'
        cluster.network.heal()
        await call


async def test_leader_that_stops_before_its_reply_may_have_started_the_change():
    async def stop_afterwards(deliver):
        await deliver()
        return refusal(NodeStopped)

    async with NodeCluster('abc') as cluster:
        cluster.network.add(stop_afterwards, kinds=CHANGE)
        with pytest.raises(OutcomeUnknown):
            await cluster['b'].operations.detach_nodes(urls_of('c'), timeout=ELECTION_TIMEOUT)
        assert names_of(cluster['a'].status.voters) == 'ab'


async def test_removed_node_learns_the_outcome_from_entries_that_it_has_yet_to_apply():
    async with NodeCluster('abc') as cluster:
        cluster.ledgers['b'].gate.clear()
        await cluster['a'].execute('add when open')
        await asyncio.sleep(2 * HEARTBEAT)
        call = await start(cluster['b'].operations.detach_nodes(urls_of('bc')))
        await cluster.until(lambda: cluster['b'].status.role == 'detached')
        await asyncio.sleep(2 * HEARTBEAT)
        cluster.ledgers['b'].gate.set()
        await call


async def test_node_that_finds_its_data_outdated_while_it_leaves_has_not_left():
    async with NodeCluster('abc') as cluster:
        old_copy = cluster.storages['c'].copy_after_crash()
        await cluster['c'].execute('add')
        cluster.crash('c')
        cluster.network.cut_off('b')
        cluster.network.add(cut, kinds=CHANGE)
        node = cluster.make('c', storage=old_copy)
        with pytest.raises((NotMember, OutcomeUnknown)):
            await node.operations.leave()
        assert node.status.awaits_readmission


@pytest.mark.more
async def test_node_that_starts_to_bootstrap_again_while_it_leaves_has_not_left():
    """The founder a loses its disk before c has joined, so b erases its log and joins again."""
    async with NodeCluster('', idle='abc', peers=urls_of('abc')) as cluster:
        cluster.network.add(cut, kinds=CHANGE)
        rule = cluster.network.add(cut, receiver='c', kinds=[MessageKind.APPEND_ENTRIES])
        for name in 'abc':
            await cluster[name].start()
        await cluster.until(lambda: cluster['b'].status.leader)
        call = await start(cluster['b'].operations.leave(timeout=5))
        cluster.crash('a')
        cluster.network.remove(rule)
        await cluster.make('a').start()
        with pytest.raises(OutcomeUnknown):
            await call
        assert names_of(cluster['b'].status.voters) == 'abc'


async def test_attachment_succeeds_although_all_earlier_voters_have_left_before_the_reply():
    async with NodeCluster('a', idle='br') as cluster:
        await cluster['a'].operations.attach_nodes(urls_of('r'), voter=False)
        await cluster.until(lambda: cluster['r'].status.leader)
        cluster.network.add(delay_reply(3 * HEARTBEAT), kinds=CHANGE)
        call = await start(cluster['r'].operations.attach_nodes(urls_of('b')))
        await cluster['a'].operations.leave()
        await call
        assert names_of(cluster['r'].status.voters) == 'b'


async def test_transfer_has_not_failed_if_its_target_led_while_the_caller_was_cut_off():
    async def deliver_once(deliver):
        cluster.network.add(cut, sender='b', kinds=TRANSFER)
        return await deliver()

    async with NodeCluster('abc') as cluster:
        cluster.network.split('b', 'c')
        cluster.network.add(deliver_once, sender='b', kinds=TRANSFER)
        call = await start(cluster['b'].operations.transfer_leadership(url_of('c')))
        assert cluster.leader is cluster['c']
        await cluster['c'].operations.transfer_leadership(url_of('a'))
        with pytest.raises(OutcomeUnknown):
            await call


async def test_upgrade_returns_when_the_state_is_migrated():
    async def migrate():
        await asyncio.sleep(HEARTBEAT)
        ledger.add('migrated')

    def use(program, *, is_restoring):
        return migrate() if not is_restoring and 'new' in program.changes else None

    ledger = Ledger()
    ledger.consensual_hooks = MachineHooks(use=use)
    async with SnapshottingCluster('a') as cluster:
        node = cluster.recover('a', state_machine=ledger, changes=['new'], hold=True)
        await node.ensure_linearizable()
        await node.operations.upgrade()
        assert ledger.entries == ['migrated']
        assert node.status.applied_index == node.status.commit_index


async def test_transfer_without_a_reply_has_not_failed_although_the_leader_is_unchanged():
    async with NodeCluster('ab') as cluster:
        cluster.network.add(hang, kinds=TRANSFER)
        with pytest.raises(OutcomeUnknown):
            await cluster['b'].operations.transfer_leadership(url_of('b'))


async def test_change_without_a_reply_may_have_started_although_the_cluster_is_forming():
    async with NodeCluster('', idle='ab', peers=urls_of('abc')) as cluster:
        cluster.network.add(cut, receiver='c', kinds=[MessageKind.APPEND_ENTRIES])
        cluster.network.add(hang, kinds=CHANGE)
        for node in cluster['a'], cluster['b'], cluster.make('c'):
            await node.start()
        await cluster.until(lambda: cluster['b'].status.leader)
        with pytest.raises(OutcomeUnknown):
            await cluster['b'].operations.detach_nodes(urls_of('c'), timeout=ELECTION_TIMEOUT)


@pytest.mark.parametrize(
    ('earlier', 'later', 'name'),
    [('attach_nodes', 'detach_nodes', 'd'), ('demote', 'promote', 'c')],
)
async def test_configuration_from_before_a_change_does_not_complete_it(earlier, later, name):
    """The caller has not received the earlier change, which its own one undoes."""
    async with NodeCluster('abc', idle='de') as cluster:
        await cluster['a'].operations.attach_nodes(urls_of('e'))
        await cluster.until_equal('ab')
        cluster.network.add(cut, receiver='b')
        await getattr(cluster['a'].operations, earlier)(urls_of(name))
        call = await start(getattr(cluster['b'].operations, later)(urls_of(name)))
        assert not call.done()
        cluster.network.heal()
        await call
        assert names_of(cluster['b'].status.voters) == 'abce'


async def test_change_succeeds_although_its_node_applies_it_together_with_its_reversal():
    async with NodeCluster('ab', idle='c') as cluster:
        cluster.ledgers['b'].gate.clear()
        await cluster['a'].execute('add when open')
        call = await start(cluster['b'].operations.attach_nodes(urls_of('c')))
        cluster.network.add(cut, kinds=CHANGE)
        await cluster['a'].operations.detach_nodes(urls_of('c'))
        await asyncio.sleep(2 * HEARTBEAT)
        cluster.ledgers['b'].gate.set()
        await call


async def test_changes_on_a_slow_network_return_only_after_their_last_step():
    async with NodeCluster('ab', idle='cr') as cluster:
        node = cluster['a']
        await node.operations.attach_nodes(urls_of('r'), voter=False)
        cluster.network.add(delay(HEARTBEAT / 4))
        await node.operations.attach_nodes(urls_of('c'), timeout=2 * ELECTION_TIMEOUT)
        await node.operations.promote(urls_of('r'))
        assert node.status.commit_index == node.status.last_index
        await node.operations.leave()
        assert node.status.role == 'detached'


async def test_attachment_that_arrives_just_before_its_timeout_does_not_get_unlimited_time():
    async with NodeCluster('ab', idle='c') as cluster:
        rule = cluster.network.add(cut, kinds=CHANGE)
        cluster.network.add(delay(3 * HEARTBEAT), receiver='c')
        call = asyncio.create_task(cluster['b'].attach_nodes(urls_of('c'), timeout=1))
        await asyncio.sleep(0.85)
        cluster.network.remove(rule)
        assert await call is not None
        await asyncio.sleep(2)
        assert names_of(cluster['a'].status.voters) == 'ab'


async def test_node_that_a_voter_informs_of_its_removal_has_left_once_its_handler_returns():
    async with NodeCluster('abc') as cluster:
        cluster.ledgers['b'].gate.clear()
        await cluster['a'].execute('add when open')
        await asyncio.sleep(2 * HEARTBEAT)
        cluster.network.add(cut, receiver='b')
        call = await start(cluster['b'].operations.leave())
        await cluster.until(lambda: cluster['b'].status.role == 'detached')
        await asyncio.sleep(ELECTION_TIMEOUT)
        cluster.ledgers['b'].gate.set()
        await call


# The leader keeps replying that another change is in progress.


def refuse_changes(cluster):
    cluster.network.add(answer(refusal(MembershipChangeInProgress)), sender='b', kinds=CHANGE)


@pytest.mark.parametrize(('operation', 'name'), [('attach_nodes', 'd'), ('detach_nodes', 'c')])
@pytest.mark.more
async def test_change_outwaits_an_election_timeout(operation, name):
    """An attachment does so only while other changes advance."""
    async with NodeCluster('abc', idle='d') as cluster:
        await asyncio.sleep(2 * ELECTION_TIMEOUT)
        refuse_changes(cluster)
        call = await start(getattr(cluster['b'].operations, operation)(urls_of(name)))
        for other in cluster['a'].operations.demote, cluster['a'].operations.promote:
            await asyncio.sleep(HEARTBEAT)
            if operation == 'attach_nodes':
                await other(urls_of('c'))
            await asyncio.sleep(2 * HEARTBEAT)
        cluster.network.heal()
        await call


async def test_waiting_removal_ends_when_its_node_sees_a_new_incarnation():
    """A leader of an earlier release would not refuse to remove the replacement."""
    async with NodeCluster('abc') as cluster:
        refuse_changes(cluster)
        call = await start(cluster['b'].operations.detach_nodes(urls_of('c')))
        cluster.crash('c')
        await cluster.make('c').start()
        with pytest.raises(MembershipChangeInProgress):
            await asyncio.wait_for(call, 5)


async def test_change_that_gives_up_waiting_is_not_sent_once_more():
    async def refuse_at_first(deliver):
        is_early = asyncio.get_running_loop().time() < half_time
        return refusal(MembershipChangeInProgress) if is_early else await deliver()

    async with NodeCluster('abcd') as cluster:
        half_time = asyncio.get_running_loop().time() + 1.5 * HEARTBEAT
        cluster.network.add(cut, receiver='b')
        cluster.network.add(refuse_at_first, kinds=CHANGE)
        with pytest.raises(MembershipChangeInProgress):
            await cluster['b'].operations.detach_nodes(urls_of('c'), timeout=3 * HEARTBEAT)
        cluster.network.heal()
        await asyncio.sleep(3 * HEARTBEAT)
        assert names_of(cluster['a'].status.voters) == 'abcd'


# The outcome arrives after a cancellation, but before the caller's task has ended.


@pytest.mark.parametrize('operation', ['detach_nodes', 'demote', 'upgrade'])
@pytest.mark.more
async def test_change_may_be_cancelled_in_the_turn_in_which_it_is_applied(operation):
    processors = {'cancel': lambda _: gate.is_set() and call.cancel()}
    async with NodeCluster('ab', processors=processors) as cluster:
        for name in 'ab':
            ledger = LedgerWithoutSnapshots()  # so an upgrade compares no states
            await cluster.recover(name, state_machine=ledger, changes=['new'], hold=True).start()
        gate = cluster.ledgers['b'].gate
        gate.clear()
        for action in 'add when open', 'cancel':
            await cluster['a'].execute(action)
        arguments = [] if operation == 'upgrade' else [urls_of('a')]
        call = await start(getattr(cluster['b'].operations, operation)(*arguments))
        await cluster.until(lambda: arguments or 'new' in cluster['a'].status.in_use)
        await asyncio.sleep(2 * HEARTBEAT)
        gate.set()
        assert await cluster['b'].execute('add') == 2
        assert call.cancelled()


async def test_waiting_calls_may_be_cancelled_just_before_solo():
    async with NodeCluster('ab') as cluster:
        operations = cluster['b'].operations
        refuse_changes(cluster)
        cluster.network.add(hang, kinds=TRANSFER)
        calls = asyncio.gather(
            operations.detach_nodes(urls_of('a')), operations.transfer_leadership()
        )
        await asyncio.sleep(HEARTBEAT / 2)
        calls.cancel()
        await operations.solo()
        with pytest.raises(asyncio.CancelledError):
            await calls


async def test_change_may_be_cancelled_in_any_turn_before_its_refusal():
    async with NodeCluster('ab') as cluster:
        for turns in range(15):
            call = asyncio.create_task(cluster['b'].detach_nodes(urls_of('x')))
            for _ in range(turns):
                await asyncio.sleep(0)
            call.cancel()
            await asyncio.sleep(HEARTBEAT / 10)
        assert not call.cancelled()
        assert await cluster['b'].execute('add') == 1
