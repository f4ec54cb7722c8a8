"""`Node.lease`: a lease lasts while its holder renews it, and handlers learn of its end."""

import asyncio
from contextlib import AsyncExitStack
from math import inf, nan
from typing import Any

import pytest

from consensual.raft import CommandHandler, MessageKind, Node
from consensual.raft.calls.lease_holder import COMMAND_TIMEOUT, RELEASE_TIMEOUT
from consensual.raft.commands.built_in import END_LEASE, OPEN_LEASE, RENEW_LEASES, RUN_DUE
from consensual.raft.driver.background.expiry import MAX_BURST
from consensual.raft.errors import InvalidParameters, LeaseLost, NodeStopped, Overloaded
from consensual.raft.schedule import state
from tests.support.cluster import cut, delay, hang
from tests.support.marks import in_virtual_time
from tests.unit.raft.schedule.agenda import Agenda, agendas

pytestmark = in_virtual_time


def now() -> float:
    """Return the time of the event loop."""
    return asyncio.get_running_loop().time()


async def hold_for_ever(node: Node, ttl: float = 10.0) -> None:
    """Hold a lease, with which something is taken."""
    async with node.lease(ttl=ttl) as lease:
        await node.execute('take', lease)
        await asyncio.Event().wait()


async def test_leaving_the_block_runs_each_handler_once_in_the_order_of_names() -> None:
    async with agendas() as cluster:
        async with cluster['b'].lease() as lease:
            await cluster['b'].execute('take', lease)
            assert cluster['b'].schedule.has_lease(lease)
        assert cluster.machines['b'].snapshot() == [[], [], [['a', lease], ['b', lease]]]
        await asyncio.sleep(30)
        assert [len(each.ended) for each in cluster.machines.values()] == [2, 2, 2]


async def test_handler_that_raises_at_the_end_of_a_lease_does_not_keep_others_from_running() -> (
    None
):
    failing = CommandHandler(lambda _: 1 / 0, at_lease_end=True)
    async with agendas('a', processors={'a': failing, 'end_ab': failing}) as cluster:
        async with cluster['a'].lease() as lease:
            pass
        assert cluster.machines['a'].ended == [['a', lease], ['b', lease]]


async def test_handler_that_is_not_active_does_not_run_at_the_end_of_a_lease() -> None:
    calls: list[Any] = []
    async with agendas() as cluster:
        new = {'new': CommandHandler(lambda lease: calls.append(lease), at_lease_end=True)}  # noqa: PLW0108
        async with cluster.recover('c', processors=new).lease():
            pass
        assert (len(cluster.machines['c'].ended), calls) == (2, [])


async def test_command_with_a_lease_that_has_ended_or_never_existed_is_refused() -> None:
    async with agendas() as cluster:
        async with cluster['b'].lease() as lease:
            pass
        for each in lease, lease + 100:
            with pytest.raises(LeaseLost, match=f'lease {each} has ended'):
                await cluster['c'].execute('take', each)
        assert not cluster.machines['c'].taken


async def test_refusal_is_still_lease_lost_when_it_comes_from_a_snapshot() -> None:
    async with agendas('a') as cluster:
        await cluster['a'].execute('note')
        session = await cluster['a'].client_sessions.open_session(5).future
        for _ in range(2):
            sessions = cluster['a'].client_sessions
            call = sessions.execute('take', '1', session=session, sequence=0, lowest=0, timeout=5)
            with pytest.raises(LeaseLost, match='lease 1 has ended'):
                await call.future
            await cluster['a'].take_snapshot()
            await cluster.recover('a').start()


@pytest.mark.more
async def test_one_entry_renews_all_leases_of_a_node_and_none_is_written_without_one() -> None:
    async with agendas() as cluster:
        async with AsyncExitStack() as stack:
            for ttl in [9] * 50 + [30] * 50:
                await stack.enter_async_context(cluster['b'].lease(ttl=ttl))
            await asyncio.sleep(31)
            start = cluster.last_entry('a')
            await asyncio.sleep(30)
            assert cluster.entries_after('a', start) == [[RENEW_LEASES]] * 10
            assert cluster['a'].schedule.lease_count == 100
        await asyncio.sleep(30)
        start = cluster.last_entry('a')
        await asyncio.sleep(70)
        assert (cluster.last_entry('a'), cluster['a'].schedule.is_empty) == (start, True)


