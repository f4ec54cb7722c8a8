"""`python -m tests.integration.processes.broken_logging FOLDER URL PEERS...`: no log call works."""

import asyncio
import logging
import sys

from consensual import Cluster
from consensual.collections import Queue


def refuse(_):
    raise LookupError('there is no request')


async def main(folder, url, *peers):
    async with Cluster(url, peers=peers, state=Queue[int](), data=folder) as cluster:
        async for status in cluster.node.watch():
            print(f'term {status.term} {status.role}', flush=True)  # noqa: T201 - for the test
        sys.exit('the node has stopped')


if __name__ == '__main__':
    handler = logging.StreamHandler()
    handler.addFilter(refuse)
    logging.basicConfig(handlers=[handler])
    logging.getLogger('consensual').setLevel(logging.DEBUG)
    asyncio.run(main(*sys.argv[1:]))
