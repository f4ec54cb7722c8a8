"""Calls on a node that receives a snapshot instead of entries are applied once (thesis §6.3)."""

import asyncio

import pytest

from consensual.raft import MessageKind
from consensual.raft.errors import OutcomeUnknown, SessionLost
from tests.support.cluster import ELECTION_TIMEOUT, cut, delay, url_of
from tests.support.limits import set_limits
from tests.support.marks import in_virtual_time, needs_virtual_time
from tests.unit.raft.node.callers import CALLERS, CLIENTS, LOCAL, ClientSingle, start
from tests.unit.raft.node.snapshotting_cluster import SnapshottingCluster

pytestmark = [*in_virtual_time, needs_virtual_time]

SESSION_LIMIT, RESULT_LIMIT = 4, 5000
PROPOSE = [MessageKind.PROPOSE]


@pytest.fixture(autouse=True)
def small_session_table(monkeypatch):
    set_limits(monkeypatch, session_limit=SESSION_LIMIT, result_limit=RESULT_LIMIT)


class Lagging(SnapshottingCluster):
    """The leader is a. Node c falls behind, and catches up by a snapshot."""

    def __init__(self):
        super().__init__('abc', processors={'read': 'x'.__mul__})
        self.before_stop = self.executor.resume

    def fall_behind(self):
        self.network.add(cut, receiver='c')

    async def evict_all_sessions(self):
        for _ in range(SESSION_LIMIT):
            await self['a'].client_sessions.open_session(5).future

    async def send_snapshot(self):
        """Return when c has received a snapshot. It restores it when the executor resumes."""
        # After this time without a reply, the leader does not keep entries for c.
        await asyncio.sleep(2 * ELECTION_TIMEOUT)
        for _ in range(10):
            await self['a'].execute('read', 0)
        await self['a'].take_snapshot()
        self.executor.pause()
        self.network.heal()
        await self.until(lambda: self['c'].status.snapshot_index > self['c'].status.applied_index)

    async def final_entries(self):
        """Change the leader, so that c repeats any pending command. Return the entries of c."""
        self.network.heal()
        await self['a'].operations.transfer_leadership(url_of('b'))
        await self['c'].execute('read', 0)
        return await self['c'].query('entries')


@pytest.mark.parametrize('kind', CALLERS)
async def test_result_is_taken_from_the_snapshot(kind):
    async with Lagging() as cluster:
        caller = kind(cluster['c'])
        await caller.execute('add', 'first')
        cluster.fall_behind()
        calls = [await start(caller.execute('add', value)) for value in 'xy']
        await cluster.send_snapshot()
        cluster.network.add(cut, kinds=PROPOSE)
        cluster.executor.resume()
        assert await asyncio.gather(*calls) == [2, 3]
        assert await cluster.final_entries() == ['first', 'x', 'y']


@pytest.mark.parametrize('loss', ['session', pytest.param('result', marks=pytest.mark.more)])
@pytest.mark.parametrize('kind', CALLERS)
async def test_command_that_the_snapshot_may_contain_is_not_sent_with_a_new_number(kind, loss):
    async with Lagging() as cluster:
        caller = kind(cluster['c'])
        await caller.execute('add', 'first')
        cluster.fall_behind()
        calls = [await start(caller.execute('add', 'x'))]
        if loss == 'session':
            await cluster.evict_all_sessions()
        else:
            calls.append(await start(caller.execute('read', RESULT_LIMIT + 1)))
        await cluster.send_snapshot()
        cluster.executor.resume()
        assert await cluster.final_entries() == ['first', 'x']
        assert {type(call.exception()) for call in calls} == {OutcomeUnknown}


@pytest.mark.parametrize('kind', CALLERS)
@pytest.mark.more
async def test_command_that_follows_the_snapshot_keeps_its_number(kind):
    async with Lagging() as cluster:
        caller = kind(cluster['c'])
        await caller.execute('add', 'first')
        cluster.fall_behind()
        await cluster.send_snapshot()
        call = await start(caller.execute('add', 'x'))
        cluster.executor.resume()
        assert await call == 2
        assert await cluster.final_entries() == ['first', 'x']


@pytest.mark.parametrize('kind', [*LOCAL, ClientSingle])
async def test_session_is_requested_again_if_the_snapshot_hides_its_opening(kind):
    async with Lagging() as cluster:
        await cluster['c'].ensure_linearizable()
        cluster.fall_behind()
        call = await start(kind(cluster['c']).execute('add', 'x'))
        await cluster.send_snapshot()
        cluster.executor.resume()
        assert await call == 1


@pytest.mark.parametrize('kind', CLIENTS)
@pytest.mark.more
async def test_session_that_is_newer_than_the_snapshot_outlives_that_of_the_node(kind):
    async with Lagging() as cluster:
        await cluster['c'].execute('read', 0)
        cluster.fall_behind()
        await cluster.evict_all_sessions()
        await cluster.send_snapshot()
        client = kind(cluster['a'])
        await client.execute('add', 'first')
        client.node = cluster['c']
        call = await start(client.execute('add', 'x'))
        opening = await start(cluster['c'].client_sessions.open_session(5).future)
        cluster.executor.resume()
        assert await call == 2
        assert await opening > client.session
        assert await cluster.final_entries() == ['first', 'x']


@pytest.mark.parametrize('kind', CALLERS)
@pytest.mark.more
async def test_unsent_command_of_an_evicted_session_has_a_known_outcome(kind):
    """It waits behind a slow proposal while the snapshot is restored."""
    async with Lagging() as cluster:
        caller = kind(cluster['c'])
        await caller.execute('add', 'first')
        cluster.fall_behind()
        await cluster.evict_all_sessions()
        await cluster.send_snapshot()
        cluster.network.add(delay(0.8 * ELECTION_TIMEOUT), kinds=PROPOSE)
        sent = await start(caller.execute('add', 'sent'))
        unsent = await start(caller.execute('add', 'unsent'))
        cluster.network.heal()
        cluster.executor.resume()
        with pytest.raises(OutcomeUnknown):
            await sent
        if kind in LOCAL:
            assert await unsent == 2
        else:
            with pytest.raises(SessionLost):
                await unsent


async def test_snapshot_alone_completes_a_read_and_a_membership_change():
    async with Lagging() as cluster:
        await cluster['a'].operations.attach_nodes([cluster.make('d').url])
        cluster.fall_behind()
        change = await start(cluster['c'].operations.detach_nodes([url_of('d')]))
        read = await start(cluster['c'].ensure_linearizable())
        await cluster.send_snapshot()
        cluster.fall_behind()
        cluster.executor.resume()
        await asyncio.gather(read, change)
