"""The programs for the tests of "Change addresses": `python -m tests.system.manual.moving …`.

    write URL…      puts keys until SIGTERM, and prints each acknowledged one
    check URL       fails unless the cluster has all keys on the standard input
    node BIND DIRECTORY URL PEER…      runs a `Cluster` over Unix sockets, with a port

The first two use `client.token` if it exists, and `ca.pem` for `https`.
"""

import asyncio
import runpy
import signal
import ssl
import sys
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from uuid import uuid4

from consensual import Client, Cluster, ClusterError, OutcomeUnknown, command, query
from tests.support.pages import ROOT


@dataclass
class Store:
    """Has the calls that `write` and `check` make of `consensual serve`."""

    values: dict[str, int] = field(default_factory=dict)

    @command
    def put(self, key: str, value: int) -> None:
        self.values[key] = value

    @query
    def get(self, key: str) -> int | None:
        return self.values.get(key)


def connect(*urls: str) -> Client:
    context = ssl.create_default_context(cafile='ca.pem') if 'https' in urls[0] else None
    token_file = Path('client.token')
    token = token_file.read_text().strip() if token_file.exists() else None
    return Client(urls, token=token, ssl=context, timeout=60)


def await_sigterm() -> asyncio.Event:
    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    return stop


async def write(*urls: str) -> None:
    stop = await_sigterm()
    async with connect(*urls) as client:
        while not stop.is_set():
            key = uuid4().hex
            with suppress(ClusterError, OutcomeUnknown):
                await client.execute('put', {'key': key, 'value': 1})
                print(key, flush=True)  # noqa: T201 - its task
            await asyncio.sleep(0.01)  # leaves the CPU to the commands of the page


async def check(url: str) -> None:
    keys = sys.stdin.read().split()
    async with connect(url) as client:
        lost = [key for key in keys if await client.query('get', {'key': key}) is None]
    assert keys
    assert lost == []


async def node(bind: str, directory: str, url: str, *peers: str) -> None:
    stop = await_sigterm()
    transport = runpy.run_path(str(ROOT / 'examples' / 'unix_sockets' / 'unix_transport.py'))
    cluster = Cluster(
        url,
        peers=peers,
        state=Store(),
        data=directory,
        sender=transport['UnixSender'](),
        receiver=transport['UnixReceiver'],
        bind=bind,
    )
    await cluster.start()
    await stop.wait()
    await cluster.stop()


if __name__ == '__main__':
    asyncio.run({'write': write, 'check': check, 'node': node}[sys.argv[1]](*sys.argv[2:]))
