"""Processes that a program with a node or a client forks, such as workers of `multiprocessing`.

A child closes its copies of the sockets, and must not disturb its parent.
"""

import os
import signal
import subprocess
import sys
from contextlib import closing, suppress
from http.client import HTTPConnection
from typing import Self

import pytest
from yarl import URL

from consensual.http import BlockingClient
from consensual.testing.free_ports import free_url
from tests.support.objects.stock import Stock

pytestmark = [
    pytest.mark.more,
    pytest.mark.skipif(not hasattr(os, 'fork'), reason='this system has no fork()'),
]

BLOCKING = """
import os, sys, time, warnings
warnings.simplefilter('ignore')  # later versions of Python warn of fork()
from consensual import BlockingCluster
from tests.support.objects.stock import Stock

url = sys.argv[1]
with BlockingCluster(url, peers=[url], state=Stock(), data=None):
    print('ready', flush=True)
    for _ in sys.stdin:
        if not os.fork():
            print(os.getpid(), flush=True)
            time.sleep(60)
            os._exit(0)
"""

ASYNC = """
import asyncio, multiprocessing, os, signal, sys, time, warnings
warnings.simplefilter('ignore')
from consensual import Cluster
from tests.support.objects.stock import Stock

def work():
    print(os.getpid(), flush=True)
    time.sleep(60)

async def main(url):
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, sys.exit, 'terminated')
    async with Cluster(url, peers=[url], state=Stock(), data=None):
        print('ready', flush=True)
        while await asyncio.to_thread(sys.stdin.readline):
            multiprocessing.get_context('fork').Process(target=work).start()

asyncio.run(main(sys.argv[1]))
"""


class Parent:
    """A process with a node that can fork workers, which sleep."""

    def __init__(self, program: str, url: URL) -> None:
        self.process = subprocess.Popen(
            [sys.executable, '-c', program, str(url)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        self._workers: list[int] = []
        assert self.read() == 'ready'

    def read(self) -> str:
        """Return the next line of the process."""
        assert self.process.stdout is not None
        return self.process.stdout.readline().strip()

    def fork(self) -> int:
        """Let the process fork a worker, and return its id."""
        assert self.process.stdin is not None
        self.process.stdin.write('fork\n')
        self.process.stdin.flush()
        self._workers.append(int(self.read()))
        return self._workers[-1]

    def kill(self) -> None:
        """Kill the node, but not its workers."""
        self.process.kill()
        self.process.wait()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
        for worker in self._workers:
            with suppress(ProcessLookupError):
                os.kill(worker, signal.SIGKILL)
        self.process.communicate()


@pytest.mark.parametrize('program', [BLOCKING, ASYNC])
def test_worker_keeps_neither_the_port_nor_the_connections_of_a_killed_node(program: str) -> None:
    """Other nodes and clients notice its end at once, and it can start again."""
    url = free_url()
    with Parent(program, url) as parent, closing(HTTPConnection(url.authority, timeout=5)) as http:
        http.request('GET', '/health')
        http.getresponse().read()
        connection = http.sock
        parent.fork()
        parent.kill()
        assert connection.recv(1) == b''
        with Parent(program, url), BlockingClient([url]) as client:
            assert client.status().url == url


@pytest.mark.parametrize('program', [BLOCKING, ASYNC])
def test_node_goes_on_when_its_worker_is_terminated(program: str) -> None:
    """The two share the socket that wakes the event loop of asyncio when a signal arrives."""
    url = free_url()
    with Parent(program, url) as parent, BlockingClient([url]) as client:
        for _ in range(3):
            assert client.status().url == url
            os.kill(parent.fork(), signal.SIGTERM)
        assert client.object(Stock).take('apple')
        assert parent.process.poll() is None
