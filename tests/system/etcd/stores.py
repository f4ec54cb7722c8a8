"""The stores that are compared: a real etcd, and `consensual serve`. Each has one member."""

import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from pathlib import Path

from consensual.testing.free_ports import free_url
from tests.system.etcd.connection import Connection
from tests.system.etcd.nodes import TIMEOUT, wait_for

ETCD: str | None = shutil.which('etcd')


@contextmanager
def running_etcd(scheme: str = 'http') -> Iterator[str]:
    """Start etcd with an empty store, yield its URL, and end it. The scheme may be 'grpc'."""
    clients, peers = (f'http://127.0.0.1:{free_url().port}' for _ in range(2))
    command = [
        *(ETCD or 'etcd', '--name', 'compared'),
        *('--listen-client-urls', clients, '--advertise-client-urls', clients),
        *('--listen-peer-urls', peers, '--initial-advertise-peer-urls', peers),
        *('--initial-cluster', f'compared={peers}'),
    ]
    with _running(command, clients):
        yield clients.replace('http', scheme, 1)


@contextmanager
def running_consensual(scheme: str = 'http') -> Iterator[str]:
    """Start `consensual serve` with an empty store, yield its URL, and end it."""
    url = f'http://127.0.0.1:{free_url().port}'
    command = [sys.executable, '-m', 'consensual', 'serve', '--solo', '--url', url]
    address = f'127.0.0.1:{free_url().port}'
    # The node creates its cluster after both ports are open, so it is ready at both.
    with _running([*command, '--grpc', address] if scheme == 'grpc' else command, url):
        yield f'grpc://{address}' if scheme == 'grpc' else url


@contextmanager
def _running(command: Sequence[str], url: str) -> Iterator[None]:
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
            wait_for(url, lambda: process.poll() is not None or _is_ready(url))
            if process.returncode is not None:
                raise ConnectionError(f'{command} has ended with exit code {process.returncode}')
            yield
        finally:
            process.kill()


def _memory() -> Path | None:
    """Return a folder in memory, unless it is as small as in most containers."""
    folder = Path('/dev/shm')  # noqa: S108 - a folder with a random name is created in it
    is_large = folder.is_dir() and shutil.disk_usage(folder).free > 2**30
    return folder if is_large else None


def _is_ready(url: str) -> bool:
    """Return whether the store listens, and answers a read."""
    with suppress(OSError), closing(Connection(url, TIMEOUT)) as connection:
        connection.send([('kv/range', {'key': 'YQ=='})])
        return connection.receive()[0] == 200
    return False
