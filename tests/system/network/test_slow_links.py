"""Node processes behind slow links, in network namespaces whose traffic the kernel limits."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from time import monotonic

import pytest
import pytest_asyncio

from tests.support.processes.cluster import Process, ProcessCluster, started_cluster, wait_until
from tests.system.network import namespaces

pytestmark = [
    pytest.mark.asyncio,
    pytest.mark.more,
    pytest.mark.skipif(bool(namespaces.reason_to_skip()), reason=namespaces.reason_to_skip()),
]

MBIT = 125_000
"""Bytes per second."""

PARTS = 20
"""The number of commands that the data are written with, and the number of keys."""


class Hosts:
    """A cluster in which each node is on another host."""

    def __init__(self, cluster: ProcessCluster, network: namespaces.Network) -> None:
        self.cluster = cluster
        self.network = network

    def __repr__(self) -> str:
        return f'Hosts({self.cluster}, {self.network})'

    def limit(self, process: Process, mbit: int) -> None:
        """Limit the link of a node to that many Mbit/s, in each direction."""
        number = [host.url for host in self.network.hosts].index(process.url)
        self.network.limit(self.network.hosts[number], mbit)

    def received(self, process: Process) -> int:
        """Return how many bytes were sent to a node."""
        number = [host.url for host in self.network.hosts].index(process.url)
        path = Path(f'/sys/class/net/{self.network.cable(number)}/statistics/tx_bytes')
        return int(path.read_text())

    async def write(self, process: Process, size: int, parts: int) -> None:
        """Write data of that size through a node, with some commands."""
        for number in range(parts):
            parameters = {'key': f'key {number % PARTS}', 'value': 'x' * (size // parts)}
            await self.cluster.client.ask_one(process.url, 'POST', '/put', parameters, timeout=60.0)


@pytest_asyncio.fixture
async def hosts(tmp_path: Path) -> AsyncIterator[Hosts]:
    with namespaces.network_of(3, uses_routes=True) as network:
        processes = [
            Process(host.url, tmp_path / host.name, wrapper=host.wrapper, flags=['--insecure'])
            for host in network.hosts
        ]
        async with asyncio.timeout(300), started_cluster(processes) as cluster:
            yield Hosts(cluster, network)


@pytest.mark.parametrize('size', [1_000_000, pytest.param(20_000_000, marks=pytest.mark.long)])
async def test_follower_behind_a_slow_link_catches_up(hosts: Hosts, size: int) -> None:
    """At 5 Mbit/s, 1 MB needs 1.6 s, and 20 MB need 32 s."""
    cluster = hosts.cluster
    leader = await cluster.leader()
    term = (await cluster.status(leader))['term']
    follower = next(process for process in cluster.processes if process is not leader)
    await follower.kill()
    await hosts.write(leader, size, parts=2 * size // 100_000)
    hosts.limit(follower, 5)
    received = hosts.received(follower)
    await follower.start()
    begun = monotonic()
    await wait_until(cluster.has_converged)
    assert monotonic() - begun < 1.3 * size / (5 * MBIT) + 3
    assert hosts.received(follower) - received < 1.3 * size + 200_000
    assert (await cluster.status(leader))['term'] == term


async def test_large_command_over_a_slow_uplink_does_not_depose_the_leader(hosts: Hosts) -> None:
    """At 10 Mbit/s, two copies of 1 MB need 1.6 s. Heartbeats overtake them.

    The link drops what does not fit into its queue. After a drop, that connection can deliver
    nothing for longer than an election timeout.
    """
    cluster = hosts.cluster
    leader = await cluster.leader()
    term = (await cluster.status(leader))['term']
    followers = [process for process in cluster.processes if process is not leader]
    received = sum(map(hosts.received, followers))
    hosts.limit(leader, 10)
    for _ in range(3):
        await hosts.write(leader, 1_000_000, parts=1)
        await wait_until(cluster.has_converged)
    status = await cluster.status(leader)
    assert (status['role'], status['term']) == ('leader', term)
    assert sum(map(hosts.received, followers)) - received < 7_000_000  # each was sent only once
