"""Worker: load by a `Client`. Arguments: URL …."""

import sys

from benchmarks.workers import load, operations
from consensual.http import Client


class LoadClient:
    def __init__(self, client: Client) -> None:
        self.client = client

    async def write(self, callers: int, seconds: float) -> dict:
        execute = self.client.execute
        return await load.run_for(callers, seconds, lambda at: execute('put', load.pair(at)))

    async def read(self, callers: int, seconds: float) -> dict:
        query = self.client.query
        return await load.run_for(callers, seconds, lambda at: query('get', {'key': load.key(at)}))

    async def transact(self, callers: int, seconds: float) -> dict:
        return await self._increment(callers, seconds, keys=callers)

    async def transact_hot(self, callers: int, seconds: float) -> dict:
        return await self._increment(callers, seconds, keys=1)

    async def _increment(self, callers: int, seconds: float, keys: int) -> dict:
        counters = self.client.keyspace('counter', int)

        async def increment(key: str) -> None:
            await counters.set(key, await counters.get(key, 0) + 1)

        transact = self.client.transact
        return await load.run_for(callers, seconds, lambda at: transact(increment, str(at % keys)))

    async def bulk(self, callers: int, seconds: float) -> dict:
        assert callers == 1
        execute = self.client.execute_many
        return await load.run_in_bulk(
            seconds, lambda numbers: execute(('put', load.pair(at)) for at in numbers)
        )


async def main(urls: list[str]) -> None:
    async with Client(urls, timeout=load.TIMEOUT) as client:
        await operations.serve(LoadClient(client))


if __name__ == '__main__':
    operations.run(main(sys.argv[1:]))
