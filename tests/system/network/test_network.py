"""Partitions, lost packets and slow connections, between node processes on one machine."""

import asyncio
import re
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from itertools import count
from pathlib import Path
from random import Random

import pytest
import pytest_asyncio

from consensual.cli.rest_client import RequestError, RestClient
from consensual.http import Client
from consensual.raft import ConsensualError
from tests.support.processes.cluster import (
    Process,
    ProcessCluster,
    free_urls,
    started_cluster,
    wait_until,
)
from tests.support.processes.load import running_load
from tests.support.processes.program import Program, killed_at_the_end
from tests.support.processes.relay import Relay, running_relays
from tests.system.network import namespaces

pytestmark = [pytest.mark.asyncio, pytest.mark.more]
on_hosts = pytest.mark.skipif(bool(namespaces.reason_to_skip()), reason=namespaces.reason_to_skip())

ROOT = Path(__file__).parents[3]

TIMEOUT = 60
"""Seconds that the cluster may take to start, for each node."""

OPERATIONS = 40
"""How many operations of the clients must succeed before a fault, and after it."""

SIZES = [3, pytest.param(5, marks=pytest.mark.long)]
NOISE = 0.02, 0.01, 0.02
"""Delay and jitter in seconds, and the share of packets that are lost."""


class Hosts:
    """A cluster in which each node is on another host. The clients can reach all hosts."""

    def __init__(self, cluster: ProcessCluster, network: namespaces.Network) -> None:
        self.cluster = cluster
        self.network = network

    def __repr__(self) -> str:
        return f'Hosts({self.cluster}, {self.network})'

    def host_of(self, process: Process) -> namespaces.Host:
        return next(host for host in self.network.hosts if host.url == process.url)

    def others(self, process: Process) -> list[Process]:
        return [other for other in self.cluster.processes if other is not process]


@pytest.fixture
def netem() -> None:
    """Skip the test if the kernel cannot delay packets."""
    with namespaces.network_of(1, uses_routes=True) as network:
        try:
            network.hosts[0].disturb(*NOISE)
        except RuntimeError as error:
            pytest.skip(f'this kernel cannot delay packets: {error}')


@pytest_asyncio.fixture(
    params=[
        pytest.param((3, not namespaces.has_iptables()), id='3'),
        pytest.param((3, True), id='3-by-routes', marks=pytest.mark.long),
        pytest.param((5, not namespaces.has_iptables()), id='5', marks=pytest.mark.long),
    ]
)
async def hosts(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Hosts]:
    """Start a cluster on hosts. Each parameter has its size, and `Host.uses_routes`."""
    size, uses_routes = request.param
    with namespaces.network_of(size, uses_routes=uses_routes) as network:
        processes = [
            Process(host.url, tmp_path / host.name, wrapper=host.wrapper, flags=['--insecure'])
            for host in network.hosts
        ]
        async with asyncio.timeout(TIMEOUT * size), started_cluster(processes) as cluster:
            yield Hosts(cluster, network)


@on_hosts
async def test_leader_that_is_cut_off_from_its_peers_steps_down(hosts: Hosts) -> None:
    """Clients can still reach the old leader, but it cannot commit their commands.

    They get an error from it, or the new leader carries the command out.
    """
    cluster = hosts.cluster
    async with running_load(cluster.client) as load:
        await load.wait_for(OPERATIONS)
        leader = await cluster.leader()
        followers = hosts.others(leader)
        hosts.network.isolate(hosts.host_of(leader))
        assert await cluster.leader(followers) is not leader
        await load.wait_for(OPERATIONS)

        async def has_stepped_down() -> bool:
            return bool((await cluster.status(leader))['role'] != 'leader')

        await wait_until(has_stepped_down)
        hosts.network.heal()
        await load.wait_for(OPERATIONS)
    await wait_until(cluster.has_converged)


@on_hosts
async def test_leader_that_receives_nothing_from_its_peers_is_replaced(hosts: Hosts) -> None:
    """Its packets still arrive, but TCP sends nothing new without acknowledgements."""
    cluster = hosts.cluster
    async with running_load(cluster.client) as load:
        await load.wait_for(OPERATIONS)
        leader = await cluster.leader()
        followers = hosts.others(leader)
        hosts.host_of(leader).drop_from([hosts.host_of(follower) for follower in followers])
        assert await cluster.leader(followers) is not leader
        await load.wait_for(OPERATIONS)
        hosts.network.heal()
        await load.wait_for(OPERATIONS)
    await wait_until(cluster.has_converged)


@on_hosts
@pytest.mark.skipif(not namespaces.has_iptables(), reason='not installed: iptables')
async def test_cluster_works_if_packets_are_lost(hosts: Hosts) -> None:
    """TCP sends lost packets again, and nodes repeat requests that time out."""
    cluster = hosts.cluster
    async with running_load(cluster.client) as load:
        await load.wait_for(OPERATIONS)
        for host in hosts.network.hosts:
            host.lose(0.05)
        await load.wait_for(OPERATIONS)
        hosts.network.heal()
        await load.wait_for(OPERATIONS)
    await wait_until(cluster.has_converged)


@on_hosts
@pytest.mark.usefixtures('netem')
async def test_cluster_works_if_packets_are_delayed_and_lost(hosts: Hosts) -> None:
    """The kernel delays and drops the packets (netem). A new leader can still be elected."""
    cluster = hosts.cluster
    for host in hosts.network.hosts:
        host.disturb(*NOISE)
    async with running_load(cluster.client) as load:
        await load.wait_for(OPERATIONS)
        leader = await cluster.leader()
        await leader.kill()
        await cluster.leader(hosts.others(leader))
        await load.wait_for(OPERATIONS)
        await leader.start()
    await wait_until(cluster.has_converged)


