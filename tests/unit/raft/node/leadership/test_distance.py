"""Nodes that are far apart need a longer heartbeat, and the log says which one."""

import asyncio
import re

import pytest

from tests.support.cluster import ELECTION_TIMEOUT, NodeCluster, delay, delay_reply, urls_of
from tests.support.marks import in_virtual_time, needs_virtual_time

pytestmark = [*in_virtual_time, needs_virtual_time]


def warnings_in(log: pytest.LogCaptureFixture) -> list[str]:
    return [it.getMessage() for it in log.records if 'too late' in it.getMessage()]


@pytest.mark.more
@pytest.mark.parametrize(
    'seconds', [pytest.param(each, marks=pytest.mark.more) for each in (0.6, 0.8)] + [1.5]
)
async def test_cluster_forms_with_the_heartbeat_that_the_log_advises(
    seconds: float, caplog: pytest.LogCaptureFixture
) -> None:
    """seconds: the time until a reply arrives. Each peer is named once a minute."""
    async with NodeCluster('', peers=urls_of('abc')) as cluster:
        cluster.network.add(delay(seconds / 2))
        cluster.network.add(delay_reply(seconds / 2))
        for name in 'abc':
            await cluster.make(name).start()
        await asyncio.sleep(50)
        assert cluster['a'].status.obstacles
    texts = warnings_in(caplog)
    assert len(texts) == 6
    assert f'replies from b take {seconds:g} s' in ' '.join(texts)
    found = re.search(r'--heartbeat ([\d.]+)', texts[0])
    assert found is not None
    caplog.clear()
    async with NodeCluster('', peers=urls_of('abc'), heartbeat=float(found[1])) as cluster:
        cluster.network.add(delay(seconds / 2))
        cluster.network.add(delay_reply(seconds / 2))
        for name in 'abc':
            await cluster.make(name).start()
        assert await cluster['b'].execute('add', 'x', timeout=60) == 1
        term = cluster['a'].status.term
        await asyncio.sleep(300)
        assert cluster['a'].status.term == term  # the leader is stable
    assert warnings_in(caplog) == []


@pytest.mark.more
async def test_reply_that_has_waited_for_a_connection_is_no_reason_for_a_warning(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async with NodeCluster('', peers=urls_of('ab')) as cluster:
        rule = cluster.network.add(delay(3 * ELECTION_TIMEOUT))
        for name in 'ab':
            await cluster.make(name).start()
        await asyncio.sleep(ELECTION_TIMEOUT)
        cluster.network.remove(rule)
        assert await cluster['a'].execute('add', 'x', timeout=60) == 1
        await asyncio.sleep(60)
    assert warnings_in(caplog) == []


async def test_read_has_time_for_two_round_trips() -> None:
    """With five voters, the leader confirms a follower's read by a round of heartbeats."""
    async with NodeCluster('abcde') as cluster:
        await cluster['a'].execute('add', 'x')
        cluster.network.add(delay(0.7 * ELECTION_TIMEOUT))
        assert await cluster['b'].query('entries') == ['x']
