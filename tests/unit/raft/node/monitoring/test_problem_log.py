"""Every node logs the problems that last."""

import asyncio
import logging

import pytest

from consensual.raft import Node, Problem
from consensual.raft.admin.duties import log_problems
from consensual.raft.overview import group_problems
from consensual.storage import MemoryStorage
from tests.support.cluster import NodeCluster, urls_of
from tests.support.marks import in_virtual_time, needs_virtual_time

pytestmark = [*in_virtual_time, needs_virtual_time]

RAIN = Problem('own', 'It rains.', 'Wait.')


def warnings_in(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING]


def kinds_of(node: Node) -> list[str]:
    return [problem.kind for problem in node.problems()]


@pytest.mark.parametrize(('is_polled', 'early'), [(False, 0), (True, 1)])
async def test_dead_voter_is_logged_once_and_by_a_plain_node_late(is_polled, early, caplog) -> None:
    async with NodeCluster('abc', heartbeat=1) as cluster:
        polling = asyncio.create_task(log_problems(cluster['a']) if is_polled else asyncio.sleep(0))
        cluster.crash('c')
        await asyncio.sleep(50)
        assert caplog.text.count('c is not responding') == early
        await asyncio.sleep(80)
        assert caplog.text.count('c is not responding') == 1
        polling.cancel()


async def test_separate_clusters_with_the_same_peers_are_logged(caplog) -> None:
    async with NodeCluster('', heartbeat=1) as cluster:
        for name in 'ab':
            await cluster.make(name, peers=urls_of(name)).execute('add', name)
        cluster.network.cut_off('a')  # otherwise they would notice each other, and stop
        for name in 'ab':
            await cluster.recover(name, peers=urls_of('ab')).start()
        await asyncio.sleep(65)
    assert caplog.text.count('b is among the peers of a, but not a voter') == 1
    assert caplog.text.count('a is among the peers of b, but not a voter') == 1


@pytest.mark.parametrize('start', [1, 15, 29])
async def test_plain_node_does_not_log_a_brief_problem(start, caplog) -> None:
    caplog.set_level('INFO')
    found = []
    async with NodeCluster('a', heartbeat=1) as cluster:
        cluster['a'].add_check(lambda: found)
        await asyncio.sleep(start)
        found.append(RAIN)
        await asyncio.sleep(29)
        found.clear()
        await asyncio.sleep(65)
    assert 'rains' not in caplog.text


async def test_problem_that_ends_and_returns_is_logged_each_time(caplog) -> None:
    caplog.set_level('INFO')
    async with NodeCluster('a', heartbeat=1) as cluster:
        cluster['a'].add_check(lambda: found)
        for found in [RAIN], [], [RAIN]:  # noqa: B007 - the check reads it
            await asyncio.sleep(61)
    assert [message for message in caplog.messages if 'rains' in message] == [
        'It rains. Wait.',
        'no longer a problem: It rains.',
        'It rains. Wait.',
    ]


async def test_leader_that_steps_down_does_not_call_its_dead_voters_well(caplog) -> None:
    caplog.set_level('INFO')
    async with NodeCluster('abc', heartbeat=1) as cluster:
        found = [RAIN]
        cluster['a'].add_check(lambda: found)
        cluster.crash('c')
        await asyncio.sleep(100)
        assert 'c is not responding' in caplog.text
        cluster.crash('b')
        await asyncio.sleep(100)
        found.clear()
        await asyncio.sleep(65)
    unreported = 'no longer reported, now that a has stopped leading'
    assert [message for message in caplog.messages if message.startswith('no longer')] == [
        f'{unreported}: The cluster will lose its quorum if one more voter fails.',
        f'{unreported}: c is not responding to the leader.',
        'no longer a problem: It rains.',
    ]


async def test_leader_logs_that_a_silent_voter_is_back(caplog) -> None:
    caplog.set_level('INFO')
    async with NodeCluster('abc', heartbeat=1) as cluster:
        cluster.crash('c')
        await asyncio.sleep(100)
        await cluster.recover('c').start()
        await asyncio.sleep(65)
    assert 'no longer a problem: c is not responding to the leader.' in caplog.messages


