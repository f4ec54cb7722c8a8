"""The holder of leases, when single commands are slow, refused, or overtaken by others."""

import asyncio
import os
from collections import defaultdict, deque
from dataclasses import dataclass
from itertools import count, permutations

import pytest
import pytest_asyncio

from consensual import LeaseLost, NodeStopped, NoLeader, OutcomeUnknown
from consensual.raft.calls.lease_holder import LeaseHolder
from consensual.raft.commands.built_in import END_LEASE, OPEN_LEASE, RENEW_LEASES
from consensual.raft.schedule import state
from consensual.testing import Process, VirtualClock
from tests.support.marks import in_virtual_time, needs_virtual_time
from tests.support.objects.clusters import LIMIT, start_thread

pytestmark = [*in_virtual_time, needs_virtual_time]

TTL = 12
NEVER = 800


def now():
    return asyncio.get_running_loop().time()


@dataclass
class Fate:
    """What happens to one command. Its response or error arrives after `seconds`."""

    seconds: float = 0.001
    error: type[BaseException] | None = None
    is_applied: bool = True


LOST = Fate(NEVER, is_applied=False)
REFUSED = Fate(error=NoLeader, is_applied=False)
UNCONFIRMED = Fate(error=OutcomeUnknown)


class ScriptedCluster:
    """The leases of a cluster, and one holder.

    fates: for each action, what happens to its next commands. Further commands succeed.
    sent: the actions of all commands so far.
    """

    def __init__(self):
        self.fates = defaultdict(deque)
        self.sent = []
        self.schedule = state.Schedule()
        names = count()
        self.holder = LeaseHolder(self._execute, lambda: str(next(names)))

    @property
    def leases(self):
        """The leases that have not ended."""
        self._expire()
        return {*filter(self.schedule.has_lease, range(len(self.sent) + 1))}

    async def hold(self, seconds=0, ttl=TTL, *, is_reusable=False):
        """Hold a lease, and check that the cluster has it until the body ends."""
        async with self.holder.hold(ttl) as lease:
            try:
                await asyncio.sleep(seconds)
            finally:
                assert lease in self.leases
            if is_reusable:
                self.holder.reuse(lease)
        return lease

    async def leave_spare(self, ttl=TTL):
        """Run blocks back to back, and return the lease that is kept for the next one."""
        await self.hold(ttl=ttl, is_reusable=True)
        spare = await self.hold(ttl=ttl, is_reusable=True)
        assert spare in self.leases
        return spare

    async def _execute(self, action, parameters, *, timeout):
        self.sent.append(action)
        fate = self.fates[action].popleft() if self.fates[action] else Fate()
        result = self._apply(action, parameters) if fate.is_applied else None
        await asyncio.sleep(min(fate.seconds, timeout))
        if fate.seconds > timeout:
            raise OutcomeUnknown('no response')
        if fate.error is not None:
            raise fate.error('as scripted')
        return result

    def _apply(self, action, parameters):
        self._expire()
        if action == RENEW_LEASES:
            return [self.schedule.renew(name, now()) for name in parameters]
        if action == OPEN_LEASE:
            lease = len(self.sent)
            group = self.schedule.open_lease(lease, parameters['group'], parameters['ttl'], now())
            return [lease, group] if group else None
        if self.schedule.group_name(parameters['lease']) == parameters['group']:
            self.schedule.end_lease(parameters['lease'], is_expired=False)
        return None

    def _expire(self):
        while (lease := self.schedule.find_due(now())) is not None:
            self.schedule.end_lease(lease, is_expired=True)


@pytest_asyncio.fixture
async def cluster():
    errors = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context))
    yield ScriptedCluster()
    releases = asyncio.all_tasks() - {asyncio.current_task()}
    for release in releases:
        release.cancel()
    await asyncio.gather(*releases, return_exceptions=True)
    assert not errors


async def after(seconds, work):
    await asyncio.sleep(seconds)
    return await work


