"""`Patroni`: Patroni's own client of etcd, in a process of its own."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from multiprocessing import get_context
from multiprocessing.connection import Connection
from multiprocessing.context import SpawnProcess
from typing import Any

from yarl import URL

TIMEOUT = 60
"""Seconds after which a call fails. Each must end earlier, whatever happens to the store."""


class Patroni:
    """The part of Patroni that keeps the state of a PostgreSQL cluster in etcd.

    Each method of `patroni.dcs.AbstractDCS` is a method here, with the same arguments and result.
    An attribute is a method without arguments. The client has a process of its own, since it
    replaces a function of urllib3 for the whole process, and its threads never end.

    name: the name of the PostgreSQL server.
    """

    def __init__(self, name: str) -> None:
        self.name = name
        self._process: SpawnProcess | None = None
        self._connection: Connection[Any, Any] | None = None

    def __repr__(self) -> str:
        return f'Patroni({self.name})'

    async def connect(self, hosts: Sequence[URL], scope: str, **settings: object) -> None:
        """Connect to a store, also if there is a connection already.

        scope: the name of the PostgreSQL cluster.
        settings: further settings of Patroni, as in the section `etcd3` of its file.
        """
        if self._process is None:
            context = get_context('spawn')
            self._connection, other_end = context.Pipe()
            self._process = context.Process(target=_serve, args=[other_end], daemon=True)
            self._process.start()
            other_end.close()
        defaults = {'scope': scope, 'name': self.name, 'loop_wait': 1, 'retry_timeout': 10}
        addresses = [f'{host.host}:{host.port}' for host in hosts]
        await self._call('connect', {'etcd3': {**defaults, 'hosts': addresses, **settings}})

    def kill(self) -> None:
        """Kill the process. `connect` starts a new one."""
        if self._process is not None:
            self._process.kill()
            self._process.join()
            self._process = None

    def __getattr__(self, name: str) -> Callable[..., Awaitable[Any]]:
        if name.startswith('_'):
            raise AttributeError(name)
        return lambda *arguments, **options: self._call(name, *arguments, **options)

    async def _call(self, name: str, *arguments: object, **options: object) -> Any:
        connection = self._connection
        assert connection is not None

        def call() -> Any:
            connection.send((name, arguments, options))
            return connection.recv()

        try:
            async with asyncio.timeout(TIMEOUT):
                result = await asyncio.to_thread(call)
        except BaseException:  # its reply would be taken for that of the next call
            self.kill()
            raise
        if isinstance(result, Exception):
            raise result
        return result


def _serve(connection: 'Connection[Any, Any]') -> None:
    """Answer calls, in the process of a client."""
    from patroni.dcs import get_dcs  # type: ignore[import-untyped] # noqa: PLC0415 - takes long

    client = None
    while True:
        name, arguments, options = connection.recv()
        try:
            if name == 'connect':
                client, result = get_dcs(*arguments), None
            else:
                attribute = getattr(client, name)
                result = attribute(*arguments, **options) if callable(attribute) else attribute
        except Exception as error:  # noqa: BLE001 - the caller raises it
            result = error
        connection.send(result)


@contextmanager
def running_patroni(*names: str) -> Iterator[list[Patroni]]:
    """Yield a client for each of these servers; kill their processes at the end."""
    clients = [Patroni(name) for name in names]
    try:
        yield clients
    finally:
        for client in clients:
            client.kill()
