"""The programs on the hosts without nodes: `clients.py KIND NAME ADDRESSES…`; see `main`."""

import asyncio
import base64
import sys
from itertools import cycle

import aiohttp

from consensual.http import Client
from tests.system.network.steady_load.ledger import Ledger
from tests.system.network.steady_load.member import TTL
from tests.system.network.steady_load.writing import (
    OBJECT_PORT,
    STORE_PORT,
    TOKEN,
    Writer,
    keep_threads_busy,
    report,
)

WRITERS, ETCD_WRITERS = 6, 12
PAUSE = 0.25
"""Seconds between two writes of a writer."""

LARGE_SIZE, LARGE_PAUSE = 200_000, 5.0
"""Characters of a large write, and the seconds between two of them."""

ETCD_TIMEOUT = 3.0
VANISHING_CLIENTS, WATCHES = 5, 10


def client_of(addresses: tuple[str, ...]) -> Client:
    """Return a client. Its first seed has a name that only the silent name server may know."""
    hosts = 'retired.test', *addresses
    return Client([f'http://{host}:{OBJECT_PORT}' for host in hosts], token=TOKEN)


async def write_to_object(client: Client, writer: Writer, pause: float, size: int = 0) -> None:
    ledger, padding = client.object(Ledger), 'x' * size
    while True:
        await writer.write(lambda name, number: ledger.write(name, number, padding))
        await asyncio.sleep(pause)


class EtcdClient:
    """Sends requests to one member after another, as long as they fail."""

    def __init__(self, addresses: tuple[str, ...], session: aiohttp.ClientSession) -> None:
        self._urls = cycle(f'http://{address}:{STORE_PORT}/v3' for address in addresses)
        self._url = next(self._urls)
        self._session = session

    async def put(self, key: str, value: int) -> None:
        encoded = [base64.b64encode(str(each).encode()).decode() for each in (key, value)]
        body = dict(zip(('key', 'value'), encoded, strict=True))
        try:
            async with self._session.post(f'{self._url}/kv/put', json=body) as response:
                response.raise_for_status()
        except (aiohttp.ClientError, TimeoutError):
            self._url = next(self._urls)
            raise

    async def watch(self) -> None:
        """Watch all keys. The news are read and ignored."""
        request = {'create_request': {'key': 'AA==', 'range_end': 'AA=='}}
        unlimited = aiohttp.ClientTimeout(total=None)
        async with self._session.post(
            f'{self._url}/watch', json=request, timeout=unlimited
        ) as response:
            async for _ in response.content.iter_any():
                pass


def etcd_session() -> aiohttp.ClientSession:
    return aiohttp.ClientSession(
        headers={'Authorization': TOKEN}, timeout=aiohttp.ClientTimeout(total=ETCD_TIMEOUT)
    )


async def write_to_store(client: EtcdClient, writer: Writer) -> None:
    while True:
        await writer.write(client.put)
        await asyncio.sleep(PAUSE)


async def run_steadily(name: str, addresses: tuple[str, ...]) -> None:
    """Write to the object and to the store."""
    async with client_of(addresses) as client, etcd_session() as session:
        large = Writer('Client', f'{name}-large')
        await asyncio.gather(
            keep_threads_busy(),
            write_to_object(client, large, LARGE_PAUSE, LARGE_SIZE),
            *(
                write_to_object(client, Writer('Client', f'{name}-{n}'), PAUSE)
                for n in range(WRITERS)
            ),
            *(
                write_to_store(EtcdClient(addresses[n % 3 :] + addresses, session), writer)
                for n in range(ETCD_WRITERS)
                for writer in [Writer('etcd', f'{name}-{n}')]
            ),
        )


async def run_until_lost(name: str, addresses: tuple[str, ...]) -> None:
    """Write, watch, and compete for a lock, with many connections."""

    async def write(number: int) -> None:
        async with client_of(addresses) as client:
            await write_to_object(client, Writer('Client', f'{name}-{number}'), 2 * PAUSE)

    async def compete() -> None:
        async with client_of(addresses) as client:
            while True:
                async with client.lock('shared', ttl=TTL):
                    await asyncio.sleep(PAUSE)

    async with etcd_session() as session:
        watches = [EtcdClient(addresses[n % 3 :], session).watch() for n in range(WATCHES)]
        await asyncio.gather(*map(write, range(VANISHING_CLIENTS)), compete(), *watches)


async def watch_store(name: str, addresses: tuple[str, ...]) -> None:
    """Report each number that the steady clients write to the store."""
    seeds = [f'http://{address}:{STORE_PORT}' for address in addresses]
    async with Client(seeds, token=TOKEN) as client:
        async for change in client.watch(name, since=0):
            report('seen', change.key, change.value)


async def main(kind: str, name: str, *addresses: str) -> None:
    programs = {'steady': run_steadily, 'vanishing': run_until_lost, 'watching': watch_store}
    await programs[kind](name, addresses)


if __name__ == '__main__':
    asyncio.run(main(*sys.argv[1:]))