async def test_stopped_node_logs_no_problems(caplog) -> None:
    async with NodeCluster('a', heartbeat=1) as cluster:
        cluster['a'].add_check(lambda: [RAIN])
        polling = asyncio.create_task(log_problems(cluster['a']))
        await cluster['a'].stop()
        for _ in range(65):  # the clock of the tests allows no long sleep while nothing else runs
            await asyncio.sleep(1)
        assert not polling.done()
        polling.cancel()
        await asyncio.wait([polling])
    assert not warnings_in(caplog)


async def test_failing_check_of_the_disk_is_logged_once_and_tried_again(caplog) -> None:
    class Unmeasured(MemoryStorage):
        is_broken = True

        def measure_disk(self) -> tuple[int, int]:
            if self.is_broken:
                raise NotImplementedError
            return 1 << 30, 1 << 20

    storage = Unmeasured()
    async with NodeCluster('', heartbeat=1) as cluster:
        assert await cluster.make('a', storage=storage).solo() is None
        await asyncio.sleep(100)
        (warning,) = warnings_in(caplog)
        assert 'NotImplementedError' in warning
        storage.is_broken = False
        await asyncio.sleep(61)
        assert 'The disk of a is almost full' in caplog.text
        storage.is_broken = True
        await asyncio.sleep(61)
        assert warnings_in(caplog).count(warning) == 2


async def test_check_that_reads_a_cancelled_future_is_logged_once(caplog) -> None:
    future = asyncio.get_running_loop().create_future()
    future.cancel()
    async with NodeCluster('a', heartbeat=1) as cluster:
        cluster['a'].add_check(future.result)
        await asyncio.sleep(100)
    (warning,) = warnings_in(caplog)
    assert 'CancelledError' in warning


async def grow(cluster: NodeCluster) -> None:
    """Form a cluster of a and b, and let c join with only itself and a as its peers."""
    for name in 'ab':
        await cluster.make(name, peers=urls_of('ab')).start()
    await cluster['a'].execute('add', 1)
    await cluster.make('c', peers=urls_of('ac')).execute('add', 2, timeout=30)


async def test_join_causes_no_warning_about_the_peers(caplog) -> None:
    caplog.set_level('INFO')
    async with NodeCluster('', heartbeat=1) as cluster:
        await grow(cluster)
        await asyncio.sleep(95)
        assert [kinds_of(cluster[name]) for name in 'abc'] == [['peers']] * 3
        assert caplog.text.count('but not among the peers') == 3
        assert not warnings_in(caplog)


async def test_restart_with_the_peers_from_before_a_join_causes_a_warning(caplog) -> None:
    async with NodeCluster('', heartbeat=1) as cluster:
        await grow(cluster)
        await asyncio.sleep(5)
        await cluster['b'].stop()
        await cluster['b'].start()
        await asyncio.sleep(65)
        (warning,) = warnings_in(caplog)
        assert warning.startswith('c is a voter, but not among the peers of b.')


async def test_lookup_of_peers_that_lacks_a_new_voter_causes_a_warning(caplog) -> None:
    async def find_peers():
        return urls_of('a')

    async with NodeCluster('', heartbeat=1) as cluster:
        await cluster.make('a', peers=find_peers, expect=1).execute('add', 1, timeout=30)
        await cluster['a'].operations.attach_nodes([cluster.make('b').url])
        await asyncio.sleep(65)
        (warning,) = warnings_in(caplog)
        assert warning.startswith('b is a voter, but not among the peers of a.')


async def until_logged(text: str, caplog: pytest.LogCaptureFixture) -> None:
    """Return just after the check that logs a text, so that the next check is 30 s away."""
    async with asyncio.timeout(200):
        while text not in caplog.text:  # noqa: ASYNC110 - in virtual time
            await asyncio.sleep(0.1)


async def test_solved_problem_is_not_ascribed_to_a_change_of_leader(caplog) -> None:
    caplog.set_level(logging.INFO, 'consensual')
    async with NodeCluster('abc', heartbeat=1) as cluster:
        found = [RAIN]
        cluster['a'].add_check(lambda: found)
        await until_logged('It rains.', caplog)
        found.clear()
        await cluster['a'].operations.transfer_leadership()
        await asyncio.sleep(65)
    assert 'no longer a problem: It rains.' in caplog.messages