async def test_short_block_costs_two_commands() -> None:
    async with agendas() as cluster:
        start = cluster.last_entry('a')
        async with cluster['b'].lease():
            pass
        assert cluster.entries_after('a', start) == [[OPEN_LEASE], [END_LEASE]]


async def test_holder_that_is_cut_off_is_cancelled_before_the_cluster_ends_its_lease() -> None:
    async with agendas() as cluster:
        cluster.network.add(delay(0.05))
        with pytest.raises(LeaseLost, match='not renewed in time'):  # noqa: PT012
            async with cluster['c'].lease(ttl=3) as lease:
                await asyncio.sleep(5)
                cluster.network.cut_off('c')
                try:
                    await asyncio.Event().wait()
                finally:
                    was_alive = cluster['a'].schedule.has_lease(lease)
        assert was_alive
        assert cluster['a'].schedule.has_lease(lease), 'the error comes within the margin, too'
        await asyncio.sleep(1)
        assert cluster.machines['a'].ended == [['a', lease], ['b', lease]]


async def test_body_that_ignores_the_cancellation_still_ends_with_lease_lost() -> None:
    async with agendas() as cluster:
        with pytest.raises(LeaseLost):  # noqa: PT012
            async with cluster['c'].lease(ttl=1):
                cluster.network.cut_off('c')
                with pytest.raises(asyncio.CancelledError):
                    await asyncio.Event().wait()


async def test_timeout_of_the_body_is_not_taken_for_a_lost_lease() -> None:
    async with agendas('a') as cluster:
        with pytest.raises(TimeoutError):
            async with cluster['a'].lease(), asyncio.timeout(1):
                await asyncio.Event().wait()


@pytest.mark.more
async def test_leases_of_a_node_that_has_failed_expire_in_bounded_bursts() -> None:
    async with agendas() as cluster:
        holders = [asyncio.create_task(hold_for_ever(cluster['c'])) for _ in range(300)]
        await cluster.until(lambda: len(cluster.machines['a'].taken) == 300)
        leases, start = sorted(cluster.machines['a'].taken), cluster.last_entry('a')
        cluster.crash('c')
        errors = await asyncio.gather(*holders, return_exceptions=True)
        assert {type(error) for error in errors} == {LeaseLost}
        await asyncio.sleep(2)
        assert cluster.machines['b'].ended == [[name, each] for each in leases for name in 'ab']
        bursts = [len(each) for each in cluster.entries_after('a', start) if RUN_DUE in each]
        assert bursts == [MAX_BURST, 300 - MAX_BURST]


async def test_lease_survives_an_election_and_a_snapshot() -> None:
    async with agendas() as cluster, cluster['c'].lease(ttl=5) as lease:
        await cluster['a'].take_snapshot()
        await cluster.recover('a').start()
        await asyncio.sleep(20)
        await cluster['a'].execute('take', lease)
        assert len((await cluster['a'].verify()).agreeing) == 3


async def test_entering_waits_until_there_is_a_leader() -> None:
    async with agendas() as cluster:
        cluster.network.cut_off('a', 'b')
        asyncio.get_running_loop().call_later(22, cluster.network.heal)
        async with cluster['c'].lease(ttl=1) as lease:
            await asyncio.sleep(10)
            await cluster['c'].execute('take', lease)
            assert cluster['c'].schedule.lease_count == 1


async def test_leaving_the_block_undoes_a_call_that_is_still_on_its_way() -> None:
    async with agendas() as cluster:
        async with cluster['b'].lease() as lease:
            late = cluster.network.add(delay(0.3), sender='c', kinds=[MessageKind.PROPOSE])
            taking = asyncio.create_task(cluster['c'].execute('take', lease))
        cluster.network.remove(late)
        with pytest.raises(LeaseLost):
            await taking
        assert not cluster.machines['c'].taken


