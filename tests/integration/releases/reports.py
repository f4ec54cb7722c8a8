"""An application that gets a `Cron`: `python reports.py FOLDER URL PEER…`.

With the environment variable `WITHOUT_CRON`, it is the application before that change.
"""

import asyncio
import logging
import os
import sys
from dataclasses import dataclass, field
from datetime import datetime

from consensual import Cluster, collections
from consensual.collections import Counter

HAS_CRON = 'WITHOUT_CRON' not in os.environ


@dataclass
class Before:
    sales: Counter = field(default_factory=Counter)


if HAS_CRON:

    @dataclass
    class Shop(Before):
        cron: collections.Cron = field(default_factory=collections.Cron)

else:

    @dataclass
    class Shop(Before):
        pass


async def report(due: datetime) -> None:
    print('report', due.isoformat(), flush=True)  # noqa: T201 - read by the test


async def main(folder: str, url: str, *peers: str) -> None:
    async with Cluster(url, peers=peers, state=Shop(), data=folder, timeout=120) as cluster:
        print('serving', flush=True)  # noqa: T201
        if HAS_CRON:
            await cluster.state.cron.run(collections.Schedule('report', '0 0 29 2 *', report))
        await asyncio.Event().wait()


if __name__ == '__main__':
    logging.basicConfig(format='%(asctime)s %(levelname)s %(message)s')
    asyncio.run(main(*sys.argv[1:]))
