"""Worker: a node with a queue and a file, until its input ends. Arguments: URL PEERS."""

import sys
from math import inf

from benchmarks.workers import operations
from consensual import Cluster
from consensual.collections import Queue


async def main(url: str, *peers: str) -> None:
    # A new cluster would compare its nodes a few times; later that happens once a day.
    async with Cluster(url, peers=peers, state=Queue[str](), data='data', verify_every=inf):
        await operations.serve(None)


if __name__ == '__main__':
    operations.run(main(*sys.argv[1:]))
