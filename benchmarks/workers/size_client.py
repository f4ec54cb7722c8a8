"""Worker: writes to a key-value store by etcd's JSON API, as a client. Argument: URL."""

import asyncio
import sys
from base64 import b64encode

from yarl import URL

from benchmarks.workers import load, operations
from benchmarks.workers.network_http import Connection
from benchmarks.workers.steady import Writer, item_key

BATCH = 100
"""Keys in one transaction. etcd allows 128."""

CALLERS, CONNECTIONS = 16, 256


def pair(key: str, index: int) -> str:
    """Return a key with its value of 100 bytes, as JSON."""
    value = f'{index:010}{load.VALUE[10:]}'
    return f'{{"key":"{_base64(key)}","value":"{_base64(value)}"}}'


def _base64(text: str) -> str:
    return b64encode(text.encode()).decode()


class LoadClient(Writer):
    """The operations of this worker."""

    def __init__(self, url: URL) -> None:
        super().__init__()
        self.url = url
        self.idle: list[Connection] = []
        self.permits = asyncio.Semaphore(CONNECTIONS)

    async def post(self, method: str, body: str) -> None:
        """Send a request on an idle connection, or on a new one."""
        head = (
            f'POST /v3/kv/{method} HTTP/1.1\r\nHost: {self.url.host}:{self.url.port}\r\n'
            f'Content-Length: {len(body)}\r\n\r\n'
        )
        async with self.permits:
            # The server closes connections that are idle for long.
            self.idle = [each for each in self.idle if not each.transport.is_closing()]
            if self.idle:
                connection = self.idle.pop()
            else:
                loop = asyncio.get_running_loop()
                _, connection = await loop.create_connection(
                    Connection, self.url.host, self.url.port
                )
            await connection.send((head + body).encode())
            self.idle.append(connection)

    async def fill(self, first: int, number: int) -> None:
        """Put keys, from several callers."""
        starts = iter(range(first, first + number, BATCH))

        async def call() -> None:
            for start in starts:
                indexes = range(start, min(start + BATCH, first + number))
                puts = (f'{{"requestPut":{pair(item_key(i), i)}}}' for i in indexes)
                await self.put_all(f'{{"success":[{",".join(puts)}]}}')

        await asyncio.gather(*(call() for _ in range(CALLERS)))

    async def put_all(self, transaction: str) -> None:
        """Send a transaction until it succeeds. Doing it twice does no harm."""
        while True:
            try:
                await self.post('txn', transaction)
            except ValueError as error:
                if ' 503 ' not in str(error):
                    raise
                await asyncio.sleep(0.1)  # for example, a new leader is being elected
            else:
                return

    async def write(self, key: str, value: int) -> None:
        await self.post('put', pair(key, value))


async def main(url: str) -> None:
    await operations.serve(LoadClient(URL(url)))


if __name__ == '__main__':
    asyncio.run(main(sys.argv[1]))
