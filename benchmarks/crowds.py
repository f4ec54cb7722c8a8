"""`python -m benchmarks crowds`: many clients, watchers, locks or commands, and then a failover.

Each run has a cluster of its own: three `consensual serve` processes on 127.0.0.1. When the crowd
is in place, commands are sent, and the files and the memory of the nodes must not grow with them.
Then the leader is killed, and the first write must succeed within `FAILOVER_LIMIT`.
"""

import argparse
import asyncio
import json
import os
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from os.path import realpath
from pathlib import Path
from time import monotonic, perf_counter, thread_time

from consensual.cli import main as run_command
from consensual.cli.serve.main import raise_file_limit
from consensual.http.client.client import Client
from consensual.testing.free_ports import free_url

FAILOVER_LIMIT = 2.0
"""Seconds in which the first write must succeed after the leader was killed."""

TOLERANCE = 1.2
"""Maximum ratio of the sizes at the end of the commands to those after half of them."""

CALLERS, KEYS = 50, 100
"""Concurrent callers that send commands, and how many keys they overwrite."""

TIMEOUT = 120.0
"""Seconds for one call of a client, so that none of them fails on a busy machine."""


class Node:
    """A `consensual serve` process, which reports the longest turns of its event loop."""

    def __init__(self, urls: Sequence[str], url: str, folder: Path) -> None:
        self.url, self.folder = url, folder
        folder.mkdir()
        self.log = (folder / 'log').open('wb')
        command = [
            *(sys.executable, '-m', 'benchmarks.crowds'),
            'serve',
            '--url',
            url,
            '--data-dir',
            str(folder / 'data'),
        ]
        with (folder / 'turns').open('wb') as turns:  # a pipe would block the node when it is full
            self.process = subprocess.Popen(
                [*command, '--peers', *urls], stdout=turns, stderr=self.log
            )

    def kill(self) -> None:
        """Kill the process."""
        self.process.kill()
        self.process.wait()
        self.log.close()

    @property
    def sizes(self) -> tuple[float, float]:
        """The memory of the process and the size of its files, in MB."""
        pages = int(Path(f'/proc/{self.process.pid}/statm').read_text().split()[1])
        files = sum(file.stat().st_size for file in (self.folder / 'data').iterdir())
        return pages * os.sysconf('SC_PAGE_SIZE') / 1e6, files / 1e6

    def turns(self) -> list[tuple[float, float]]:
        """Kill the process. Return when its long turns ended, and their CPU time in seconds."""
        self.kill()
        lines = (self.folder / 'turns').read_text().splitlines()
        return [tuple(json.loads(line)) for line in lines]


