"""Prometheus takes a counter that falls for a reset, so a restart must not let one fall."""

import asyncio
import re
from pathlib import Path

import pytest

from consensual import Cluster
from consensual.http.rest.prometheus import PrometheusCollector
from tests.support.http.serving import ask, served
from tests.support.objects.clusters import PEERS
from tests.unit.objects.door import Door


def scrape(cluster: Cluster[Door]) -> list[str]:
    text = PrometheusCollector(cluster.node).text().decode()
    return re.findall(r'^consensual_part_openings_total\S* (.*)', text, re.MULTILINE)


@pytest.mark.more
@pytest.mark.asyncio
async def test_restarted_node_publishes_counters_once_it_has_caught_up(tmp_path: Path) -> None:
    def make(url: str) -> Cluster[Door]:
        return Cluster(url, peers=PEERS[:2], state=Door(), data=tmp_path, timeout=60)

    a, b = map(make, PEERS[:2])
    try:
        await asyncio.gather(a.start(), b.start())
        await a.state.open()
        await a.node.take_snapshot()
        await a.state.open()
        assert scrape(a) == ['2.0']
        await asyncio.gather(a.stop(), b.stop())

        a, b = map(make, PEERS[:2])
        await a.start()
        assert scrape(a) == []
        async with served(a.node) as client:
            page = (await ask(client, 'GET', '/page/state')).result
        assert [each['name'] for each in page['metrics']] == ['idle_seconds']

        await b.start()
        await a.ready()
        await b.stop()  # a later outage hides nothing
        assert scrape(a) == ['2.0']
    finally:
        await asyncio.gather(a.stop(), b.stop())