# Renewals and deadlines.


@pytest.mark.parametrize('ttls', [*permutations([1, 5, 60])])
async def test_leases_with_mixed_ttls_are_each_renewed_in_time(cluster, ttls):
    await asyncio.gather(*(cluster.hold(2 * ttl, ttl) for ttl in ttls))
    assert not cluster.leases


@pytest.mark.parametrize('ttls', [*permutations([1, 5, 60])])
async def test_holders_with_mixed_ttls_each_give_up_before_their_lease_expires(cluster, ttls):
    async def lose(ttl):
        start = now()
        with pytest.raises(LeaseLost):
            await cluster.hold(NEVER, ttl)
        assert ttl / 2 < now() - start < ttl

    cluster.fates[RENEW_LEASES] += [LOST] * 100
    cluster.fates[END_LEASE] += [LOST] * 3
    await asyncio.gather(*map(lose, ttls))


async def test_long_leases_that_come_and_go_do_not_postpone_the_renewal_of_a_short_one(cluster):
    long = [after(number / 4, cluster.hold(0.4, 60 + number)) for number in range(12)]
    await asyncio.gather(cluster.hold(3, ttl=1), *long)


async def test_timer_of_a_short_lease_that_has_ended_does_not_harm_a_long_one(cluster):
    await asyncio.gather(cluster.hold(2 * TTL), cluster.hold(ttl=1))


async def test_refused_renewal_is_repeated_without_waiting_for_the_next_one(cluster):
    cluster.fates[RENEW_LEASES] += [REFUSED] * 5
    await cluster.hold(2 * TTL)


async def test_lease_survives_one_lost_renewal(cluster):
    cluster.fates[RENEW_LEASES].append(LOST)
    await cluster.hold(2 * TTL)


async def test_late_response_does_not_undo_later_renewals(cluster):
    cluster.fates[OPEN_LEASE] += [Fate(), Fate(3.1)]
    await asyncio.gather(cluster.hold(5, ttl=1), cluster.hold(ttl=1))


@pytest.mark.parametrize('release', [Fate(), REFUSED])
async def test_lease_that_ends_during_a_renewal_does_not_harm_the_others(cluster, release):
    async def hold_after_expiry():
        async with cluster.holder.hold(TTL) as lease:
            cluster.schedule.end_lease(lease, is_expired=True)
            await asyncio.sleep(TTL / 3 + 1)

    cluster.fates[RENEW_LEASES] += [Fate(2), *[LOST] * 2]
    cluster.fates[END_LEASE].append(release)
    await asyncio.gather(hold_after_expiry(), after(0.1, cluster.hold(TTL + 2, TTL + 1)))


async def test_lease_that_is_lost_during_a_renewal_does_not_harm_the_others(cluster):
    async def lose():
        with pytest.raises(LeaseLost):  # noqa: PT012
            async with cluster.holder.hold(TTL) as lease:
                cluster.schedule.end_lease(lease, is_expired=True)
                await asyncio.sleep(NEVER)

    cluster.fates[RENEW_LEASES] += [LOST, Fate(3.2), LOST, LOST]
    cluster.fates[END_LEASE].append(Fate(2))
    await asyncio.gather(lose(), after(0.1, cluster.hold(TTL + 2, TTL + 1)))


async def test_body_that_was_cancelled_from_outside_too_stays_cancelled(cluster):
    holding = asyncio.create_task(cluster.hold(NEVER))
    await asyncio.sleep(1)
    cluster.holder.handle_move('old', 'new')
    holding.cancel()
    await asyncio.wait([holding])
    assert holding.cancelled()


async def test_loss_does_not_cancel_a_task_that_has_left_its_block(cluster):
    cluster.fates[RENEW_LEASES] += [LOST] * 100
    other = asyncio.create_task(cluster.hold(NEVER))
    await cluster.hold(1)
    await asyncio.wait([other])
    assert isinstance(other.exception(), LeaseLost)


