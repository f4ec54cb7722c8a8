"""One process of the run: a node with a schedule. It prints each event as `event TIME WHAT DUE`."""

import asyncio
import logging
import sys
import time
from datetime import datetime

from consensual import Cluster
from consensual.collections import Cron, Schedule

JOB_SECONDS = 5


def report(what: str, due: float = 0.0) -> None:
    print('event', time.time(), what, due, flush=True)  # noqa: T201 - read by the parent


class Ownership(logging.Handler):
    """All processes have the same host name, so only their logs tell which one is the owner."""

    def emit(self, record: logging.LogRecord) -> None:
        if 'is next due at' in record.getMessage():
            report('owns')


async def job(due: datetime) -> None:
    report('starts', due.timestamp())
    await asyncio.sleep(JOB_SECONDS)
    report('ends', due.timestamp())


async def main(folder: str, url: str, *peers: str) -> None:
    async with Cluster(url, peers=peers, state=Cron(), data=folder) as cluster:
        print('serving', flush=True)  # noqa: T201
        await cluster.state.run(Schedule('minute', '* * * * *', job))


if __name__ == '__main__':
    logging.basicConfig(level=logging.INFO, format='%(asctime)s %(levelname)s %(message)s')
    logging.getLogger('consensual').addHandler(Ownership())
    asyncio.run(main(*sys.argv[1:]))
