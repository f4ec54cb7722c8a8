"""`SteadyLoad`: the hosts, their programs, and what happens to them."""

import asyncio
import os
import socket
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from itertools import count, cycle
from pathlib import Path
from time import monotonic
from typing import Any

import msgspec
from yarl import URL

from consensual.cli.rest_client import RequestError, RestClient
from tests.support.processes.cluster import wait_until
from tests.support.processes.program import Program, killed_at_the_end
from tests.system.network import namespaces
from tests.system.network.steady_load import clients, member
from tests.system.network.steady_load.findings import Event, Findings, Usage
from tests.system.network.steady_load.ledger import Account
from tests.system.network.steady_load.writing import OBJECT_PORT, STORE_PORT, TOKEN

KINDS = {OBJECT_PORT: frozenset({'Client', 'Cluster'}), STORE_PORT: frozenset({'etcd'})}
"""The kinds of writes by the port of the nodes that get them."""

NODES = 3
SLOW_LINK = 5
"""Mbit/s of the third host."""

DOWN_TIME = 3.0
"""Seconds until a killed program is started again."""

TICK = 0.1
CHECK_TIMEOUT = 30.0


class SteadyLoad:
    """Three hosts with nodes, one with clients that stay, and one with clients that vanish.

    folder: for the data of the nodes.
    """

    def __init__(self, network: namespaces.Network, folder: Path) -> None:
        self.findings = Findings()
        self._network = network
        self._folder = folder
        self._nodes, (self._steady, self._vanishing) = network.hosts[:NODES], network.hosts[NODES:]
        self._addresses = [host.address for host in self._nodes]
        self._members = {host.name: self._member(host) for host in self._nodes}
        self._clients = self._client(self._steady, 'steady')
        self._watcher = self._client(self._steady, 'watching')
        self._seen: dict[Program, int] = {}  # how many lines of its log are counted
        self._log_sizes: Counter[Program] = Counter()

    def __repr__(self) -> str:
        return f'SteadyLoad({self._network})'

    def _member(self, host: namespaces.Host) -> Program:
        folder = self._folder / host.name
        folder.mkdir()
        names = [each.name for each in self._nodes]
        program = *host.wrapper, sys.executable, '-m', member.__name__
        return Program([*program, folder, host.name, *names])

    def _client(self, host: namespaces.Host, kind: str, name: str = 'steady') -> Program:
        program = *host.wrapper, sys.executable, '-m', clients.__name__
        return Program([*program, kind, name, *self._addresses])

    async def run(self, seconds: float, report: Callable[[int], None]) -> None:
        """Run the load, and check what was written.

        report: called after each minute with its number.
        """
        self._network.limit(self._nodes[-1], SLOW_LINK)
        members = self._members.values()
        async with killed_at_the_end(*members, self._clients, self._watcher, timeout=None):
            await asyncio.gather(*map(self._start, members))
            for program in members:
                assert await program.has_printed('@ ready'), 'a program has ended'
            await asyncio.gather(self._start(self._clients), self._start(self._watcher))
            kill_interval, loss_interval = min(300, 0.4 * seconds), min(45, 0.3 * seconds)
            running = [
                asyncio.create_task(each)
                for each in (
                    self._measure_waits(),
                    self._kill_leaders(kill_interval),
                    self._lose_clients(loss_interval),
                    self._sample(report),
                )
            ]
            ended, _ = await asyncio.wait(
                running, timeout=seconds, return_when=asyncio.FIRST_COMPLETED
            )
            for task in ended:
                task.result()  # raises its error
            for task in running:
                task.cancel()
            await asyncio.gather(*running, return_exceptions=True)
            await self._check()

    async def _start(self, program: Program) -> None:
        """Start a program with the priority of this one."""
        await program.start()
        adopt_priority(program.pid)

    # what happens

    async def _kill_leaders(self, interval: float) -> None:
        """Kill the leaders of both clusters in turns. The first program always survives.

        So its use of memory can be compared.
        """
        await asyncio.sleep(interval / 2)
        for port in cycle(KINDS):
            while (leader := await self._leader(port)) == self._nodes[0].name:
                try:
                    await self._rest(port, 'POST', '/leadership')
                    self._add_event('leadership was transferred')
                except RequestError as error:
                    self._add_event(f'leadership was not transferred: {error}')
            led = [each for each in KINDS if await self._leader(each) == leader]
            kinds = frozenset[str]().union(*(KINDS[each] for each in led))
            self._add_event(f'the leader for {", ".join(sorted(kinds))} was killed', kinds)
            await self._members[leader].kill()
            self._count_lines()
            await asyncio.sleep(DOWN_TIME)
            await self._start(self._members[leader])
            await asyncio.sleep(interval - DOWN_TIME)

    async def _lose_clients(self, interval: float) -> None:
        """Let a host with clients vanish, again and again. It returns with another address."""
        host = self._vanishing
        inside = *host.wrapper, 'ip'
        for number in count(1):
            program = self._client(host, 'vanishing', f'vanishing-{number}')
            try:
                await self._start(program)
                await asyncio.sleep(interval)
                namespaces.run(*inside, 'link', 'set', 'eth0', 'down')
                self._add_event('clients vanished')
            finally:
                await program.kill_if_running()
            self._count_lines(program)
            namespaces.run(*inside, 'address', 'flush', 'dev', 'eth0')
            address = f'{self._network.subnet}.{100 + number % 150}/24'
            namespaces.run(*inside, 'address', 'add', address, 'dev', 'eth0')
            namespaces.run(*inside, 'link', 'set', 'eth0', 'up')

    def _add_event(self, text: str, kinds: frozenset[str] = frozenset()) -> None:
        self.findings.events.append(Event(monotonic(), text, kinds))

    async def _rest(self, port: int, method: str, path: str) -> Any:
        urls = [URL(f'http://{address}:{port}') for address in self._addresses]
        async with RestClient(urls, token=TOKEN) as client:
            return await client.ask(method, path, timeout=CHECK_TIMEOUT)

    async def _leader(self, port: int) -> str:
        """Return the name of the host whose node a majority of the nodes names as the leader."""
        while True:
            named: Counter[str] = Counter()
            async with RestClient([], token=TOKEN) as client:
                for address in self._addresses:
                    with suppress(RequestError):
                        url = URL(f'http://{address}:{port}')
                        named[(await client.ask_one(url, 'GET', '/status'))['leader']] += 1
            for url, times in named.items():
                if url is not None and 2 * times > NODES:
                    return str(URL(url).host)
            await asyncio.sleep(TICK)

    # what is measured

    async def _measure_waits(self) -> None:
        """Note how long the programs had to wait for a processor."""
        before: dict[int, float] = {}
        while True:
            programs = *self._members.values(), self._clients
            waits = {each.pid: time_waited(each.pid) for each in programs if each.is_running}
            new = [wait - before.get(pid, wait) for pid, wait in waits.items()]
            self.findings.waits[monotonic()] = max(new)
            before = waits
            await asyncio.sleep(TICK)

    async def _sample(self, report: Callable[[int], None]) -> None:
        begun = monotonic()
        for minute in count(1):
            while monotonic() < begun + 60 * minute:
                await asyncio.sleep(1)
                self._count_lines()
            self.findings.usages[minute] = {
                name: self._usage(name) for name, each in self._members.items() if each.is_running
            }
            report(minute)

    def _count_lines(self, *others: Program) -> None:
        """Pass new lines of the programs to the findings."""
        load = os.getloadavg()[0]
        for program in (*self._members.values(), self._clients, self._watcher, *others):
            lines = program.log[self._seen.get(program, 0) :]
            self._seen[program] = self._seen.get(program, 0) + len(lines)
            for line in lines:
                if line.startswith('@ '):
                    self.findings.add_line(line[2:], load)
                else:
                    self._log_sizes[program] += len(line)

    def write_logs(self, folder: Path) -> None:
        """Write what each program has printed to a file."""
        folder.mkdir(parents=True, exist_ok=True)
        others = {'clients': self._clients, 'watcher': self._watcher}
        for name, program in (self._members | others).items():
            (folder / f'{name}.log').write_text(''.join(program.log))

    def _usage(self, name: str) -> Usage:
        program = self._members[name]
        process = Path('/proc', str(program.pid))
        memory = next(
            int(line.split()[1]) << 10
            for line in (process / 'smaps_rollup').read_text().splitlines()
            if line.startswith('Pss:')
        )
        files = [each for each in (self._folder / name).rglob('*') if each.is_file()]
        return Usage(
            memory=memory,
            descriptors=len([*(process / 'fd').iterdir()]),
            data=sum(each.stat().st_size for each in files),
            log=self._log_sizes[program],
        )

    # what was written

    async def _check(self) -> None:
        """Compare what was acknowledged with what the nodes have, and the nodes with each other."""
        await self._clients.kill()
        self._count_lines()
        findings = self.findings

        async def are_seen() -> bool:
            self._count_lines()
            return not any(findings.find_lost({'etcd'}, findings.seen).values())

        with suppress(TimeoutError):
            async with asyncio.timeout(CHECK_TIMEOUT):
                await wait_until(are_seen)
        findings.add_accounts({'etcd'}, findings.seen)
        accounts = await self._rest(OBJECT_PORT, 'POST', '/all')
        self.findings.add_accounts(
            {'Client', 'Cluster'}, msgspec.convert(accounts, dict[str, Account])
        )
        for port in KINDS:
            await self._compare_states(port)

    async def _compare_states(self, port: int) -> None:
        """Compare the states of all nodes. One that was just started may need some time."""
        found: dict[str, Any] = {}

        async def are_equal() -> bool:
            with suppress(RequestError):
                found.update(await self._rest(port, 'POST', '/verification'))
            return bool(found and (found['differing'] or len(found['agreeing']) == NODES))

        with suppress(TimeoutError):
            async with asyncio.timeout(CHECK_TIMEOUT):
                await wait_until(are_equal)
        if not found or len(found['agreeing']) < NODES:
            self.findings.others.append(f'the states differ, or were not compared: {found}')


