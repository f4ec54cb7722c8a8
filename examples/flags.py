"""Each process gets the newest value of a flag, without polling: see examples/README.md."""

import asyncio
import math
import os

from consensual import Cluster, with_timeout
from consensual.collections import Dict


async def follow(cluster: Cluster[Dict[str, str]]) -> None:
    # The current value comes first. A value may be skipped, but the newest one never is.
    # With `math.inf`, the watch waits through any outage, and the last colour stays in effect.
    async for colour in cluster.watch(with_timeout(cluster.state.get, math.inf), 'colour'):
        print(f'the colour is {colour}', flush=True)


async def main(url: str, peers: list[str]) -> None:
    cluster = Cluster(url, peers=peers, state=Dict[str, str](), data='flags')
    async with cluster, asyncio.TaskGroup() as tasks:
        worker = tasks.create_task(follow(cluster))
        await cluster.serve_forever()  # until Ctrl-C or SIGTERM
        worker.cancel()


asyncio.run(main(os.environ['NODE'], os.environ['PEERS'].split()))
