"""Each process sees a flag change immediately, without polling: see examples/README.md."""

import asyncio
import os

from consensual import Cluster, ClusterError
from consensual.collections import Dict


async def main(url: str, peers: list[str]) -> None:
    async with Cluster(url, peers=peers, state=Dict[str, str](), data='flags') as cluster:
        # The current value comes first. A value may be skipped, but the newest one never is.
        colours = cluster.watch(cluster.state.get, 'colour')
        while True:
            try:
                async for colour in colours:
                    print(f'the colour is {colour}', flush=True)
            except ClusterError:  # the last colour stays during an outage
                await asyncio.sleep(1)


asyncio.run(main(os.environ['NODE'], os.environ['PEERS'].split()))
