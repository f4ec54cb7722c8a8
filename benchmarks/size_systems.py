"""The systems that `size` measures: clusters of three processes with many objects or keys.

Each has the steps as methods: `snapshot`, `verify`, `back_up` and `restart`.
"""

import json
import urllib.request
from base64 import b64encode
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from benchmarks.processes import Members, wait_for
from benchmarks.workers import Worker
from consensual.testing.free_ports import free_url

SIZE = 3
TIMEOUT = 900.0
"""Seconds for one operation on a node with all objects."""

BATCH = 2_000
"""Objects that one command adds."""


# Shared, because in newer versions of Python each opener loads the system's certificates.
_opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def request(url: str, body: bytes | None = None, method: str | None = None) -> Iterator[bytes]:
    """Send a request, and yield the response in pieces."""
    message = urllib.request.Request(url, body, {'Content-Type': 'application/json'}, method=method)
    with _opener.open(message, timeout=TIMEOUT) as response:
        while data := response.read(1 << 18):
            yield data


def send(url: str, body: bytes | None = None, method: str | None = None) -> Any:
    """Send a request, and return the response, which is JSON."""
    return json.loads(b''.join(request(url, body, method)))


def download(url: str) -> None:
    """Receive a backup, and drop it."""
    for _ in request(url):
        pass


class Positions:
    """The positions of the three nodes.

    loaded: the node that the writes are sent to.
    """

    loaded = 0

    def leader_number(self) -> int:
        """Return the position of the leader."""
        raise NotImplementedError

    def node(self, number: int) -> int:
        """Return the position of a node, if they are counted from the leader."""
        return (self.leader_number() + number) % SIZE

    def idle_node(self) -> int:
        """Return the position of a node that is neither the leader nor gets the writes."""
        return next(iter(set(range(SIZE)) - {self.leader_number(), self.loaded}))


class ConsensualObjects(Positions, Members):
    """A `Cluster` of dataclasses, whose nodes are worker processes."""

    column = 'consensual'

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self.directory = directory
        self.addresses = [str(free_url()) for _ in range(SIZE)]
        self.number = 0

    def start_node(self, number: int) -> Worker:
        folder = self.directory / str(number)
        folder.mkdir(exist_ok=True)
        own = self.addresses[number]
        others = [address for address in self.addresses if address != own]
        worker = Worker('size_objects', own, folder, *others)
        worker.timeout = TIMEOUT
        return worker

    def start(self, number: int) -> None:
        """Start the nodes, with that number of objects."""
        self.number = number
        self.workers = [self.start_node(each) for each in range(SIZE)]
        leader = self.leader()
        for first in range(0, number, BATCH):
            leader.call('fill', first=first, number=min(BATCH, number - first))
        for worker in self.workers:
            self.wait_until_ready(worker)

    def wait_until_ready(self, worker: Worker) -> None:
        if not worker.call('wait_until_ready', number=self.number):
            raise SystemExit(f'{worker.name} has another number of objects')

    @property
    def processes(self) -> list[int]:
        return [worker.process.pid for worker in self.workers]

    def begin_load(self, rate: float) -> None:
        self.loaded = self.node(0)
        self.workers[self.loaded].call('begin_load', rate=rate, number=self.number)

    def take_figures(self) -> dict[str, Any]:
        """Return the figures since the last call, with the longest turn of each node."""
        figures = [worker.call('take_figures') for worker in self.workers]
        turns = [each['turn_ms'] for each in figures]
        return {key: value for each in figures for key, value in each.items()} | {'turns_ms': turns}

    def term(self) -> Any:
        return self.workers[0].call('term')

    def leader_number(self) -> int:
        return self.workers.index(self.leader())

    def snapshot(self, number: int) -> None:
        """Let a node take a snapshot."""
        self.workers[self.node(number)].call('snapshot')

    def restart(self) -> None:
        """Kill a node, and start it again."""
        number = self.idle_node()
        self.workers[number].kill()
        self.workers[number] = self.start_node(number)
        self.wait_until_ready(self.workers[number])

    def verify(self) -> str:
        """Compare the states; return '' if all are equal, otherwise why not."""
        result: str = self.leader().call('verify')
        return result

    def back_up(self) -> None:
        download(f'{self.addresses[self.node(0)]}/backup')


class ConsensualKeys(Positions):
    """`consensual serve`. The load comes from a client of the leader, by etcd's JSON API."""

    column = 'consensual serve'

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.workers: list[Worker] = []
        self.client: Worker | None = None
        self.urls: list[str] = []
        self.number = 0

    def start(self, number: int) -> None:
        """Start the nodes, with that number of keys."""
        self.number = number
        self.start_nodes()
        self.loaded = self.leader_number()
        self.client = Worker('size_client', self.urls[self.loaded])
        self.client.timeout = TIMEOUT
        self.client.call('fill', first=0, number=number)
        for url in self.urls:
            self.wait_until_ready(url)

    def wait_until_ready(self, url: str) -> None:
        """Wait until a node can answer a linearizable read."""
        key = b64encode(b'item-00000000').decode()

        def read() -> bool:
            try:
                return 'kvs' in send(f'{url}/v3/kv/range', f'{{"key":"{key}"}}'.encode())
            except OSError:
                return False

        wait_for(f'{url} to be ready', read, TIMEOUT)

    def begin_load(self, rate: float) -> None:
        assert self.client is not None
        self.client.call('begin_load', rate=rate, number=self.number)

    def start_nodes(self) -> None:
        self.urls = [str(free_url()).rstrip('/') for _ in range(SIZE)]
        self.workers = [self.start_node(number) for number in range(SIZE)]

    def start_node(self, number: int) -> Worker:
        folder = self.directory / str(number)
        options = f'--url={self.urls[number]}', f'--data-dir={folder}', '--peers', *self.urls
        return Worker('size_serve', 'serve', *options)

    def statuses(self) -> list[dict[str, Any]]:
        return [send(f'{url}/status')['result'] for url in self.urls]

    def leader_number(self) -> int:
        def find() -> tuple[int] | None:  # a tuple, because `wait_for` ignores a result of 0
            try:
                roles = [status['role'] for status in self.statuses()]
            except OSError:
                return None
            return (roles.index('leader'),) if 'leader' in roles else None

        (number,) = wait_for('a leader', find)
        return number

    def term(self) -> Any:
        return self.statuses()[0]['term']

    @property
    def processes(self) -> list[int]:
        return [worker.process.pid for worker in self.workers]

    def take_figures(self) -> dict[str, Any]:
        assert self.client is not None
        turns = [worker.call('turn')['turn_ms'] for worker in self.workers]
        return self.client.call('take_figures') | {'turns_ms': turns}

    def snapshot(self, number: int) -> None:
        send(f'{self.urls[self.node(number)]}/snapshot?timeout={TIMEOUT}', method='POST')

    def verify(self) -> str:
        url = f'{self.urls[self.node(0)]}/verification?timeout={TIMEOUT}'
        result = send(url, method='POST')['result']
        return '' if len(result['agreeing']) == SIZE else json.dumps(result)

    def back_up(self) -> None:
        download(f'{self.urls[self.node(0)]}/backup')

    def restart(self) -> None:
        number = self.idle_node()
        self.workers[number].kill()
        self.workers[number] = self.start_node(number)
        self.wait_until_ready(self.urls[number])

    def close(self) -> None:
        for worker in [*self.workers, *([self.client] if self.client else [])]:
            worker.kill()
