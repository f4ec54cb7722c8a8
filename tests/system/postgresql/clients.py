"""`Client`: inserts numbered rows steadily, and records those that are acknowledged."""

import asyncio
import os
import socket
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress

import psycopg

from tests.system.postgresql.hosts import Host
from tests.system.postgresql.judge import Accepted

CREATE = 'CREATE TABLE IF NOT EXISTS inserts (number bigint NOT NULL)'
INSERT = """
INSERT INTO inserts VALUES (%s)
RETURNING ('x' || left(pg_walfile_name(pg_current_wal_insert_lsn()), 8))::bit(32)::int
"""
"""Returns the timeline. The table has no unique index, so duplicates are stored and found."""

CONNECT_TIMEOUT = 2
"""Seconds for each host; the shortest that libpq accepts."""
RETRY_PAUSE = 0.2


class Client:
    """Inserts one row at a time at the present primary.

    It finds the primary as libpq does: it tries the hosts until one accepts writes.

    hosts: the hosts that it knows. With only one, it stays with it, like a program that does not
        notice a failover.
    password: of the user `postgres`.
    numbers: the numbers to insert, each once.
    accepted: the list of acknowledged inserts, to which this client adds its own.
    is_stopped: set it to end the client.
    pause: seconds between two inserts.
    timeout: seconds after which it gives up an insert, and connects anew. None: it waits until the
        connection ends.
    """

    def __init__(
        self,
        hosts: Sequence[Host],
        password: str,
        numbers: Iterator[int],
        accepted: list[Accepted],
        *,
        pause: float,
        timeout: float | None,
    ) -> None:
        self.accepted = accepted
        self.is_stopped = False
        self._hosts = hosts
        self._password = password
        self._numbers = numbers
        self._pause = pause
        self._timeout = timeout

    async def run(self) -> None:
        """Insert rows until `is_stopped` is set and the present insert ends.

        Do not cancel it: psycopg would then ask the server to cancel the insert. PostgreSQL
        acknowledges an insert that is cancelled while it waits for the synchronous standby.
        """
        while not self.is_stopped:
            with suppress(psycopg.OperationalError, psycopg.InterfaceError):
                await self._insert_until_an_error()
            await asyncio.sleep(RETRY_PAUSE)

    async def _insert_until_an_error(self) -> None:
        connection = await connect(self._hosts, self._password)
        server = next(host.name for host in self._hosts if host.port == connection.info.port)
        try:
            while not self.is_stopped:
                await self._insert(connection, server)
                await asyncio.sleep(self._pause)
        finally:
            connection.pgconn.finish()

    async def _insert(self, connection: psycopg.AsyncConnection, server: str) -> None:
        number = next(self._numbers)
        sent = time.monotonic()
        with disconnected_after(connection, self._timeout):
            # It returns when the transaction is committed, and raises an error otherwise.
            cursor = await connection.execute(INSERT, [number])
        received = time.monotonic()
        row = await cursor.fetchone()
        assert row is not None
        self.accepted.append(Accepted(number, server, row[0], sent, received))


async def connect(hosts: Iterable[Host], password: str) -> psycopg.AsyncConnection:
    """Connect to the host that accepts writes. Raises `psycopg.OperationalError`."""
    ports = [host.port for host in hosts]
    return await psycopg.AsyncConnection.connect(
        host=','.join('127.0.0.1' for _ in ports),
        port=','.join(map(str, ports)),
        user='postgres',
        password=password,
        dbname='postgres',
        target_session_attrs='read-write',
        connect_timeout=CONNECT_TIMEOUT,
        autocommit=True,
    )


@contextmanager
def disconnected_after(
    connection: psycopg.AsyncConnection, timeout: float | None
) -> Iterator[None]:
    """End the connection if the block takes longer than the timeout in seconds.

    `asyncio.timeout` would cancel the task, see `Client.run`.
    """
    if timeout is None:
        yield
        return

    def disconnect() -> None:
        with socket.socket(fileno=os.dup(connection.fileno())) as copy:
            copy.shutdown(socket.SHUT_RDWR)

    timer = asyncio.get_running_loop().call_later(timeout, disconnect)
    try:
        yield
    finally:
        timer.cancel()
