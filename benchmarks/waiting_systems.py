"""The systems that `waiting` compares. In each, the callers are spread over three processes."""

import importlib.util
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from benchmarks.processes import Members, free_port, wait_for
from benchmarks.workers import Worker
from consensual.testing.free_ports import free_url

SIZE = 3
ZOOKEEPER_JAR = Path('/usr/share/java/zookeeper.jar')


def spread(callers: int, workers: Sequence[Worker]) -> list[tuple[Worker, int]]:
    """Return the processes that get callers, with their numbers. The first ones get the rest."""
    shares = [len(range(first, callers, len(workers))) for first in range(len(workers))]
    return [(worker, share) for worker, share in zip(workers, shares, strict=True) if share]


def run_together(
    workers: Sequence[Worker], operation: str, callers: int, seconds: float, **parameters: Any
) -> tuple[int, float]:
    """Run an operation in all processes at once; return the number of steps, and the seconds."""
    shares = spread(callers, workers)
    for worker, share in shares:
        worker.send(operation, callers=share, seconds=seconds, **parameters)
    results = [worker.receive(seconds) for worker, _ in shares]
    elapsed = max(each['end'] for each in results) - min(each['begin'] for each in results)
    return sum(each['count'] for each in results), elapsed


def run_jobs(
    workers: Sequence[Worker], callers: int, seconds: float, **parameters: Any
) -> tuple[int, float]:
    """Return the number of jobs that were added and finished, and the seconds."""
    result = run_together(workers, 'work', callers, seconds, **parameters)
    if left := workers[0].call('count_jobs'):
        raise SystemExit(f'{left} jobs are left in the queue of {workers[0].name}')
    return result


class Clusters(Members):
    """Three processes with a `Cluster` each. The callers are in these processes."""

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self.directory = directory

    def start(self) -> None:
        urls = [free_url() for _ in range(SIZE)]
        for url in urls:
            self.workers.append(Worker('waiting_node', self.directory, url, *urls))
        self.leader()

    def leader_first(self) -> list[Worker]:
        leader = self.leader()
        return sorted(self.workers, key=lambda worker: worker is not leader)

    @contextmanager
    def waiting_workers(self, callers: int, jobs: int) -> Iterator[None]:
        """Let workers wait for jobs within the context. They must get that number of jobs."""
        for worker, share in spread(callers, self.workers):
            worker.call('start_workers', callers=share)
        self.wait_until_waiting(callers)
        yield
        done = sum(worker.call('stop_workers') for worker, _ in spread(callers, self.workers))
        if done != jobs:
            raise SystemExit(f'the workers got {done} jobs instead of {jobs}')

    def wait_until_waiting(self, callers: int) -> None:
        wait_for(
            f'{callers} waiting workers',
            lambda: sum(worker.call('waiting') for worker in self.workers) == callers,
        )


class Stores(Members):
    """Three processes with the key-value store. Its callers are clients in other processes."""

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self.directory = directory
        self.urls = [str(free_url()) for _ in range(SIZE)]

    def start(self) -> None:
        for url in self.urls:
            self.workers.append(Worker('waiting_store', self.directory, url, *self.urls))
        self.leader()


class ZooKeeper:
    """Three servers as packaged by Debian, and for each a process with kazoo that is its client.

    As by default, a server syncs its log before it acknowledges a write.
    """

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.servers: list[subprocess.Popen[bytes]] = []
        self.workers: list[Worker] = []

    @staticmethod
    def install_command() -> str:
        commands = []
        if not (ZOOKEEPER_JAR.exists() and shutil.which('java')):
            commands.append('apt-get install zookeeper')
        if not importlib.util.find_spec('kazoo'):
            commands.append('pip install kazoo==2.11.0')
        return '; '.join(commands)

    def start(self) -> None:
        members = {
            f'server.{number}': f'127.0.0.1:{free_port()}:{free_port()}'
            for number in range(1, SIZE + 1)
        }
        for number in range(1, SIZE + 1):
            port = free_port()
            self.start_server(number, {'clientPort': port, **members})
            self.workers.append(Worker('waiting_kazoo', f'127.0.0.1:{port}'))
        for worker in self.workers:
            worker.call('connect')

    def start_server(self, number: int, addresses: dict[str, Any]) -> None:
        folder = self.directory / f'zookeeper{number}'
        folder.mkdir()
        settings = {
            'tickTime': 2000,  # these three as in Debian's file
            'initLimit': 10,
            'syncLimit': 5,
            'dataDir': folder,
            'forceSync': 'yes',
            'maxClientCnxns': 0,  # no limit
            'admin.enableServer': 'false',
            'clientPortAddress': '127.0.0.1',
            **addresses,
        }
        lines = [f'{name}={value}\n' for name, value in settings.items()]
        (folder / 'zoo.cfg').write_text(''.join(lines), encoding='utf-8')
        (folder / 'myid').write_text(f'{number}\n', encoding='utf-8')
        main = 'org.apache.zookeeper.server.quorum.QuorumPeerMain'
        self.servers.append(
            subprocess.Popen(
                ['java', '-cp', ZOOKEEPER_JAR, main, folder / 'zoo.cfg'],
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
            )
        )

    def close(self) -> None:
        for worker in self.workers:
            worker.kill()
        for server in self.servers:
            server.kill()
            server.wait()
