"""Worker: clients that make many cheap calls at one moment. Arguments: CLIENTS URL …."""

import asyncio
import sys
from collections import Counter
from contextlib import AsyncExitStack

from benchmarks.workers import operations
from benchmarks.workers.overload_node import Work
from consensual import Client, ConsensualError


async def call(work: Work) -> str:
    try:
        await work.count()
    except ConsensualError as error:
        return type(error).__name__
    return 'done'


class Crowd:
    def __init__(self, clients: list[Client]) -> None:
        self.proxies = [client.object(Work) for client in clients]

    async def burst(self, calls: int) -> Counter[str]:
        """Make so many calls with each client, and count their outcomes."""
        return Counter(
            await asyncio.gather(*(call(work) for work in self.proxies for _ in range(calls)))
        )


async def main(count: str, *urls: str) -> None:
    async with AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(Client(urls)) for _ in range(int(count))]
        await operations.serve(Crowd(clients))


if __name__ == '__main__':
    operations.run(main(*sys.argv[1:]))
