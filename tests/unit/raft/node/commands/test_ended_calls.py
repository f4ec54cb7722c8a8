"""A call that has ended, in whatever way, leaves nothing behind that holds up later calls."""

import asyncio

import pytest

from consensual.raft import CommandHandler, MessageKind
from consensual.raft.errors import InvalidParameters, OutcomeUnknown, Overloaded
from tests.support.cluster import HEARTBEAT, NodeCluster, cut, delay
from tests.support.limits import set_limits
from tests.support.marks import in_virtual_time, needs_virtual_time
from tests.unit.raft.node.callers import CALLERS, LOCAL, ClientSingle, start

pytestmark = [*in_virtual_time, needs_virtual_time]

PROPOSE = [MessageKind.PROPOSE]


async def check_still_serves(node):
    """A command that stayed pending would by then make the node expect too long a delay."""
    await node.execute('add')
    await asyncio.sleep(1)
    await node.execute('add', timeout=0.5)


@pytest.mark.parametrize('awaited', ['leader', 'session'])
async def test_command_that_is_cancelled_before_it_is_sent_is_forgotten(awaited):
    async with NodeCluster('ab') as cluster:
        cluster.network.cut_off('b')
        if awaited == 'leader':
            await cluster.until(lambda: cluster['b'].status.leader is None)
        call = await start(cluster['b'].execute('add', 'cancelled'))
        call.cancel()
        cluster.network.heal()
        await check_still_serves(cluster['b'])
        assert 'cancelled' not in cluster.ledgers['b'].entries


async def test_internal_entry_of_a_cancelled_verification_is_forgotten():
    async with NodeCluster('ab') as cluster:
        cluster.network.add(cut, kinds=PROPOSE)
        call = await start(cluster['b'].verify())
        call.cancel()
        cluster.network.heal()
        await check_still_serves(cluster['b'])


async def test_client_command_that_waited_for_the_startup_does_not_return_later():
    async def delay_once(deliver):
        cluster.network.heal()
        return await delay(4 * HEARTBEAT)(deliver)

    async with NodeCluster('ab') as cluster:
        client = ClientSingle(cluster['a'])
        await client.execute('add')
        cluster.network.add(delay_once, kinds=PROPOSE)
        client.node = cluster.recover('b', changes=['new'])
        await client.node.start()
        await client.execute('add')
        await check_still_serves(client.node)


async def test_command_whose_conversion_has_failed_is_forgotten():
    errors = [ValueError('not now')]

    def complete(text):
        if errors:
            raise errors.pop()
        return text

    processors = {'echo': CommandHandler(str, complete=complete)}
    async with NodeCluster('a', processors=processors) as cluster:
        with pytest.raises(InvalidParameters):
            await cluster['a'].execute('echo')
        await check_still_serves(cluster['a'])


async def test_command_that_opened_a_session_does_not_return_with_the_next_one(monkeypatch):
    set_limits(monkeypatch, session_limit=1)
    async with NodeCluster('a') as cluster:
        await cluster['a'].execute('add')
        await cluster['a'].client_sessions.open_session(5).future
        await check_still_serves(cluster['a'])


@pytest.mark.parametrize('kind', LOCAL)
async def test_call_may_be_cancelled_in_the_turn_in_which_it_is_applied(kind):
    async with NodeCluster('a', processors={'cancel': lambda _: call.cancel()}) as cluster:
        call = asyncio.create_task(kind(cluster['a']).execute('cancel'))
        await asyncio.wait([call])
        assert await cluster['a'].execute('add') == 1


@pytest.mark.parametrize('kind', LOCAL)
async def test_session_is_requested_again_after_the_first_call_has_timed_out(kind):
    async with NodeCluster('ab') as cluster:
        caller = kind(cluster['b'])
        cluster.network.add(cut, kinds=PROPOSE)
        with pytest.raises(Overloaded):
            await caller.execute('add', timeout=HEARTBEAT)
        await asyncio.sleep(HEARTBEAT)
        cluster.network.heal()
        assert await caller.execute('add') == 1


async def test_copies_of_a_sent_command_have_unknown_outcomes_and_do_not_block_a_retry():
    """The copy that the node has not sent itself times out first, while there is no leader."""
    processors = {'echo': CommandHandler(str, urgent=True)}
    async with NodeCluster('ab', processors=processors) as cluster:
        sessions = cluster['b'].client_sessions
        numbers = {'session': await sessions.open_session(5).future, 'sequence': 0, 'lowest': 0}
        cluster.network.cut_off('b')
        copies = [sessions.execute('echo', '7', **numbers, timeout=it) for it in (2, 1.5)]
        for copy in copies:
            with pytest.raises(OutcomeUnknown):
                await copy.future
        cluster.network.heal()
        assert await sessions.execute('echo', '7', **numbers, timeout=5).future == '7'


@pytest.mark.parametrize('fate', ['applied', 'lost', 'overwritten'])
@pytest.mark.more
async def test_costly_command_counts_only_while_it_may_still_have_to_be_applied(fate):
    async with NodeCluster('abc', heartbeat=0.4, processors={'work': asyncio.sleep}) as cluster:
        node = cluster['b' if fate == 'lost' else 'a']
        await node.execute('work', 0.4)
        await asyncio.sleep(4)  # until the leader has written its checksums
        if fate == 'lost':
            cluster.network.add(cut, kinds=PROPOSE)
        elif fate == 'overwritten':
            cluster.network.cut_off('a')
            for _ in range(5):  # the log of the next leader stays shorter
                await node.enqueue('add', timeout=0.1)
        with pytest.raises(OutcomeUnknown):
            await node.execute('work', 0.4, timeout=0.2)
        if fate == 'overwritten':
            await cluster.until_led('bc')
        cluster.network.heal()
        await node.execute('add', timeout=2)


@pytest.mark.parametrize('kind', CALLERS)
async def test_memory_of_a_command_is_released_with_its_defaults(kind, monkeypatch):
    set_limits(monkeypatch, pending_size_limit=100)
    for module in 'commands', 'rounds':
        monkeypatch.setattr(f'consensual.raft.driver.requests.{module}.MAX_WAITING_SIZE', 2000)
    handler = CommandHandler(len, complete=lambda _: f'"{"x" * 500}"')
    async with NodeCluster('a', processors={'measure': handler}) as cluster:
        caller = kind(cluster['a'])
        for _ in range(10):
            assert await caller.execute('measure', '') == 500
        calls = [caller.execute('add') for _ in range(10)]
        outcomes = await asyncio.gather(*calls, return_exceptions=True)
        assert {*map(type, outcomes)} == {int, Overloaded}
