"""Each process learns of a changed flag at once, without polling: see examples/README.md."""

import asyncio
import os

from consensual import Cluster
from consensual.collections import Dict


async def main(url: str, peers: list[str]) -> None:
    async with Cluster(url, peers=peers, state=Dict[str, str](), data='flags') as cluster:
        # The present value comes first. A value may be skipped, but the newest one never is.
        async for colour in cluster.watch(cluster.state.get, 'colour'):
            print(f'the colour is {colour}', flush=True)


asyncio.run(main(os.environ['NODE'], os.environ['PEERS'].split()))