async def test_leader_that_is_elected_again_gives_no_all_clear_for_a_dead_voter(caplog) -> None:
    caplog.set_level(logging.INFO, 'consensual')
    async with NodeCluster('abc', heartbeat=1) as cluster:
        cluster.crash('c')
        await until_logged('c is not responding', caplog)
        await asyncio.sleep(15)
        await cluster['a'].operations.transfer_leadership(cluster['b'].url)
        await cluster['b'].operations.transfer_leadership(cluster['a'].url)
        await asyncio.sleep(100)
    assert 'no longer' not in caplog.text


async def test_node_without_a_leader_gives_no_all_clear_for_its_peers(caplog) -> None:
    caplog.set_level(logging.INFO, 'consensual')
    async with NodeCluster('abc', heartbeat=1) as cluster:
        cluster.crash('b')
        await cluster.recover('b', peers=urls_of('ab')).start()
        await until_logged('c is a voter, but not among the peers of b', caplog)
        cluster.crash('a')
        cluster.crash('c')
        await asyncio.sleep(100)
    assert 'no longer a problem: c is a voter' not in caplog.text


def waits_in(caplog: pytest.LogCaptureFixture) -> list[str]:
    waits = [text for text in warnings_in(caplog) if ' is waiting for ' in text]
    return [text.partition('. If one task')[0] for text in waits]


@pytest.mark.more
async def test_node_without_a_leader_names_the_nodes_that_do_not_reply(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """It names them at the start, later also the causes, and both again after the next outage."""
    async with NodeCluster('abcde') as cluster:
        for _ in range(2):
            await asyncio.gather(*(node.stop() for node in cluster.nodes.values()))
            caplog.clear()
            await cluster['a'].start()
            await asyncio.sleep(25)
            assert waits_in(caplog) == ['a is waiting for b, c, d, e']
            await asyncio.sleep(15)
            assert waits_in(caplog)[1:] == [waits_for('bcde')]
            await cluster['b'].start()
            await asyncio.sleep(40)
            assert set(waits_in(caplog)[2:]) == {
                'b is waiting for c, d, e',
                waits_for('cde').replace('a', 'b', 1),
            }
            assert {record.levelno for record in caplog.records[-2:]} == {logging.WARNING}
            await cluster['c'].start()
            await cluster.until_led('abc')
            await asyncio.sleep(6)
            assert len(waits_in(caplog)) == 4


def waits_for(names: str, reason: str = 'the node at memory://{} is stopped') -> str:
    """Return the warning of node a. It has the reason, because the other nodes may refuse it."""
    obstacles = [f'{name} does not reply ({reason.format(name)})' for name in names]
    return f'a is waiting for the other nodes: {"; ".join(obstacles)}'


@pytest.mark.more
async def test_short_time_without_a_leader_is_not_reported(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """Nor does a new node wait for a leader, as it is not in a cluster."""
    async with NodeCluster('abc', idle='d') as cluster:
        await cluster['d'].start()
        for _ in range(5):
            cluster.network.cut_off(*'abc')
            await asyncio.sleep(4)
            cluster.network.heal()
            await asyncio.sleep(7)
        assert waits_in(caplog) == []


@pytest.mark.more
async def test_each_outage_is_reported(caplog: pytest.LogCaptureFixture) -> None:
    async with NodeCluster('abc', heartbeat=0.5) as cluster:
        await asyncio.sleep(10)  # the start is over
        for _ in range(2):
            caplog.clear()
            cluster.network.cut_off('a')
            await asyncio.sleep(30)
            assert waits_in(caplog) == [waits_for('bc', 'the link is cut')]
            cluster.network.heal()
            await asyncio.sleep(10)


async def test_voter_that_several_nodes_do_not_list_is_one_problem() -> None:
    async with NodeCluster('', heartbeat=1) as cluster:
        await grow(cluster)
        await asyncio.sleep(10)
        grouped = group_problems(it for name in 'ab' for it in cluster[name].problems())
    assert [it.text for it in grouped] == [
        '2 nodes do not have the voter c among their peers: a, b.'
    ]
