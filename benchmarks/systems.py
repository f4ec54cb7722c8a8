"""The systems that `network` compares: starts clusters, sends them load, and kills leaders."""

import atexit
import functools
import importlib.util
import json
import os
import shutil
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

from benchmarks.workers import HERE, Worker
from consensual.testing.free_ports import free_url

JSON_API = "256 writers by etcd's JSON API, /s"
"""The row of the table for load by `json_api`."""

GRPC_LOADS = (
    ('1 writer by gRPC, p50 ms', 'write', 1, 'p50_ms'),
    ('256 writers by gRPC, /s', 'write', 256, 'per_second'),
    ('256 readers by gRPC, /s', 'read', 256, 'per_second'),
)
"""Load by etcd's client in Go: the row, the operation, the number of callers, and the figure."""


class LoadTest(NamedTuple):
    """The options of a cluster, and the measurements that are made on it.

    measurements: for each its row and column in the table, the operation, the number of callers,
        and the figure that is used.
    """

    options: dict[str, Any]
    measurements: Sequence[tuple[str, str, str, int, str]]


def free_port() -> int:
    port = free_url().port
    if port is None:
        raise SystemExit('no port is free')
    return port


def wait_for(name: str, condition: Any, seconds: float = 30) -> Any:
    """Call the condition until its result is true, and return that.

    Raises `SystemExit` after a timeout.
    """
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        if result := condition():
            return result
        time.sleep(0.05)
    raise SystemExit(f'timed out after {seconds} s while waiting for {name}')


class Members:
    """A cluster in which each node is a worker process, which also generates the load.

    install_command: the command that installs what a system still needs; '' if it is installed.
    """

    def __init__(self) -> None:
        self.workers: list[Worker] = []
        self.survivors: list[Worker] = []

    def leader(self) -> Worker:
        """Return the leader, once exactly one node says that it is the leader."""

        def find() -> Worker | None:
            leaders = [worker for worker in self.workers if worker.call('is_leader')]
            return leaders[0] if len(leaders) == 1 else None

        leader: Worker = wait_for('a leader', find)
        return leader

    def call(self, operation: str, **parameters: Any) -> Any:
        """Run an operation on the leader, and return its result."""
        return self.leader().call(operation, **parameters)

    def kill_leader(self) -> float:
        """Kill the leader, and let the other nodes try to write. Return the time of the kill."""
        leader = self.leader()
        self.survivors = [worker for worker in self.workers if worker is not leader]
        leader.process.kill()  # does not wait for the end of the process, unlike `leader.kill`
        killed_at = time.monotonic()
        for worker in self.survivors:
            worker.send('probe')
        leader.kill()
        self.workers.remove(leader)
        return killed_at

    def acknowledged_at(self) -> float:
        """Return the time at which the other nodes got their first write acknowledged."""
        return min(worker.receive() for worker in self.survivors)

    def close(self) -> None:
        for worker in self.workers:
            worker.kill()


class Consensual(Members):
    """This library with files and HTTP. Load comes from the leader's process or from a client."""

    can_fail_over = True
    loads = (
        LoadTest(
            {},
            [
                ('1 writer, p50 ms', 'consensual, in its leader', 'write', 1, 'p50_ms'),
                ('64 writers, /s', 'consensual, in its leader', 'write', 64, 'per_second'),
                ('256 writers, /s', 'consensual, in its leader', 'write', 256, 'per_second'),
                ('1,000 writers, /s', 'consensual, in its leader', 'write', 1000, 'per_second'),
                ('256 readers, /s', 'consensual, in its leader', 'read', 256, 'per_second'),
                ('1 writer, p50 ms', 'consensual, from outside', 'client write', 1, 'p50_ms'),
                ('64 writers, /s', 'consensual, from outside', 'client write', 64, 'per_second'),
                ('256 writers, /s', 'consensual, from outside', 'client write', 256, 'per_second'),
                ('256 readers, /s', 'consensual, from outside', 'client read', 256, 'per_second'),
                (
                    '256 writers by REST, /s',
                    'consensual, from outside',
                    'client rest',
                    256,
                    'per_second',
                ),
                (JSON_API, 'consensual, from outside', 'client json_api', 256, 'per_second'),
            ],
        ),
    )

    def __init__(self, directory: Path, size: int) -> None:
        super().__init__()
        self.directory = directory
        self.urls = [str(free_url()) for _ in range(size)]
        self.client: Worker | None = None

    @staticmethod
    def install_command() -> str:
        return ''

    def start(self) -> None:
        self.start_nodes()
        self.client = Worker('worker_network_client.py', *self.urls)

    def start_nodes(self) -> None:
        """Start the nodes, and create their cluster."""
        for number, url in enumerate(self.urls):
            path = self.directory / f'{number}.db'
            self.workers.append(Worker('worker_network_node.py', url, path))
        for worker in self.workers:
            worker.call('is_leader')  # returns when the node has started
        errors = self.workers[0].call('create_cluster', urls=self.urls[1:])
        if errors != [None, None]:
            raise SystemExit(f'the cluster could not be created: {errors}')

    def call(self, operation: str, **parameters: Any) -> Any:
        if operation.startswith('client ') and self.client is not None:
            return self.client.call(operation.removeprefix('client '), **parameters)
        return super().call(operation, **parameters)

    def close(self) -> None:
        if self.client is not None:
            self.client.kill()
        super().close()


