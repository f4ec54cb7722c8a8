"""A program like the tutorial's, for tests of recoveries: `python stock.py DIRECTORY URL PEER…`.

Environment variables:

    INSTEAD   a file whose `recover` runs instead of `async with cluster`
    BUG       `differs`: `add` is not deterministic
"""

import asyncio
import os
import runpy
import sys
from dataclasses import dataclass

from consensual import Cluster, command

BUG = os.environ.get('BUG')
INSTEAD = os.environ.get('INSTEAD')


@dataclass
class Stock:
    apples: int = 0
    is_bruised: bool = False

    @command
    def add(self, count: int) -> int:
        if count < 0:
            os._exit(1)
        self.is_bruised = BUG == 'differs'
        self.apples += count
        return self.apples


async def main(directory: str, url: str, *peers: str) -> None:
    cluster = Cluster(url, peers=peers, state=Stock(), data=directory)
    if INSTEAD:
        await runpy.run_path(INSTEAD)['recover'](cluster)
        return
    async with cluster:
        await asyncio.Event().wait()


if __name__ == '__main__':
    asyncio.run(main(*sys.argv[1:]))