async def test_caller_that_is_cancelled_while_it_enters_leaves_no_lease() -> None:
    async with agendas() as cluster, cluster['b'].lease():
        cluster.network.add(delay(0.1), sender='b', kinds=[MessageKind.PROPOSE])
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(hold_for_ever(cluster['b']), 0.05)
        assert (len(cluster.machines['a'].ended), cluster['a'].schedule.lease_count) == (2, 1)


async def test_lease_whose_release_has_failed_is_not_kept_alive_by_another_one() -> None:
    async with agendas() as cluster, cluster['b'].lease(ttl=30) as kept:
        async with cluster['b'].lease(ttl=30) as lease:
            cluster.network.add(cut, sender='b', kinds=[MessageKind.PROPOSE])
            left_at = now()
        assert now() - left_at == pytest.approx(RELEASE_TIMEOUT)
        await asyncio.sleep(COMMAND_TIMEOUT)
        cluster.network.heal()
        await asyncio.sleep(10)
        assert [*map(cluster['a'].schedule.has_lease, (kept, lease))] == [True, False]


@pytest.mark.more
async def test_lease_whose_release_has_failed_is_not_kept_alive_by_later_ones() -> None:
    async with agendas() as cluster:
        async with cluster['b'].lease(ttl=30) as lease:
            cluster.network.add(hang, sender='b', kinds=[MessageKind.PROPOSE])
        await asyncio.sleep(COMMAND_TIMEOUT)
        cluster.network.heal()
        async with cluster['b'].lease(ttl=30):
            await asyncio.sleep(30)
            assert not cluster['a'].schedule.has_lease(lease)


async def test_ids_are_not_used_again_after_solo_has_lost_entries() -> None:
    async with agendas() as cluster:
        cluster.network.cut_off('c')
        for _ in range(10):
            async with cluster['a'].lease() as earlier:
                pass
        assert await cluster['c'].solo() is None
        async with cluster['c'].lease() as later:
            assert later > earlier


async def test_backup_has_the_timers_and_leases() -> None:
    async with agendas('a') as cluster:
        async with cluster['a'].lease(ttl=5) as lease:
            await cluster['a'].execute('set', [[5, 'note', 1]])
            backup = await cluster['a'].operations.back_up()
        restored = Agenda()
        await cluster.make('z', state_machine=restored).operations.restore(backup)
        await asyncio.sleep(6)
        assert (restored.values, restored.ended) == ([1], [['a', lease], ['b', lease]])


async def test_lease_beyond_the_limit_is_refused_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(state, 'MAX_LEASES', 1)
    async with agendas('a') as cluster, cluster['a'].lease():
        with pytest.raises(Overloaded, match='limit'):
            await asyncio.wait_for(hold_for_ever(cluster['a']), 1)


@pytest.mark.parametrize('ttl', [0, -1, nan, inf, '1', None, True])
async def test_invalid_ttl_is_rejected(ttl: Any) -> None:
    async with agendas('a') as cluster:
        with pytest.raises(InvalidParameters, match='invalid ttl'):
            cluster['a'].lease(ttl=ttl)


async def test_stopped_node_opens_no_lease() -> None:
    async with agendas('a') as cluster:
        await cluster['a'].stop()
        with pytest.raises(NodeStopped):
            await hold_for_ever(cluster['a'])


@pytest.mark.more
async def test_node_that_lacks_an_active_handler_stops_at_the_end_of_a_lease() -> None:
    """If it went on without the handler, its state would differ."""
    async with agendas() as cluster:
        earlier = Agenda()
        del earlier.processors['end_b']
        await cluster.recover('c', state_machine=earlier).start()
        async with cluster['a'].lease() as lease:
            pass
        await asyncio.sleep(5)
        assert cluster.machines['b'].ended == [['a', lease], ['b', lease]]
        assert "no handler for the command 'end_b'" in cluster['c'].status.failure


async def test_command_runs_at_the_end_of_a_lease_only_when_all_members_have_that_option() -> None:
    async with agendas() as cluster:
        later = Agenda()
        later.processors['note'] = CommandHandler(later.processors['note'], at_lease_end=True)
        async with cluster.recover('c', state_machine=later).lease():
            pass
        assert (len(later.ended), later.values) == (2, [])
