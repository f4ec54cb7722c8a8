"""`python -m benchmarks transport`: the cost of a `OneWayTransport` over UDP, compared with HTTP.

Three nodes run in one process, with their logs in memory. One caller writes on the leader.
"""

import argparse
import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from runpy import run_path
from statistics import median
from time import perf_counter, process_time

from yarl import URL

from benchmarks.tables import format_values
from consensual import http
from consensual.raft import Node, OneWayTransport
from consensual.testing.free_ports import free_url

EXAMPLE = Path(__file__).parents[1] / 'examples' / 'udp' / 'udp_transport.py'
ROUND_TRIP = 0.2

MakeSender = Callable[[URL], OneWayTransport | http.Sender]


class FarTransport(OneWayTransport):
    """Delivers each packet in memory, after half of `ROUND_TRIP`."""

    packet_size = 1400

    def __init__(self, peers: dict[URL, OneWayTransport]) -> None:
        self._peers = peers

    async def open(self, url: URL) -> None:
        self._peers[url] = self

    async def write(self, url: URL, data: bytes) -> None:
        asyncio.get_running_loop().call_later(ROUND_TRIP / 2, self._peers[url].deliver, data)


def main(arguments: Sequence[str]) -> None:
    """Run the benchmark and print a table."""
    parser = argparse.ArgumentParser(prog='python -m benchmarks transport', description=__doc__)
    parser.add_argument('--writes', type=int, default=2000, help='writes in a run; default 2000')
    parser.add_argument('--repeat', type=int, default=5, help='runs for each median; default 5')
    options = parser.parse_args(arguments)
    udp = run_path(str(EXAMPLE))['UdpTransport']
    senders: dict[str, MakeSender] = {'HTTP': http.Sender, 'UDP': lambda _: udp()}
    costs: dict[str, list[float]] = {name: [] for name in senders}
    for _ in range(options.repeat):
        for name, make_sender in senders.items():
            costs[name].append(asyncio.run(measure_cpu(make_sender, options.writes)))
    print('| measurement | result |\n|---|---:|')
    for name, values in costs.items():
        print(f'| CPU time of a write over {name}, ms | {format_values(values)} |')
    print(f'| ratio | {median(costs["UDP"]) / median(costs["HTTP"]):.1f} |')
    asyncio.run(print_far_latencies())


@asynccontextmanager
async def running(make_sender: MakeSender) -> AsyncIterator[Node]:
    """Run a cluster, and yield its leader."""
    async with AsyncExitStack() as stack:
        nodes = []
        for url in free_url(), free_url(), free_url():
            sender = make_sender(url)
            node = Node.from_url(url, sender=sender, processors={'count': len}, heartbeat=0.2)
            if isinstance(sender, OneWayTransport):
                await stack.enter_async_context(sender.receiver_for(node))
            else:
                stack.push_async_callback(sender.close)
                await stack.enter_async_context(http.Receiver(node))
            nodes.append(node)
        for node in nodes:
            await stack.enter_async_context(node)
        await nodes[0].operations.solo()
        await nodes[0].operations.attach_nodes([node.url for node in nodes[1:]])
        await nodes[0].execute('count', '')  # opens the session
        yield nodes[0]


async def measure_cpu(make_sender: MakeSender, writes: int) -> float:
    """Return the CPU time of all nodes for a write of 100 bytes, in milliseconds."""
    async with running(make_sender) as leader:
        begin = process_time()
        for _ in range(writes):
            await leader.execute('count', 'x' * 100)
        return 1000 * (process_time() - begin) / writes


async def print_far_latencies() -> None:
    peers: dict[URL, OneWayTransport] = {}
    async with running(lambda _: FarTransport(peers)) as leader:
        for size in 100, 1_000_000:
            begin = perf_counter()
            await leader.execute('count', 'x' * size, timeout=60)
            seconds = perf_counter() - begin
            print(f'| a write of {size:,} bytes, {ROUND_TRIP} s round trip, s | {seconds:.1f} |')