async def test_holder_without_leases_sends_nothing_and_leaves_no_task(cluster):
    tasks = asyncio.all_tasks()
    cluster.fates[RENEW_LEASES].append(LOST)
    await cluster.hold(TTL / 3 + 1)
    await asyncio.sleep(0.1)
    assert asyncio.all_tasks() == tasks
    await asyncio.sleep(2 * TTL)
    assert cluster.sent == [OPEN_LEASE, RENEW_LEASES, END_LEASE]


# Opening.


async def test_lease_whose_response_took_most_of_its_ttl_is_replaced(cluster):
    cluster.fates[OPEN_LEASE].append(Fate(2.5))
    cluster.fates[RENEW_LEASES] += [Fate(0.5)] * 10
    await cluster.hold(5, ttl=3)
    assert not cluster.leases


async def test_cluster_that_is_always_slow_still_grants_a_lease(cluster):
    cluster.fates[OPEN_LEASE] += [Fate(2.2)] * 100
    await asyncio.wait_for(cluster.hold(ttl=3), 30)


async def test_slow_opening_succeeds_while_other_leases_come_and_go(cluster):
    cluster.fates[OPEN_LEASE].append(Fate(2))
    await asyncio.gather(cluster.hold(), cluster.hold(), cluster.hold(1, ttl=1))
    assert cluster.sent.count(OPEN_LEASE) == 3


async def test_refused_opening_is_repeated_after_a_pause(cluster):
    cluster.fates[OPEN_LEASE] += [Fate(0, NoLeader, is_applied=False)] * 1000
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(cluster.hold(), 0.5)


async def test_lease_that_was_opened_before_a_move_is_not_used_after_it(cluster):
    cluster.fates[OPEN_LEASE].append(Fate(2))
    holding = asyncio.create_task(cluster.hold())
    await asyncio.sleep(1)
    cluster.schedule = state.Schedule()
    cluster.holder.handle_move('old', 'new')
    await holding


async def test_body_does_not_run_if_even_the_last_slow_attempt_is_lost(cluster):
    cluster.fates[OPEN_LEASE] += [Fate(2.2)] * 100
    for second in range(60):
        asyncio.get_running_loop().call_later(second, cluster.holder.handle_move, 'old', 'new')
    with pytest.raises(LeaseLost):
        async with cluster.holder.hold(3):
            pytest.fail('the body ran')


async def test_fork_does_not_join_the_group_of_its_parent(cluster, monkeypatch):
    async with cluster.holder.hold(TTL) as parents:
        monkeypatch.setattr('consensual.raft.calls.lease_holder.getpid', lambda: os.getpid() + 1)
        async with cluster.holder.hold(TTL) as childs:
            assert cluster.schedule.group_name(childs) != cluster.schedule.group_name(parents)


# Orphans and releases.


@pytest.mark.parametrize('others', [[], [Fate(1)]], ids=['later', 'in flight'])
async def test_lease_that_was_opened_unknowingly_is_not_kept_alive_by_others(cluster, others):
    cluster.fates[OPEN_LEASE] += [UNCONFIRMED, *others]
    await asyncio.gather(*(cluster.hold(2 * TTL) for _ in range(1 + len(others))))
    assert not cluster.leases


@pytest.mark.parametrize('error', [NodeStopped, asyncio.CancelledError])
@pytest.mark.parametrize('ttl', [TTL, 2 * TTL])
async def test_unreleased_lease_is_not_kept_alive_by_later_ones(cluster, error, ttl):
    async with cluster.holder.hold(10 * TTL) as unrelated:
        cluster.fates[END_LEASE].append(Fate(error=error, is_applied=False))
        await cluster.hold()
        await cluster.hold(TTL + 1, ttl)
        assert cluster.leases == {unrelated}


