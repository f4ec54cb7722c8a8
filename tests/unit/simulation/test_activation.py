"""Nodes activate a new protocol version after a day, however often they restart."""

from contextlib import contextmanager

import pytest

from consensual.collections import Counter
from consensual.raft import RELEASE
from consensual.testing import Simulation
from tests.support.objects.clusters import use_protocol

DAY = 60.0
UPTIME = 3
"""Seconds with a leader after each restart. The elections do not count towards the day."""


@contextmanager
def previous_release():
    with pytest.MonkeyPatch.context() as patch:
        use_protocol(patch, RELEASE - 1)
        yield


@contextmanager
def upgraded_cluster(monkeypatch, size):
    monkeypatch.setattr('consensual.raft.core.upgrades.UPGRADE_DELAY', DAY)
    with Simulation(Counter, seed=1, heartbeat=0.5, is_traced=False, is_watched=False) as cluster:
        with previous_release():
            cluster.start_peers(size)
            cluster.run(10)
        restart(cluster, *cluster)
        yield cluster


def restart(cluster, *nodes):
    for node in nodes:
        node.restart()
        cluster.run_until(lambda: cluster.leader is not None)
        cluster.run(UPTIME)


def find_protocols(cluster):
    return {node.status.protocol_version for node in cluster}


@pytest.mark.parametrize('size', [1, 3])
def test_idle_cluster_that_restarts_all_the_time_activates_the_protocol_version(monkeypatch, size):
    with upgraded_cluster(monkeypatch, size) as cluster:
        rounds = round(0.7 * DAY / (size * UPTIME))
        for _ in range(rounds):
            restart(cluster, *cluster)
        assert find_protocols(cluster) == {RELEASE - 1}
        for _ in range(rounds):
            restart(cluster, *cluster)
        assert find_protocols(cluster) == {RELEASE}


def test_rollback_of_the_node_that_leads_starts_the_day_again(monkeypatch):
    with upgraded_cluster(monkeypatch, 1) as cluster:
        cluster.run(0.8 * DAY)
        with previous_release():
            restart(cluster, *cluster)
        restart(cluster, *cluster)
        cluster.run(0.8 * DAY)
        assert find_protocols(cluster) == {RELEASE - 1}
        cluster.run(0.3 * DAY)
        assert find_protocols(cluster) == {RELEASE}
