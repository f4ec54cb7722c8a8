"""`Node.metrics()` and `Node.observe()`: the figures that a node reports."""

import asyncio
from typing import Any

import pytest

from consensual.machines import KeyValueStore
from consensual.storage import MemoryStorage
from tests.support.cluster import ELECTION_TIMEOUT, HEARTBEAT, NodeCluster, delay, url_of, urls_of
from tests.support.marks import in_virtual_time, needs_virtual_time
from tests.support.storages import FaultyStorage

pytestmark = in_virtual_time

SLOW = 0.02
"""Seconds of delay of a message or a write."""


class RecordingObserver:
    """Observer that keeps everything that the node reports."""

    def __init__(self) -> None:
        self.elections = 0
        self.committed: list[tuple[int, float]] = []
        self.applied: list[tuple[int, float]] = []
        self.writes: list[float] = []
        self.snapshots: list[tuple[int, float]] = []

    def election_begun(self) -> None:
        self.elections += 1

    def entries_committed(self, count: int, seconds: float) -> None:
        self.committed.append((count, seconds))

    def commands_applied(self, count: int, seconds: float) -> None:
        self.applied.append((count, seconds))

    def written(self, seconds: float) -> None:
        self.writes.append(seconds)

    def snapshot_taken(self, size: int, seconds: float) -> None:
        self.snapshots.append((size, seconds))

    def is_idle(self) -> bool:
        return not (self.committed or self.applied or self.snapshots)


async def test_leader_reports_committed_entries_and_applied_commands() -> None:
    """The duration of a commit begins when the leader appends the entry."""
    async with NodeCluster('abc') as cluster:
        cluster.network.add(delay(SLOW), sender='a')
        observer = RecordingObserver()
        cluster['a'].observe(observer)
        await asyncio.gather(*(cluster['a'].execute('add', n) for n in range(10)))
        assert sum(count for count, _ in observer.applied) == 10
        assert sum(count for count, _ in observer.committed) >= 10
        assert all(SLOW <= seconds < 10 * SLOW for _, seconds in observer.committed)


async def test_follower_reports_applied_commands_but_no_commits() -> None:
    async with NodeCluster('abc') as cluster:
        observer = RecordingObserver()
        cluster['b'].observe(observer)
        await cluster['a'].execute('add', 1)
        await cluster.until_equal()
        assert [count for count, _ in observer.applied] == [1]
        assert observer.committed == []


async def test_duration_of_applying_includes_the_wait_for_earlier_commands() -> None:
    """The duration begins when the node knows of the commit. It ends when the processor returns."""

    async def slow(_: Any) -> None:
        await asyncio.sleep(1)

    async with NodeCluster('a', processors={'slow': slow}, state_machine=None) as cluster:
        observer = RecordingObserver()
        cluster['a'].observe(observer)
        await asyncio.gather(*(cluster['a'].execute('slow', n) for n in range(3)))
        assert sum(count for count, _ in observer.applied) == 3
        assert max(seconds for _, seconds in observer.applied) == pytest.approx(3, abs=0.1)


@needs_virtual_time
async def test_observer_gets_the_duration_of_each_write() -> None:
    async with NodeCluster('', idle='a') as cluster:
        node = cluster.make('a', storage=FaultyStorage(write_delay=SLOW))
        observer = RecordingObserver()
        node.observe(observer)
        assert await node.solo() is None
        assert observer.writes
        assert all(seconds == pytest.approx(SLOW, abs=0.001) for seconds in observer.writes)


async def test_observer_gets_the_size_and_duration_of_a_snapshot() -> None:
    async with NodeCluster('a', state_machine=KeyValueStore()) as cluster:
        observer = RecordingObserver()
        cluster['a'].observe(observer)
        await cluster['a'].execute('put', {'key': 'k', 'value': 'v' * 1000})
        await cluster['a'].take_snapshot()
        ((size, seconds),) = observer.snapshots
        assert size > 1000
        assert seconds >= 0
        assert cluster['a'].metrics().snapshot_size == size