class PySyncObj(Members):
    """PySyncObj with a journal, which it does not sync. Load comes from the leader's process.

    style: 'batches', its default, or 'single', which is faster if there is only one writer.
    """

    can_fail_over = True
    loads = (
        LoadTest(
            {'style': 'single'},
            [('1 writer, p50 ms', 'PySyncObj', 'write', 1, 'p50_ms')],
        ),
        LoadTest(
            {},
            [
                ('64 writers, /s', 'PySyncObj', 'write', 64, 'per_second'),
                ('256 writers, /s', 'PySyncObj', 'write', 256, 'per_second'),
                ('1,000 writers, /s', 'PySyncObj', 'write', 1000, 'per_second'),
            ],
        ),
    )

    def __init__(self, directory: Path, size: int, style: str = 'batches') -> None:
        super().__init__()
        self.directory = directory
        self.style = style
        self.addresses = [f'127.0.0.1:{free_port()}' for _ in range(size)]

    @staticmethod
    def install_command() -> str:
        is_installed = importlib.util.find_spec('pysyncobj')
        return '' if is_installed else 'pip install pysyncobj==0.3.17'

    def start(self) -> None:
        for number, address in enumerate(self.addresses):
            others = [other for other in self.addresses if other != address]
            journal = self.directory / f'{number}.journal'
            self.workers.append(
                Worker('worker_pysyncobj.py', journal, self.style, address, *others)
            )
        self.leader()


INSTALL_ETCD_CLIENT = 'apt-get install golang-go golang-etcd-server-dev'


@functools.cache
def etcd_load_program() -> Path | None:
    """Build the program that sends load by etcd's Go client; return None if that fails.

    Debian's packages contain the source of that client, so nothing is downloaded.
    """
    folder = Path(tempfile.mkdtemp())
    atexit.register(shutil.rmtree, folder)
    program = folder / 'worker_etcd'
    try:
        subprocess.run(
            ['go', 'build', '-o', program, HERE / 'worker_etcd.go'],
            env={**os.environ, 'GO111MODULE': 'off', 'GOPATH': '/usr/share/gocode'},
            check=True,
        )
    except (OSError, subprocess.CalledProcessError):
        return None
    return program


def _grpc_loads(column: str) -> tuple[LoadTest]:
    return (LoadTest({}, [(row, column, *rest) for row, *rest in GRPC_LOADS]),)


class ConsensualByGrpc(Consensual):
    """This library with etcd's gRPC API. Load comes from the same client as for etcd."""

    can_fail_over = False
    loads = _grpc_loads('consensual, from outside')

    @staticmethod
    def install_command() -> str:
        if not importlib.util.find_spec('grpc'):
            return 'pip install grpcio protobuf'
        return '' if etcd_load_program() else INSTALL_ETCD_CLIENT

    def start(self) -> None:
        self.start_nodes()
        port = free_port()
        self.leader().call('serve_grpc', port=port)
        self.client = Worker(etcd_load_program() or '', f'http://127.0.0.1:{port}')

    def call(self, operation: str, **parameters: Any) -> Any:
        return super().call(f'client {operation}', **parameters)


def _etcd_loads(column: str) -> tuple[LoadTest]:
    return (
        LoadTest(
            {},
            [
                ('1 writer, p50 ms', column, 'write', 1, 'p50_ms'),
                ('64 writers, /s', column, 'write', 64, 'per_second'),
                ('256 writers, /s', column, 'write', 256, 'per_second'),
                ('256 readers, /s', column, 'read', 256, 'per_second'),
                ('256 writers by REST, /s', column, 'gateway write', 256, 'per_second'),
                (JSON_API, column, 'gateway json_api', 256, 'per_second'),
            ],
        ),
    )


