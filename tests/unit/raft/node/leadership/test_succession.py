"""A stopping leader waits only while a successor can win (thesis §3.10)."""

import asyncio
import logging
from itertools import permutations

import pytest

from consensual.raft import MessageKind
from tests.support.cluster import (
    ELECTION_TIMEOUT,
    HEARTBEAT,
    NodeCluster,
    cut,
    delay,
    delay_reply,
    hang,
    lose_reply,
)
from tests.support.marks import in_virtual_time

pytestmark = in_virtual_time


async def stop(cluster: NodeCluster, names: str) -> float:
    """Stop nodes one after another, and return how many seconds that took."""
    loop = asyncio.get_running_loop()
    began = loop.time()
    for name in names:
        await cluster[name].stop()
    return loop.time() - began


@pytest.mark.parametrize('order', [*map(''.join, permutations('abc')), 'abcde', 'edcba', 'cdeab'])
async def test_whole_cluster_stops_without_waiting_for_a_heartbeat(order: str) -> None:
    async with NodeCluster(''.join(sorted(order))) as cluster:
        await cluster['a'].execute('add', 1)
        assert await stop(cluster, order) < HEARTBEAT / 4


async def test_nodes_that_stop_together_do_not_wait_for_a_heartbeat() -> None:
    async with NodeCluster('abc') as cluster:
        seconds = await asyncio.gather(*(stop(cluster, name) for name in 'abc'))
        assert max(seconds) < HEARTBEAT / 4


async def test_leader_without_a_receiver_does_not_wait_for_the_result() -> None:
    async with NodeCluster('abc') as cluster:
        await cluster.until_equal()
        cluster.receivers['a'].stop()
        assert await stop(cluster, 'a') < 3.5 * HEARTBEAT
        assert cluster.leader is not cluster['a']


@pytest.mark.parametrize(('stopped', 'successor'), ['bc', 'cb'])
async def test_leader_passes_over_a_voter_that_has_just_stopped(
    stopped: str, successor: str
) -> None:
    async with NodeCluster('abc') as cluster:
        assert await stop(cluster, stopped + 'a') < HEARTBEAT / 4
        assert cluster.leaders == [cluster[successor]]


async def test_leader_waits_for_a_far_successor_that_needs_its_vote() -> None:
    async with NodeCluster('ab') as cluster:
        cluster.network.add(delay(0.08))
        cluster.network.add(delay_reply(0.08))
        cluster.network.add(delay(0.15), kinds=[MessageKind.REQUEST_VOTE])
        await stop(cluster, 'a')
        assert cluster.leaders == [cluster['b']]


async def test_candidate_counts_as_running_although_its_reply_was_lost() -> None:
    async with NodeCluster('ab') as cluster:
        await cluster.until_equal()
        cluster.network.add(lose_reply, sender='a')
        cluster.network.add(delay(0.001), sender='b')
        cluster.network.add(delay_reply(0.02), sender='b')
        await stop(cluster, 'a')
        assert cluster.leaders == [cluster['b']]


@pytest.mark.parametrize('fault', [cut, hang])
async def test_attempts_end_after_two_election_timeouts(fault) -> None:
    async with NodeCluster('abc') as cluster:
        cluster.network.add(fault, kinds=[MessageKind.TIMEOUT_NOW])
        assert await stop(cluster, 'a') == pytest.approx(2 * ELECTION_TIMEOUT, abs=HEARTBEAT / 10)


@pytest.mark.parametrize(('pause', 'level'), [(0, logging.INFO), (1, logging.WARNING)])
async def test_silent_voters_cause_a_warning_only_before_the_leader_stops(
    pause: float, level: int, caplog: pytest.LogCaptureFixture
) -> None:
    """A transport such as UDP cannot tell the leader that the others have stopped."""
    caplog.set_level(logging.INFO)
    async with NodeCluster('abc') as cluster:
        await cluster['a'].execute('add', 1)
        cluster.network.cut_off('a', fault=hang)
        await stop(cluster, 'cb')
        await asyncio.sleep(pause)
        await stop(cluster, 'a')

    assert [it.levelno for it in caplog.records if 'stepping down' in it.message] == [level]
