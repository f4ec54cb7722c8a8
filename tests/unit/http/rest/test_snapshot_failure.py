"""A failed snapshot is visible wherever an operator looks, until a snapshot succeeds."""

from typing import NoReturn

import pytest

from consensual.cli.status import table
from consensual.http.dashboard.view import find_problems, make_members
from consensual.raft.errors import SnapshotFailed, SnapshotUnsupported
from tests.support.cluster import NodeCluster
from tests.support.http.serving import ask, served
from tests.support.ledger import LedgerWithoutSnapshots
from tests.support.marks import in_virtual_time
from tests.support.waiting import until
from tests.unit.http.rest.samples import samples_of
from tests.unit.raft.node.guests import Guests, reports
from tests.unit.raft.node.snapshotting_cluster import SnapshottingCluster


def refuse() -> NoReturn:
    raise ValueError('two owners')


@pytest.mark.asyncio
async def test_failed_snapshot_is_shown_until_one_succeeds() -> None:
    async def shown() -> list[object]:
        status = (await ask(client, 'GET', '/status')).result
        text = table({**status, 'members': [status]})
        members = make_members(node.status, node.metrics(), {}, {}, 0)
        return [
            'two owners' in (node.status.snapshot_failure or ''),
            'two owners' in text,
            (await samples_of(client))['consensual_snapshot_failed', ''],
            any(
                'snapshot' in problem
                for problem in find_problems(node.status, members, node.problems())
            ),
        ]

    async with NodeCluster('a') as cluster, served(node := cluster['a']) as client:
        assert await shown() == [False, False, 0, False]
        cluster.ledgers['a'].on_snapshot = refuse
        with pytest.raises(SnapshotFailed):
            await node.take_snapshot()
        assert await shown() == [True, True, 1, True]
        cluster.ledgers['a'].on_snapshot = lambda: None
        await node.take_snapshot()
        assert await shown() == [False, False, 0, False]


@pytest.mark.asyncio
@pytest.mark.more
async def test_only_an_explicit_request_gives_up_a_lost_command(monkeypatch) -> None:
    monkeypatch.setattr('consensual.raft.driver.checks.divergence.INTERVAL', 0.5)
    async with NodeCluster('a', state_machine=Guests()) as cluster:
        before = cluster['a'].status.applied_index
        await cluster['a'].execute('add', 'x')
        # A session, the command, and the record of failures.
        await until(lambda: cluster['a'].status.applied_index >= before + 3)
        node = cluster.recover('a', state_machine=Guests('x'))
        await node.start()
        await until(lambda: reports(node))
        async with served(node) as client:
            assert 'accept_state' in (await ask(client, 'POST', '/snapshot')).error
            assert (await ask(client, 'POST', '/snapshot?accept=true')).result['snapshot_index']
        assert reports(node) == []


class TestInVirtualTime:
    pytestmark = in_virtual_time

    async def test_other_members_learn_of_the_failure_of_an_automatic_snapshot(self) -> None:
        async with SnapshottingCluster() as cluster:
            cluster.ledgers['c'].on_snapshot = refuse
            await cluster.fill('a')
            reports = await cluster['a'].operations.report_members()
            failing = [url for url, it in reports.items() if it.status['snapshot_failure']]
            assert failing == [cluster['c'].url]

    async def test_snapshot_from_the_leader_clears_the_failure(self) -> None:
        async with SnapshottingCluster() as cluster:
            cluster.ledgers['c'].on_snapshot = refuse
            await cluster.fill('a')
            cluster.network.cut_off('c')
            await cluster.until(lambda: cluster['c'].status.leader is None)
            assert cluster['c'].status.snapshot_failure
            await cluster.fill('a', 100)
            cluster.network.heal()
            await cluster.until_equal()
            assert cluster.ledgers['c'].restored
            assert cluster['c'].status.snapshot_failure is None

    async def test_state_machine_without_snapshots_has_no_failure(self) -> None:
        async with NodeCluster('a', state_machine=LedgerWithoutSnapshots()) as cluster:
            with pytest.raises(SnapshotUnsupported):
                await cluster['a'].take_snapshot()
            assert cluster['a'].status.snapshot_failure is None
