"""`python -m tests.system.snapshots`: large snapshots in processes of `consensual serve`.

large: a snapshot, a restart, a new member, a backup and its restore.
kills: SIGKILL while snapshots are written and installed.
etcd: the peak of memory beside that of etcd, while all data is overwritten once.
"""
# ruff: noqa: T201

import argparse
import subprocess
import sys
import time
from base64 import b64decode
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from http.client import HTTPException
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Any

from msgspec import json

from benchmarks.process_memory import MemoryPeaks
from benchmarks.processes import wait_for
from benchmarks.size_systems import TIMEOUT, send
from consensual.testing.free_ports import free_url

CONSENSUAL = sys.executable, '-m', 'consensual'
VALUE_SIZE = 500_000


def value_of(key: int, version: int, size: int) -> bytes:
    return (b'%06d.%03d' % (key, version % 1000)) * (size // 10)


class Server:
    """A process with etcd's JSON API. It is killed when the stack is closed."""

    def __init__(self, stack: ExitStack) -> None:
        self.url = str(free_url()).rstrip('/')
        self.directory = Path(stack.enter_context(TemporaryDirectory()))
        self.processes: list[subprocess.Popen[bytes]] = []
        stack.callback(self.kill)

    def run(self, *command: str) -> None:
        with (self.directory / 'output').open('ab') as output:
            data = f'--data-dir={self.directory / "data"}'
            self.processes = [subprocess.Popen([*command, data], stdout=output, stderr=output)]

    def serve(self, *options: str) -> None:
        self.run(*CONSENSUAL, 'serve', f'--url={self.url}', f'--quota={1 << 36}', *options)

    def kill(self) -> None:
        for process in self.processes:
            process.kill()
            process.wait()
        self.processes = []

    def ask(self, path: str, body: Any = None) -> Any:
        """Repeat a request until it succeeds."""

        def attempt() -> Any:
            assert self.processes[0].poll() is None, (self.directory / 'output').read_text()[-4000:]
            try:
                return send(self.url + path, None if body is None else json.encode(body))
            except (OSError, HTTPException):
                return None

        return wait_for(self.url + path, attempt, TIMEOUT)

    def status(self) -> Any:
        return self.ask('/status')['result']

    def take_snapshot(self) -> None:
        send(f'{self.url}/snapshot?timeout={TIMEOUT}', method='POST')

    def write(self, keys: Iterable[int], version: int, size: int = VALUE_SIZE) -> None:
        def put(key: int) -> None:
            self.ask('/v3/kv/put', {'key': b'%d' % key, 'value': value_of(key, version, size)})

        with ThreadPoolExecutor(4) as threads:
            list(threads.map(put, keys))

    def check(self, keys: Iterable[int], version: int, size: int = VALUE_SIZE) -> None:
        for key in keys:
            found = self.ask('/v3/kv/range', {'key': b'%d' % key}).get('kvs', [])
            values = [b64decode(each['value']) for each in found]
            assert values == [value_of(key, version, size)], f'{self.url} has lost the key {key}'

    @contextmanager
    def measuring(self, step: str, peaks: dict[str, int]) -> Iterator[None]:
        begun = time.monotonic()
        with MemoryPeaks(lambda: [each.pid for each in self.processes]) as memory:
            yield
        peaks[step] = max(memory.peaks.values())
        print(f'{step}: peak {peaks[step] >> 20} MiB, {time.monotonic() - begun:.0f} s', flush=True)


def large(stack: ExitStack, megabytes: int = 1500) -> None:
    first, second, third = (Server(stack) for _ in range(3))
    keys, peaks = range(megabytes * 1_000_000 // VALUE_SIZE), dict[str, int]()
    backup = third.directory / 'backup.db'
    with first.measuring('writes and a snapshot', peaks):
        first.serve('--solo')
        first.write(keys, 0)
        first.take_snapshot()
    first.kill()
    with first.measuring('restart', peaks):
        first.serve()
        first.check(keys, 0)
    with second.measuring('new member', peaks):
        second.serve('--join', first.url)
        second.check(keys, 0)
    with first.measuring('backup', peaks):
        subprocess.run([*CONSENSUAL, 'backup', str(backup), '--node', first.url], check=True)
    first.kill()
    second.kill()
    with third.measuring('restore', peaks):
        third.serve(f'--restore={backup}')
        third.check(keys, 0)
    assert peaks['restart'] <= peaks['writes and a snapshot'], 'the restart needed more memory'


def kills(stack: ExitStack, count: int = 100) -> None:
    servers, random = [Server(stack) for _ in range(3)], Random(1)
    options = '--history=1', '--peers', *(each.url for each in servers)
    keys = range(36)  # more than the log keeps before a snapshot
    for server in servers:
        server.serve(*options)
    servers[0].write(keys, 0)
    writing = installing = 0
    duration = 0.1  # of the latest snapshot
    for version in range(1, 2 * count + 1):
        victim, *others = random.sample(servers, 3)
        victim.write([1000 + version], 0, 10)  # never overwritten
        with ThreadPoolExecutor(1) as thread:
            taking = thread.submit(victim.take_snapshot)
            time.sleep(random.uniform(0, duration))
            victim.kill()
            writing += taking.exception() is not None
        others[0].write(keys, version)
        for server in others:
            server.check(keys[-1:], version)
            begun = time.monotonic()
            server.take_snapshot()
            duration = time.monotonic() - begun
        victim.serve(*options)
        installing += kill_while_installing(victim, others[0], random.uniform(0, duration))
        victim.serve(*options)
        victim.check(keys, version)
        victim.check(range(1001, 1001 + version), 0, 10)
        print(f'kills: {writing} while writing, {installing} while installing', flush=True)
        if writing + installing >= count:
            return
    raise AssertionError('too few kills came in time')


def kill_while_installing(victim: Server, other: Server, delay: float) -> bool:
    """Kill a node after its first chunk; return whether it had not caught up just before."""
    index = other.status()['snapshot_index']

    def has_begun() -> Any:
        status = victim.status()
        if status['snapshot_progress'] is None and status['applied_index'] < index:
            return None
        return status

    wait_for('a snapshot', has_begun, TIMEOUT)
    time.sleep(delay)
    is_in_time: bool = victim.status()['applied_index'] < index
    victim.kill()
    return is_in_time


def etcd(stack: ExitStack, megabytes: int = 100) -> None:
    servers, peaks = {'consensual': Server(stack), 'etcd': Server(stack)}, dict[str, int]()
    url, peer = servers['etcd'].url, str(free_url()).rstrip('/')
    servers['consensual'].serve('--solo')
    servers['etcd'].run(
        'etcd',
        f'--listen-client-urls={url}',
        f'--advertise-client-urls={url}',
        f'--listen-peer-urls={peer}',
        f'--initial-advertise-peer-urls={peer}',
        f'--initial-cluster=default={peer}',
    )
    for name, server in servers.items():
        with server.measuring(name, peaks):
            for version in range(2):
                server.write(range(megabytes * 100), version, 10_000)
            if name == 'consensual':
                server.take_snapshot()  # the worst moment must not depend on chance
        server.kill()
    assert peaks['consensual'] < peaks['etcd'], 'etcd needed less memory'


def main(arguments: Sequence[str]) -> None:
    """Make a run. Raises `AssertionError` if data is lost, or too much memory was needed."""
    runs: dict[str, Callable[..., None]] = {'large': large, 'kills': kills, 'etcd': etcd}
    parser = argparse.ArgumentParser(prog='python -m tests.system.snapshots', description=__doc__)
    parser.add_argument('run', choices=runs)
    parser.add_argument('size', type=int, nargs='?', help='MB or kills (1500, 100 and 100)')
    options = parser.parse_args(arguments)
    with ExitStack() as stack:
        runs[options.run](stack, *([options.size] if options.size else []))


if __name__ == '__main__':
    main(sys.argv[1:])
