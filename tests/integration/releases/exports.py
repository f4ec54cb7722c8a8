"""A queue of exports. With `URL…`, this module is its worker.

The handler of a long job runs until it is cancelled.
"""

import asyncio
import logging
import sys
from dataclasses import dataclass

from consensual import Client, collections
from consensual.collections import Queue, Retry, current_delivery


@dataclass
class Exports(Queue[str]):
    pass


def report(event: str) -> None:
    print(f'job {current_delivery().id} {event}', flush=True)  # noqa: T201 - read by the test


async def work(*urls: str) -> None:
    async def handle(item: str) -> None:
        if item == 'short':
            return
        if item == 'later':
            report('is postponed')
            raise collections.PostponeJob(3600, 'not yet')
        report('has started')
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            report('has stopped')
            raise

    async with Client(urls, timeout=120) as client:
        await client.object(Exports).work(handle, 2, ttl=600, retry=Retry(delay=0))


if __name__ == '__main__':
    logging.basicConfig(format='%(levelname)s %(message)s')
    asyncio.run(work(*sys.argv[1:]))
