"""The stores that are compared: a real etcd, and `consensual serve`. Each has one member or two."""

import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any, Literal

from consensual.testing.free_ports import free_url
from tests.support.etcd.connection import Answer, Connection
from tests.system.etcd.nodes import TIMEOUT, wait_for
from tests.system.etcd.server import Server

ETCD: str | None = shutil.which('etcd')


@contextmanager
def running_etcd(scheme: str = 'http') -> Iterator[str]:
    """Start etcd with an empty store, yield its URL, and end it. The scheme may be 'grpc'."""
    clients, peers = (f'http://127.0.0.1:{free_url().port}' for _ in range(2))
    with _running(_etcd_command('compared', clients, peers, f'compared={peers}'), clients):
        yield clients.replace('http', scheme, 1)


def _etcd_command(name: str, clients: str, peers: str, members: str) -> list[str]:
    return [
        *(ETCD or 'etcd', '--name', name, '--initial-cluster', members),
        *('--listen-client-urls', clients, '--advertise-client-urls', clients),
        *('--listen-peer-urls', peers, '--initial-advertise-peer-urls', peers),
    ]


@contextmanager
def running_consensual(scheme: str = 'http') -> Iterator[str]:
    """Start `consensual serve` with an empty store, yield its URL, and end it."""
    url = f'http://127.0.0.1:{free_url().port}'
    command = [sys.executable, '-m', 'consensual', 'serve', '--solo', '--url', url]
    with _running(command, url):
        yield url.replace('http', scheme, 1)


@contextmanager
def running_pair(name: Literal['etcd', 'consensual'], scheme: str = 'http') -> Iterator[Server]:
    """Start a cluster of two members; yield the first. In an `Outage`, the second is paused."""
    urls = clients = [f'http://127.0.0.1:{free_url().port}' for _ in range(2)]
    if name == 'etcd':
        urls = [f'http://127.0.0.1:{free_url().port}' for _ in range(2)]
        members = ','.join(f'{number}={url}' for number, url in enumerate(urls))
        commands = [_etcd_command(str(n), clients[n], urls[n], members) for n in range(2)]
    else:
        serve = sys.executable, '-m', 'consensual', 'serve'
        commands = [[*serve, '--url', url, '--peers', *urls] for url in urls]
    url = clients[0]

    @contextmanager
    def without_majority() -> Iterator[None]:
        second.send_signal(signal.SIGSTOP)
        try:
            wait_for('an outage', lambda: 'errors' in _ask(url, 'maintenance/status', {})[1])
            yield
        finally:
            second.send_signal(signal.SIGCONT)
            wait_for('a majority', lambda: _is_ready(url))

    with (
        _started(commands[1]) as second,
        _running(commands[0], url),
        closing(Server(url.replace('http', scheme, 1), TIMEOUT, without_majority)) as server,
    ):
        yield server


@contextmanager
def _running(command: Sequence[str], url: str) -> Iterator[None]:
    """Run a store, and wait until it answers at that URL."""
    with _started(command) as process:
        wait_for(url, lambda: process.poll() is not None or _is_ready(url))
        if process.returncode is not None:
            raise ConnectionError(f'{command} has ended with exit code {process.returncode}')
        yield


@contextmanager
def _started(command: Sequence[str]) -> Iterator['subprocess.Popen[bytes]']:
    """Run a store with a data directory of its own.

    The directory is in memory where the system has one, as both stores flush each change to disk.
    """
    with (
        tempfile.TemporaryDirectory(dir=_memory()) as folder,
        subprocess.Popen(
            [*command, '--data-dir', folder], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
        ) as process,
    ):
        try:
            yield process
        finally:
            process.kill()


def _memory() -> Path | None:
    """Return a folder in memory, unless it is as small as in most containers."""
    folder = Path('/dev/shm')  # noqa: S108 - a folder with a random name is created in it
    is_large = folder.is_dir() and shutil.disk_usage(folder).free > 2**30
    return folder if is_large else None


def _is_ready(url: str) -> bool:
    """Return whether the store listens, and answers a read."""
    return _ask(url, 'kv/range', {'key': 'YQ=='})[0] == 200


def _ask(url: str, path: str, body: Any) -> Answer:
    with suppress(OSError), closing(Connection(url, TIMEOUT)) as connection:
        connection.send([(path, body)])
        return connection.receive()
    return 0, 'no answer'