def adopt_priority(pid: int) -> None:
    """Give the session of a process the priority of this one.

    Linux divides the processors between the sessions. So `nice` has no effect on other sessions,
    unless the group of this session has a priority, too.
    """
    group = Path('/proc', str(pid), 'autogroup')
    if group.exists():
        group.write_text(str(os.getpriority(os.PRIO_PROCESS, 0)))


def time_waited(pid: int) -> float:
    """Return for how many seconds a process had to wait for a processor; 0 if it has ended."""
    try:
        return int(Path('/proc', str(pid), 'schedstat').read_text().split()[1]) / 1e9
    except (FileNotFoundError, ProcessLookupError):
        return 0.0


@contextmanager
def silent_name_server(network: namespaces.Network) -> Iterator[None]:
    """Let programs on the hosts find the hosts, but no other names: they wait for an answer."""
    address = f'{network.subnet}.254'
    names = ''.join(f'{host.address} {host.name}\n' for host in network.hosts)
    for host in network.hosts:
        host.configure(
            {
                'resolv.conf': f'nameserver {address}\n',
                'hosts': f'127.0.0.1 localhost\n{names}',
            }
        )
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as unread:
        unread.bind((address, 53))
        yield


async def run(
    folder: Path,
    seconds: float,
    report: Callable[[Findings, int], None],
    logs: Path | None = None,
) -> Findings:
    """Run the load for some time; return what was found.

    folder: for the data of the nodes.
    report: called after each minute with its number.
    logs: a folder for what the programs have printed.
    """
    with (
        namespaces.network_of(NODES + 2, uses_routes=True) as network,
        silent_name_server(network),
    ):
        load = SteadyLoad(network, folder)
        try:
            await load.run(seconds, lambda minute: report(load.findings, minute))
        finally:
            if logs is not None:
                load.write_logs(logs)
        return load.findings