class Crowd:
    """A cluster, its clients, and what was measured.

    size: the number of clients, watchers, locks or commands.
    commands: how many commands are sent when they are in place.
    """

    def __init__(self, nodes: Sequence[Node], size: int, commands: int) -> None:
        self.nodes = list(nodes)
        self.urls = [node.url for node in nodes]
        self.size = size
        self.commands = commands
        self.figures: dict[str, float] = {}
        self.problems: list[str] = []

    def client(self) -> Client:
        """Return a client, which is not open yet."""
        return Client(self.urls, timeout=TIMEOUT)

    async def clients(self, stack: AsyncExitStack, number: int) -> list[Client]:
        """Return clients that are open until the end of the run."""
        return [await stack.enter_async_context(self.client()) for _ in range(number)]

    async def send_commands(self, client: Client, callers: int = CALLERS) -> None:
        """Send commands, and check that memory and files do not grow with them."""

        async def call(caller: int) -> None:
            for number in range(caller, self.commands // 2, callers):
                await client.execute('put', {'key': f'key {number % KEYS}', 'value': 'x' * 100})

        begin, sizes = perf_counter(), []
        for _ in range(2):
            await asyncio.gather(*map(call, range(callers)))
            sizes.append([node.sizes for node in self.nodes])
        self.figures['per_second'] = self.commands / (perf_counter() - begin)
        self.compare_sizes(*sizes)

    def compare_sizes(
        self, half: Sequence[tuple[float, float]], end: Sequence[tuple[float, float]]
    ) -> None:
        """Keep the sizes after half of the commands and at the end, each the largest of a node."""
        for index, name in enumerate(('memory', 'files')):
            before, after = (max(sizes[index] for sizes in each) for each in (half, end))
            self.figures[f'{name}_half'], self.figures[f'{name}_end'] = before, after
            if after > TOLERANCE * before + 5:
                self.problems.append(
                    f'{name}: {before:.1f} MB after half, {after:.1f} MB at the end'
                )

    async def fail_over(self, client: Client) -> None:
        """Kill the leader, and wait for the first write."""
        leader = (await client.status()).leader
        killed = next(
            node for node in self.nodes if node.url.rstrip('/') == str(leader).rstrip('/')
        )
        self.figures['load'] = os.getloadavg()[0]
        self.killed_at = monotonic()
        killed.process.kill()
        await client.execute('put', {'key': 'failover', 'value': 1})
        self.figures['first_write'] = seconds = monotonic() - self.killed_at
        if seconds > FAILOVER_LIMIT:
            self.problems.append(f'the first write after the failover took {seconds:.2f} s')


async def watchers(crowd: Crowd) -> None:
    """10,000 watchers on 200 connections: each gets a change before and after the failover."""
    groups = 100
    seen = [0] * crowd.size

    async def watch(client: Client, number: int, since: int) -> None:
        async for _ in client.watch(f'watched {number % groups}/', since=since):
            seen[number] += 1

    async def reach_all(client: Client, count: int) -> None:
        for group in range(groups):
            await client.execute('put', {'key': f'watched {group}/', 'value': count})
        while min(seen) < count:  # noqa: ASYNC110 - there is no event for all of them
            await asyncio.sleep(0.05)

    async with AsyncExitStack() as stack:
        (writer,) = await crowd.clients(stack, 1)
        since = (await writer.execute('put', {'key': 'first', 'value': 1}))['version']
        begin = perf_counter()
        clients = await crowd.clients(stack, max(crowd.size // 50, 1))
        async with asyncio.TaskGroup() as watching:
            tasks = [
                watching.create_task(watch(clients[number % len(clients)], number, since))
                for number in range(crowd.size)
            ]
            await reach_all(writer, 1)
            crowd.figures['in_place'] = perf_counter() - begin
            await crowd.send_commands(writer)
            await crowd.fail_over(writer)
            await reach_all(writer, 2)
            crowd.figures['all'] = monotonic() - crowd.killed_at
            for task in tasks:
                task.cancel()


async def clients(crowd: Crowd) -> None:
    """1,000 clients that connect at once, stay, and all write again after the failover."""

    async def write(client: Client, number: int) -> None:
        await client.execute('put', {'key': f'client {number}', 'value': 1})

    async with AsyncExitStack() as stack:
        (writer,) = await crowd.clients(stack, 1)
        await write(writer, 0)
        begin = perf_counter()
        connected = await crowd.clients(stack, crowd.size)
        await asyncio.gather(*map(write, connected, range(crowd.size)))
        crowd.figures['in_place'] = perf_counter() - begin
        await crowd.send_commands(writer)
        await crowd.fail_over(writer)
        await asyncio.gather(*map(write, connected, range(crowd.size)))
        crowd.figures['all'] = monotonic() - crowd.killed_at


async def sequence(crowd: Crowd) -> None:
    """5,000 clients one after the other, each of which writes once."""
    begin, sizes = perf_counter(), []
    for half in range(2):
        for number in range(half, crowd.size, 2):
            async with crowd.client() as client:
                await client.execute('put', {'key': f'key {number % KEYS}', 'value': 'x' * 100})
        sizes.append([node.sizes for node in crowd.nodes])
    crowd.figures['in_place'] = perf_counter() - begin
    crowd.compare_sizes(*sizes)
    async with crowd.client() as client:
        await crowd.fail_over(client)


async def locks(crowd: Crowd) -> None:
    """10,000 locks of 20 clients, which are held until after the failover."""
    async with AsyncExitStack() as stack:
        (writer,) = await crowd.clients(stack, 1)
        clients = await crowd.clients(stack, 20)
        held, is_over = 0, asyncio.Event()

        async def hold(number: int) -> None:
            nonlocal held
            async with clients[number % len(clients)].lock(f'lock {number}', ttl=600):
                held += 1
                await is_over.wait()

        begin = perf_counter()
        tasks = [asyncio.create_task(hold(number)) for number in range(crowd.size)]
        while held < crowd.size:  # noqa: ASYNC110 - there is no event for all of them
            await asyncio.sleep(0.05)
        crowd.figures['in_place'] = perf_counter() - begin
        await crowd.send_commands(writer)
        await crowd.fail_over(writer)
        is_over.set()
        await asyncio.gather(*tasks)  # raises `LockLost` if a lock was lost
        crowd.figures['all'] = monotonic() - crowd.killed_at


async def commands(crowd: Crowd) -> None:
    """2,000,000 commands of one client, for which files and memory must stay level."""
    crowd.commands = crowd.size
    async with crowd.client() as client:
        await crowd.send_commands(client, 10 * CALLERS)
        await crowd.fail_over(client)


RUNS = {'watchers': (watchers, 10_000), 'clients': (clients, 1000)}
RUNS |= {'sequence': (sequence, 5000), 'locks': (locks, 10_000)}
RUNS |= {'commands': (commands, 2_000_000)}


@asynccontextmanager
async def cluster(folder: Path) -> AsyncIterator[list[Node]]:
    """Yield three nodes that are being founded. They are killed at the end."""
    urls = [str(free_url()) for _ in range(3)]
    nodes = [Node(urls, url, folder / f'{number}') for number, url in enumerate(urls)]
    try:
        yield nodes
    finally:
        for node in nodes:
            node.kill()


async def run(name: str, size: int, commands: int, folder: Path) -> Crowd:
    """Do one run and return its figures."""
    async with cluster(folder) as nodes:
        crowd = Crowd(nodes, size, commands)
        async with crowd.client() as client:  # until the cluster accepts commands
            await client.execute('put', {'key': 'begin', 'value': 1})
        begin = monotonic()
        await RUNS[name][0](crowd)
        end = monotonic()
        turns = [turn for node in nodes for turn in node.turns()]
    for phase, first, last in (
        ('turn_ms', begin, crowd.killed_at),
        ('turn_after_ms', crowd.killed_at, end),
    ):
        seconds = max((turn for time, turn in turns if first <= time < last), default=0.0)
        crowd.figures[phase] = seconds * 1e3
    return crowd


def main(arguments: Sequence[str]) -> int:
    """Do the runs; print their figures; return the exit status."""
    parser = argparse.ArgumentParser(prog='python -m benchmarks crowds', description=__doc__)
    parser.add_argument('--only', choices=RUNS, help='do only this run')
    parser.add_argument('--share', type=float, default=1.0, help='of the usual size; default 1')
    parser.add_argument(
        '--commands', type=int, default=60_000, metavar='N', help='beside a crowd; default 60000'
    )
    parser.add_argument(
        '--directory', type=realpath, default='.', help='directory for files; default: current'
    )
    options = parser.parse_args(arguments)
    raise_file_limit()
    problems = 0
    for name, (_, size) in RUNS.items():
        if options.only in (None, name):
            with tempfile.TemporaryDirectory(dir=options.directory) as folder:
                work = run(name, int(size * options.share), options.commands, Path(folder))
                crowd = asyncio.run(work)
            figures = {key: round(value, 2) for key, value in crowd.figures.items()}
            print(
                f'{crowd.size} {name}: {json.dumps(figures)}',
                *crowd.problems,
                sep='\n  ',
                flush=True,
            )
            problems += len(crowd.problems)
    return 1 if problems else 0


def serve_measured(arguments: list[str]) -> int:
    """Run `consensual serve`; print a line for each turn of the loop that needs 5 ms or more."""
    sys.modules['uvloop'] = None  # its turns cannot be measured
    run_once = asyncio.BaseEventLoop._run_once  # type: ignore[attr-defined]  # noqa: SLF001

    def run_measured(loop: asyncio.AbstractEventLoop) -> None:
        begin = thread_time()
        run_once(loop)
        if (turn := thread_time() - begin) >= 0.005:
            print(json.dumps([monotonic(), turn]), flush=True)

    asyncio.BaseEventLoop._run_once = run_measured  # type: ignore[attr-defined]  # noqa: SLF001
    return run_command(arguments)


if __name__ == '__main__':
    sys.exit(serve_measured(sys.argv[1:]))