def relayed_processes(
    size: int, folder: Path, delays: tuple[float, float]
) -> tuple[list[Process], list[Relay]]:
    """Return nodes that are not started, with a relay before each. See `Relay` for `delays`."""
    random = Random(1)
    relays, processes = [], []
    for url, bound in zip(free_urls(size), free_urls(size), strict=True):
        assert bound.port is not None
        relays.append(Relay(url, bound.port, delays, random))
        flags = ['--bind', f'127.0.0.1:{bound.port}']
        processes.append(Process(url, folder / f'{url.port}', flags=flags))
    return processes, relays


@asynccontextmanager
async def relayed_cluster(
    size: int, folder: Path, delays: tuple[float, float]
) -> AsyncIterator[tuple[ProcessCluster, list[Relay]]]:
    """Start a cluster with a relay before each node. See `Relay` for `delays`."""
    processes, relays = relayed_processes(size, folder, delays)
    async with (
        asyncio.timeout(TIMEOUT * size),
        running_relays(relays),
        started_cluster(processes) as cluster,
    ):
        yield cluster, relays


@pytest.mark.parametrize('size', SIZES)
async def test_cluster_works_over_slow_connections(size: int, tmp_path: Path) -> None:
    """A relay before each node delays all data by 10 to 40 ms in each direction."""
    async with relayed_cluster(size, tmp_path, delays=(0.01, 0.04)) as (cluster, _):
        async with running_load(cluster.client, timeout=5.0) as load:
            await load.wait_for(OPERATIONS // 4)
            leader = await cluster.leader()
            await leader.kill()
            await cluster.leader([each for each in cluster.processes if each is not leader])
            await load.wait_for(OPERATIONS // 4)
            await leader.start()
        await wait_until(cluster.has_converged)


async def test_cluster_forms_over_a_long_distance_with_the_heartbeat_that_the_log_advises(
    tmp_path: Path,
) -> None:
    """A relay before each node delays all data by 0.4 s in each direction."""
    processes, relays = relayed_processes(3, tmp_path, delays=(0.4, 0.4))
    peers = ['--peers', *(process.url for process in processes)]
    async with running_relays(relays), killed_at_the_end(*processes, timeout=2 * TIMEOUT):
        await asyncio.gather(*(process.start(*peers) for process in processes))
        assert await processes[0].has_printed('--heartbeat ')
        found = re.search(r'take 0.8\d* s .*--heartbeat ([\d.]+)', ''.join(processes[0].log))
        assert found is not None
        assert await asyncio.gather(*(process.terminate() for process in processes)) == [0, 0, 0]
        options = [*peers, '--heartbeat', found[1]]
        await asyncio.gather(*(process.start(*options) for process in processes))
        async with RestClient([process.url for process in processes]) as client:

            async def has_written() -> bool:
                with suppress(RequestError):
                    await client.ask('POST', '/put', {'key': 'k', 'value': 1}, timeout=10)
                    return True
                return False

            await wait_until(has_written)


@pytest.mark.parametrize('disturb', [Relay.cut, Relay.silence])
async def test_no_call_waits_for_ever_if_connections_break(
    disturb: Callable[[Relay], None], tmp_path: Path
) -> None:
    """All connections of a node break at once, ten times; each time, calls succeed again later."""
    done = 0

    async def call_repeatedly(client: Client, key: str) -> None:
        nonlocal done
        for number in count():
            async with asyncio.timeout(TIMEOUT):
                try:
                    await client.execute('put', {'key': key, 'value': number}, timeout=2.0)
                    found = await client.query('get', {'key': key}, timeout=2.0)
                except ConsensualError:
                    key += "'"  # the write may be applied later
                    continue
            assert found['value'] == number
            done += 1

    async with relayed_cluster(3, tmp_path, delays=(0.0, 0.001)) as (cluster, relays):
        async with Client([relay.url for relay in relays]) as client:
            callers = [asyncio.create_task(call_repeatedly(client, f'{n}')) for n in range(20)]
            for relay in (relays * 4)[:10]:
                goal = done + 10 * len(callers)
                while done < goal:
                    await asyncio.sleep(0.01)
                    assert not any(caller.done() for caller in callers)
                disturb(relay)
            for caller in callers:
                caller.cancel()
            await asyncio.wait(callers)
        await wait_until(cluster.has_converged)


@on_hosts
async def test_program_of_the_tutorial_runs_on_three_hosts(tmp_path: Path) -> None:
    """Only its addresses and the token differ."""
    page = (ROOT / 'docs' / 'tutorial' / 'replicated-object.md').read_text(encoding='utf-8')
    (program,) = (block for block in page.split('```') if '# stock.py' in block)
    program = program.removeprefix('python').replace("data='stock'", "data='stock', token='melon'")
    with namespaces.network_of(3, uses_routes=not namespaces.has_iptables()) as network:
        for number, host in enumerate(network.hosts, 17401):
            program = program.replace(f'http://127.0.0.1:{number}', str(host.url))
        (tmp_path / 'stock.py').write_text(program)
        programs = [
            Program(
                [*host.wrapper, sys.executable, 'stock.py', host.url],
                folder=tmp_path,
                environment={'PYTHONPATH': str(ROOT)},
            )
            for host in network.hosts
        ]
        async with killed_at_the_end(*programs):
            for program in programs:
                await program.start()
            for program in programs:
                assert await program.has_printed('taken: True')
