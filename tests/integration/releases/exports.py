"""A queue of exports. With `FOLDER URL…`, this module is its worker, for any release since 0.9.

The handler of a long job runs until it is cancelled, or until a file tells it to fail.
"""

import asyncio
import logging
import sys
from dataclasses import dataclass
from pathlib import Path

from consensual import Client, collections
from consensual.collections import Queue, Retry, current_delivery


@dataclass
class Exports(Queue[str]):
    pass


def report(event: str) -> None:
    print(f'job {current_delivery().id} {event}', flush=True)  # noqa: T201 - read by the test


async def work(folder: str, *urls: str) -> None:
    async def handle(item: str) -> None:
        if item == 'short':
            return
        if item == 'later':
            report('is postponed')
            raise collections.PostponeJob(3600, 'not yet')
        report('has started')
        try:
            while not Path(folder, f'fail {current_delivery().id}').exists():  # noqa: ASYNC110, ASYNC240
                await asyncio.sleep(0.1)
        except asyncio.CancelledError:
            report('has stopped')
            raise
        raise OSError('asked to fail')

    async with Client(urls, timeout=120) as client:
        await client.object(Exports).work(handle, 2, ttl=600, retry=Retry(delay=0))


if __name__ == '__main__':
    logging.basicConfig(format='%(levelname)s %(message)s')
    asyncio.run(work(*sys.argv[1:]))
