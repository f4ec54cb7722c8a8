"""A difference between states stays a problem until a comparison has found them equal."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from consensual.raft.errors import SnapshotFailed
from tests.support.marks import in_virtual_time
from tests.unit.raft.node.diverging import NOTICED, Counters

pytestmark = in_virtual_time

FINDERS = 'verify', 'agreed snapshot'


@asynccontextmanager
async def alarmed(finder: str = 'verify', names: str = 'abc') -> AsyncIterator[Counters]:
    """Yield a cluster in which `a` has found that the state of `c` differs."""
    async with Counters(names) as cluster:
        cluster.counters['c'].value = 7
        if finder == 'verify':
            await cluster['a'].verify()
        else:
            with pytest.raises(SnapshotFailed, match='differ'):
                await cluster['a'].operations.take_agreed_snapshot()
        assert alarms(cluster)
        yield cluster


def alarms(cluster: Counters) -> list[str]:
    return [problem.text for problem in cluster['a'].problems() if problem.kind == 'state']


@pytest.mark.parametrize('finder', FINDERS)
@pytest.mark.parametrize('verifier', 'ab')
@pytest.mark.parametrize('gap', ['nothing', 'member down', 'large state', 'no majority'])
async def test_alarm_outlasts_a_comparison_that_finds_no_equal_states(finder, verifier, gap):
    async with alarmed(finder) as cluster:
        if gap == 'member down':
            await cluster['c'].stop()
        elif gap == 'large state':
            for counter in cluster.counters.values():
                counter.format = lambda value: [value, 'x' * 600_000]
        elif gap == 'no majority':  # only `c` has a digest, which agrees with itself
            for name in 'ab':
                cluster.counters[name].format = lambda _: 1 / 0
        await cluster[verifier].operations.verify(only_small=gap == 'large state')
        await asyncio.sleep(NOTICED)
        assert alarms(cluster)


@pytest.mark.parametrize('finder', FINDERS)
@pytest.mark.parametrize('comparison', ['own verify', 'other verify', 'agreed snapshot'])
async def test_alarm_ends_when_any_node_finds_equal_states(finder, comparison):
    async with alarmed(finder) as cluster:
        cluster.counters['c'].value = 0
        if comparison == 'agreed snapshot':
            await cluster['b'].operations.take_agreed_snapshot()
        else:
            await cluster['a' if comparison == 'own verify' else 'b'].verify()
        await asyncio.sleep(1)
        assert alarms(cluster) == []


@pytest.mark.parametrize('finder', FINDERS)
async def test_alarm_ends_when_the_remaining_members_are_found_equal(finder):
    async with alarmed(finder) as cluster:
        await cluster['a'].operations.detach_nodes([cluster['c'].url])
        assert alarms(cluster)
        await cluster['a'].verify()
        assert alarms(cluster) == []


async def test_new_difference_does_not_hide_a_member_that_was_not_compared_again():
    async with alarmed(names='abcde') as cluster:
        await cluster['c'].stop()
        cluster.counters['d'].value = 8
        await cluster['a'].verify()
        assert set(cluster['a'].status.differing) == {cluster['c'].url, cluster['d'].url}


async def test_own_snapshot_that_differs_stops_no_node():
    """It may serialise an equal state differently."""
    async with alarmed() as cluster:
        await asyncio.sleep(NOTICED)
        assert cluster.failed == ''
