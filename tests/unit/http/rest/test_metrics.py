"""`GET /metrics` returns the metrics of a node in the text format of Prometheus."""

import sys

import pytest

from consensual._net.histogram import BOUNDS, Histogram
from consensual.machines import KeyValueStore
from consensual.storage import SQLiteStorage
from tests.support.cluster import NodeCluster
from tests.support.http.serving import ask, served
from tests.support.waiting import until
from tests.unit.http.rest.samples import samples_of

pytestmark = pytest.mark.asyncio


@pytest.mark.more
async def test_metrics_of_a_leader() -> None:
    """The metrics show its role, its log, its peers, and how long commits and writes take."""
    async with NodeCluster('abc') as cluster, served(cluster['a']) as client:
        for value in range(10):
            await ask(client, 'POST', '/add', value)
        await cluster.until_equal()
        await cluster.until(lambda: not any(p.lag for p in cluster['a'].metrics().peers))
        samples, status = await samples_of(client), cluster['a'].status
        assert samples['consensual_role', 'leader'] == 1
        assert samples['consensual_role', 'follower'] == 0
        assert samples['consensual_term', ''] == status.term
        assert samples['consensual_has_leader', ''] == 1
        assert samples['consensual_voters', ''] == 3
        assert samples['consensual_failed', ''] == 0
        for name in ('last', 'commit', 'applied'):
            assert samples[f'consensual_{name}_index', ''] == status.last_index
        assert samples['consensual_commands_total', ''] == 10
        assert samples['consensual_commit_seconds_count', ''] >= 10
        assert samples['consensual_apply_seconds_count', ''] == 10
        assert samples['consensual_commit_seconds_bucket', '+Inf'] >= 10
        assert samples['consensual_fsync_seconds_count', ''] >= 10
        for peer in 'bc':
            assert samples['consensual_peer_lag_entries', peer] == 0

        async def has_no_message_in_flight() -> bool:
            samples = await samples_of(client)
            return all(samples['consensual_peer_in_flight_messages', peer] == 0 for peer in 'bc')

        await until(has_no_message_in_flight)  # a heartbeat may be on its way


async def test_lag_of_a_peer_is_the_number_of_entries_that_it_lacks() -> None:
    async with NodeCluster('abc') as cluster, served(cluster['a']) as client:
        cluster.network.cut_off('c')
        for value in range(5):
            await ask(client, 'POST', '/add', value)
        assert (await samples_of(client))['consensual_peer_lag_entries', 'c'] >= 5


async def test_node_counts_the_elections_in_which_it_was_a_candidate() -> None:
    async with NodeCluster('abc') as cluster, served(cluster['b']) as client:
        assert (await samples_of(client))['consensual_elections_total', ''] == 0
        await cluster['a'].transfer_leadership(cluster['b'].url)
        assert (await samples_of(client))['consensual_elections_total', ''] == 1


@pytest.mark.asyncio(loop_factories=['asyncio'])
async def test_writes_and_snapshots_are_measured(tmp_path: object) -> None:
    """This needs the clock of asyncio: that of uvloop has a resolution of one millisecond."""
    storage = SQLiteStorage(f'{tmp_path}/a.db')
    async with (
        NodeCluster('a', state_machine=KeyValueStore(), storage=storage) as cluster,
        served(cluster['a']) as client,
    ):
        await ask(client, 'POST', '/put', {'key': 'k', 'value': 'v' * 1000})
        await ask(client, 'POST', '/snapshot')
        samples = await samples_of(client)
        assert samples['consensual_fsync_seconds_sum', ''] > 0
        assert samples['consensual_snapshots_total', ''] == 1
        assert samples['consensual_snapshot_seconds', ''] > 0
        assert samples['consensual_snapshot_bytes', ''] > 1000
        assert samples['consensual_snapshot_index', ''] == cluster['a'].status.snapshot_index


@pytest.mark.more
async def test_members_with_another_state_are_counted() -> None:
    """The count is 0 again after a later comparison, which another member may have made."""
    async with NodeCluster('abc') as cluster, served(cluster['a']) as client:
        cluster.ledgers['c'].entries.append('wrong')
        await cluster['a'].verify()
        assert (await samples_of(client))['consensual_differing_members', ''] == 1
        cluster.ledgers['c'].entries.clear()
        await cluster['b'].verify()
        assert (await samples_of(client))['consensual_differing_members', ''] == 0


async def test_each_application_of_a_node_has_its_own_counters() -> None:
    """`served` runs a web application with the routes of the node.

    Each application counts all commands of the node while it runs.
    """
    async with NodeCluster('a') as cluster, served(cluster['a']) as first:
        await ask(first, 'POST', '/add', 1)
        async with served(cluster['a']) as second:
            await ask(second, 'POST', '/add', 2)
            assert (await samples_of(second))['consensual_commands_total', ''] == 1
        assert (await samples_of(first))['consensual_commands_total', ''] == 2


async def test_metrics_without_prometheus_client_are_501(monkeypatch: pytest.MonkeyPatch) -> None:
    """The error names the package to install. All other routes work."""
    monkeypatch.setitem(sys.modules, 'prometheus_client', None)
    monkeypatch.delitem(sys.modules, 'consensual.http.rest.prometheus', raising=False)
    async with NodeCluster('a') as cluster, served(cluster['a']) as client:
        answer = await ask(client, 'GET', '/metrics')
        assert answer.status == 501
        assert 'pip install prometheus-client' in str(answer.error)
        assert (await ask(client, 'POST', '/add', 1)).status == 200


async def test_histogram_buckets_are_cumulative_and_include_their_bound() -> None:
    """This is how Prometheus defines them."""
    histogram = Histogram()
    histogram.add(BOUNDS[0])
    histogram.add(0.3, count=3)
    histogram.add(100)
    buckets = dict(histogram.buckets())
    assert buckets['0.0001'] == 1
    assert buckets['0.25'] == 1
    assert buckets['0.5'] == 4
    assert buckets['10.0'] == 4
    assert buckets['+Inf'] == 5
    assert histogram.total == pytest.approx(100.9001)


async def test_metrics_claim_the_text_format_that_every_scraper_accepts() -> None:
    async with NodeCluster('a') as cluster, served(cluster['a']) as client:
        response = await client.get('/metrics', headers={'Accept': 'text/plain;version=0.0.4'})
        await response.read()
    assert response.headers['Content-Type'] == 'text/plain; version=0.0.4; charset=utf-8'