class Etcd:
    """etcd as packaged by Debian, with its defaults. Load comes from a client of the leader.

    clients: worker processes by name. 'gateway' is in Python, and uses the JSON gateway of etcd.
        'own' is etcd's own client in Go. If that cannot be built, it is the same as 'gateway'.
    """

    can_fail_over = True
    loads = _etcd_loads('etcd') + _grpc_loads('etcd')

    def __init__(self, directory: Path, size: int) -> None:
        self.directory = directory
        self.ports = [free_port() for _ in range(size)]
        self.peers = [f'http://127.0.0.1:{free_port()}' for _ in range(size)]
        self.processes: list[subprocess.Popen[bytes]] = []
        self.clients: dict[str, Worker] = {}

    @staticmethod
    def install_command() -> str:
        return '' if shutil.which('etcd') else 'apt-get install etcd-server'

    def start(self) -> None:
        self.start_nodes()
        urls = [f'http://127.0.0.1:{port}' for port in self.ports]
        urls.insert(0, urls.pop(self.leader()))
        gateway = Worker('worker_etcd_gateway.py', *urls)
        program = etcd_load_program()
        self.clients = {'gateway': gateway, 'own': Worker(program, urls[0]) if program else gateway}

    def start_nodes(self) -> None:
        """Start the processes of etcd."""
        self.processes = [self.start_node(number) for number in range(len(self.ports))]

    def start_node(self, number: int) -> 'subprocess.Popen[bytes]':
        """Start one process of etcd. If it has files, it continues with them."""
        peers = ','.join(f'n{each}={url}' for each, url in enumerate(self.peers))
        own = f'http://127.0.0.1:{self.ports[number]}'
        flags = {
            'name': f'n{number}',
            'data-dir': self.directory / f'n{number}',
            'listen-peer-urls': self.peers[number],
            'initial-advertise-peer-urls': self.peers[number],
            'listen-client-urls': own,
            'advertise-client-urls': own,
            'initial-cluster': peers,
            'log-level': 'error',
            'logger': 'zap',
        }
        return subprocess.Popen(
            ['etcd', *(f'--{flag}={value}' for flag, value in flags.items())],
            stderr=subprocess.DEVNULL,
            env={key: value for key, value in os.environ.items() if 'proxy' not in key.lower()},
        )

    def leader(self) -> int:
        """Return the number of the leader, once all nodes agree on it."""

        def find() -> tuple[int] | None:  # a tuple, because `wait_for` ignores a result of 0
            statuses = [self.status(port) for port in self.ports]
            leaders = {status.get('leader') for status in statuses}
            if len(leaders) != 1 or leaders == {None}:
                return None
            return ([status['header']['member_id'] for status in statuses].index(*leaders),)

        (number,) = wait_for('a leader of etcd', find)
        return number

    def status(self, port: int) -> dict[str, Any]:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        url = f'http://127.0.0.1:{port}/v3/maintenance/status'
        try:
            with opener.open(url, b'{}', timeout=2) as response:
                status: dict[str, Any] = json.load(response)
                return status
        except OSError:
            return {}

    def call(self, operation: str, **parameters: Any) -> Any:
        """Run an operation of etcd's own client, or of the gateway's: 'gateway write'."""
        if operation.startswith('gateway '):
            return self.clients['gateway'].call(operation.removeprefix('gateway '), **parameters)
        return self.clients['own'].call(operation, **parameters)

    def kill_leader(self) -> float:
        process = self.processes[self.leader()]
        process.kill()
        killed_at = time.monotonic()
        self.clients['gateway'].send('probe')
        process.wait()
        return killed_at

    def acknowledged_at(self) -> float:
        acknowledged_at: float = self.clients['gateway'].receive()
        return acknowledged_at

    def close(self) -> None:
        for client in self.clients.values():
            client.kill()
        for process in self.processes:
            process.kill()
            process.wait()


class EtcdByPython(Etcd):
    """The same without etcd's Go client. The Python client is slower than etcd."""

    loads = _etcd_loads('etcd, by a Python client, which is slower than etcd')


def _write_loads(column: str) -> tuple[LoadTest]:
    return (
        LoadTest(
            {},
            [
                ('1 writer, p50 ms', column, 'write', 1, 'p50_ms'),
                ('64 writers, /s', column, 'write', 64, 'per_second'),
                ('256 writers, /s', column, 'write', 256, 'per_second'),
                ('1,000 writers, /s', column, 'write', 1000, 'per_second'),
            ],
        ),
    )


class Floor:
    """A replicated log without Raft, as a lower bound of the cost: see `worker_floor`."""

    can_fail_over = False
    loads = _write_loads('floor')
    worker = 'worker_floor.py'

    def __init__(self, directory: Path, size: int) -> None:
        self.directory = directory
        self.ports = [free_port() for _ in range(size - 1)]
        self.workers: list[Worker] = []

    @staticmethod
    def install_command() -> str:
        return ''

    def start(self) -> None:
        self.workers.append(Worker(self.worker, 'lead', self.directory / 'leader'))
        for port in self.ports:
            self.workers.append(Worker(self.worker, 'follow', self.directory / str(port)))
            self.workers[-1].call('listen', port=port)
        self.workers[0].call('connect', ports=self.ports)

    def call(self, operation: str, **parameters: Any) -> Any:
        return self.workers[0].call(operation, **parameters)

    def close(self) -> None:
        for worker in self.workers:
            worker.kill()


class FloorOfParts(Floor):
    """A `Floor` with the components that this library uses: see `worker_floor_parts`."""

    loads = _write_loads('floor of the same parts')
    worker = 'worker_floor_parts.py'