async def test_release_is_repeated_for_as_long_as_another_lease_keeps_it_alive(cluster):
    async with cluster.holder.hold(TTL) as kept:
        cluster.fates[END_LEASE] += [REFUSED] * 1000
        await cluster.hold()
        await asyncio.sleep(2 * TTL)
        cluster.fates.clear()
        await asyncio.sleep(2 * TTL)
        assert cluster.leases == {kept}


@pytest.mark.parametrize(('ttl', 'limit'), [(0.5, 0.5), (60, 2)])
async def test_release_that_hangs_delays_the_caller_briefly_and_within_the_ttl(cluster, ttl, limit):
    cluster.fates[END_LEASE].append(LOST)
    await asyncio.wait_for(cluster.hold(ttl=ttl), limit)


async def test_lease_with_a_pending_report_ends_after_it_and_is_not_reused(cluster):
    await cluster.leave_spare()
    async with cluster.holder.hold(TTL) as lease:
        report = cluster.holder.end_after(lease, asyncio.sleep(3))
        cluster.holder.reuse(lease)
    assert await cluster.hold() != lease
    assert lease in cluster.leases
    await report
    await asyncio.sleep(0.1)
    assert lease not in cluster.leases


async def test_cancelled_caller_completes_its_last_step_and_stays_cancelled(cluster):
    step = asyncio.create_task(asyncio.sleep(0.2))
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(cluster.holder.complete(after(0, step)), 0.1)
    assert step.result() is None


async def test_error_of_the_last_step_reaches_the_caller(cluster):
    async def fail():
        raise NoLeader('as scripted')

    with pytest.raises(NoLeader):
        await cluster.holder.complete(fail())


# Spare leases.


async def test_spare_lease_serves_only_one_of_two_blocks(cluster):
    spare = await cluster.leave_spare()
    first, second = await asyncio.gather(cluster.hold(1), cluster.hold(1))
    assert first == spare != second


async def test_spare_lease_is_not_used_after_the_event_loop_was_blocked(cluster, monkeypatch):
    spare = await cluster.leave_spare()
    clock = asyncio.get_running_loop().time
    monkeypatch.setattr(asyncio.get_running_loop(), 'time', lambda: clock() + TTL)
    assert await cluster.hold() != spare


async def test_block_starts_with_almost_its_whole_ttl_despite_a_spare_lease(cluster):
    await cluster.leave_spare(ttl=1)
    cluster.fates[RENEW_LEASES] += [LOST] * 10
    await after(0.3, cluster.hold(0.75, ttl=1))


async def test_stop_waits_until_the_spare_leases_have_ended(cluster):
    await cluster.leave_spare()
    await cluster.holder.prepare_to_stop()
    assert not cluster.leases


async def test_series_of_blocks_leaves_no_lease_behind(cluster):
    for _ in range(5):
        await cluster.hold()
    await asyncio.sleep(TTL / 2)
    assert not cluster.leases


# A new event loop.


@pytest.mark.parametrize('ttl', [TTL, TTL / 2])
@pytest.mark.parametrize('stops_first', [False, True])
async def test_new_event_loop_renews_only_its_own_leases(cluster, ttl, stops_first):
    async def leave_behind():
        await abandoned.__aenter__()
        cluster.fates[END_LEASE] += [REFUSED] * 2
        await cluster.hold(ttl=TTL + 1)
        await cluster.leave_spare()

    async def go_on():
        if stops_first:
            await cluster.holder.prepare_to_stop()
        await cluster.hold(2 * TTL, ttl)
        await asyncio.sleep(TTL / 2)  # until its own spare lease has ended
        return cluster.leases

    def run_both_loops():
        clock = VirtualClock()
        first, second = Process(clock), Process(clock)
        leaving = first.create_task(leave_behind())
        clock.run(0.1)
        first.pause()
        going_on = second.create_task(go_on())
        clock.run(3 * TTL)
        first.kill()
        return leaving.result(), going_on.result()

    abandoned = cluster.holder.hold(TTL)
    assert start_thread(run_both_loops).result(LIMIT) == (None, set())