async def test_candidate_reports_its_election() -> None:
    async with NodeCluster('abc') as cluster:
        observers = {name: RecordingObserver() for name in 'bc'}
        for name, observer in observers.items():
            cluster[name].observe(observer)
        term = cluster['b'].status.term
        cluster.crash('a')
        leader = await cluster.until_led('bc')
        assert sum(observer.elections for observer in observers.values()) >= 1
        assert observers[cluster.name_of(leader)].elections >= 1
        assert leader.status.term > term


async def test_observer_remains_after_a_restart_until_it_is_removed() -> None:
    async with NodeCluster('a', storage=MemoryStorage()) as cluster:
        observer = RecordingObserver()
        remove_observer = cluster['a'].observe(observer)
        await cluster['a'].stop()
        await cluster['a'].start()
        await cluster['a'].execute('add', 1)
        assert [count for count, _ in observer.applied][-1:] == [1]
        reported = len(observer.applied)
        remove_observer()
        remove_observer()
        await cluster['a'].execute('add', 2)
        assert len(observer.applied) == reported


async def test_new_observer_gets_no_figures_of_earlier_commands() -> None:
    async with NodeCluster('a') as cluster:
        await cluster['a'].execute('add', 1)
        cluster['a'].observe(observer := RecordingObserver())
        await asyncio.sleep(10 * HEARTBEAT)
        assert observer.is_idle()


async def test_metrics_of_a_leader_show_how_far_each_peer_lags() -> None:
    async with NodeCluster('abc') as cluster:
        await cluster.until_equal()
        await asyncio.sleep(HEARTBEAT)
        metrics = cluster['a'].metrics()
        assert metrics.election_timeout == ELECTION_TIMEOUT
        assert metrics.seconds_since_leader == 0
        assert {peer.url for peer in metrics.peers} == set(urls_of('bc'))
        assert all(
            peer.lag == 0 and peer.seconds_since_reply <= ELECTION_TIMEOUT for peer in metrics.peers
        )
        cluster.network.cut_off('c')
        for value in range(3):
            await cluster['a'].execute('add', value)
        by_url = {peer.url: peer for peer in cluster['a'].metrics().peers}
        assert by_url[url_of('c')].lag >= 3
        assert by_url[url_of('b')].lag == 0
        assert by_url[url_of('b')].flow == 'replicate'


async def test_metrics_of_a_follower_show_how_long_its_leader_is_silent() -> None:
    async with NodeCluster('abc') as cluster:
        await asyncio.sleep(3 * HEARTBEAT)
        silence = cluster['b'].metrics().seconds_since_leader
        assert silence is not None
        assert silence <= 1.5 * HEARTBEAT
        assert cluster['b'].metrics().peers == ()
        cluster.network.cut_off('b')
        await asyncio.sleep(0.9 * ELECTION_TIMEOUT)
        longer_silence = cluster['b'].metrics().seconds_since_leader
        # None: in real time, the follower may have timed out by now, and knows no leader any more.
        assert longer_silence is None or longer_silence > 0.5 * ELECTION_TIMEOUT


async def test_metrics_are_empty_before_start_and_without_a_cluster() -> None:
    async with NodeCluster('', idle='a') as cluster:
        assert cluster['a'].metrics().seconds_since_leader is None
        await cluster['a'].start()
        assert cluster['a'].metrics().seconds_since_leader is None
        assert cluster['a'].metrics().log_entries == 0


async def test_metrics_contain_both_incarnations_of_a_node_as_one_peer() -> None:
    """Prometheus refuses two figures with the same labels."""
    async with NodeCluster('abc') as cluster:
        cluster.crash('c')
        cluster.make('c')
        cluster.network.add(delay(0.8 * ELECTION_TIMEOUT), receiver='c')
        await cluster['c'].start()
        await cluster.until(lambda: cluster['a'].status.learners)
        urls = [peer.url for peer in cluster['a'].metrics().peers]
        assert sorted(urls) == sorted(urls_of('bc'))
