"""`report_members`: what each member of a cluster reports about itself."""

import asyncio
import sys
from pathlib import Path

import pytest

from consensual import Node, __version__
from consensual.raft import MessageKind, communication
from consensual.raft.driver.monitoring.reports import IDLE_TIME
from consensual.storage import SQLiteStorage
from tests.support.cluster import NodeCluster, lose_reply
from tests.support.marks import in_virtual_time

pytestmark = in_virtual_time


async def test_every_member_collects_the_reports_of_all() -> None:
    async with NodeCluster('abc') as cluster:
        await cluster['a'].execute('look')
        for node in cluster.nodes.values():
            reports = await node.operations.report_members()
            assert reports.keys() == set(node.status.voters)
            roles = sorted(report.status['role'] for report in reports.values())
            assert roles == ['follower', 'follower', 'leader']
            assert {report.version for report in reports.values()} == {__version__}
            assert all(report.metrics['log_entries'] > 0 for report in reports.values())


async def test_member_that_does_not_answer_has_a_report_with_an_error() -> None:
    async with NodeCluster('abc') as cluster:
        await cluster['c'].stop()
        reports = await cluster['a'].operations.report_members()
        error = reports[cluster['c'].status.url].error
        assert error == 'no reply (the node at memory://c is stopped)'
        assert not reports[cluster['b'].status.url].error


async def test_node_outside_of_a_cluster_reports_about_itself() -> None:
    async with NodeCluster('') as cluster:
        node = cluster.make('a')
        reports = await node.operations.report_members()
        assert {url: report.status['role'] for url, report in reports.items()} == {
            node.url: 'detached'
        }


async def test_new_learner_reports_about_itself_until_it_knows_the_members() -> None:
    """Its first message makes it a learner. The members come later, perhaps in a large snapshot."""
    async with NodeCluster('abc', idle='d') as cluster:
        learner = cluster['d']
        cluster.network.add(lose_reply, receiver='d', kinds={MessageKind.APPEND_ENTRIES})
        attaching = asyncio.create_task(cluster['a'].attach_nodes([learner.url]))
        await cluster.until(lambda: learner.status.role == 'follower')
        assert not learner.status.learners
        assert (await learner.operations.report_members()).keys() == {learner.url}
        cluster.network.heal()
        assert await attaching is None


async def test_reports_count_commands_only_while_they_are_asked_for() -> None:
    """The difference between two reports shows how much the node did in between."""
    async with NodeCluster('a') as cluster:
        node = cluster['a']
        await node.execute('look')
        before = (await node.operations.report_members())[node.url].activity
        for _ in range(3):
            await node.execute('look')
        after = (await node.operations.report_members())[node.url].activity
        assert after['commands'] - before['commands'] == 3
        assert after['commits'] - before['commits'] == 3
        await asyncio.sleep(2 * IDLE_TIME)
        await node.execute('look')
        latest = (await node.operations.report_members())[node.url].activity
        assert latest == after | {'commits': after['commits'] + 2}  # the checksums of the three


@pytest.mark.looptime(False)  # SQLite writes in a thread
async def test_report_has_the_memory_of_the_process_and_the_size_of_its_files(
    tmp_path: Path,
) -> None:
    storage = SQLiteStorage(tmp_path / 'node.db')
    sender = communication.Sender([], {})
    async with Node.from_url('memory://a', sender=sender, storage=storage) as node:
        report = (await node.operations.report_members())[node.url]
    assert report.disk_used is not None
    assert report.disk_used > 0
    assert report.disk_free is not None
    assert report.disk_free > 0
    assert (report.memory or 0) > 1 << 20 or not sys.platform.startswith('linux')
