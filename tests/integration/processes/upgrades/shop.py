"""A node of a `Cluster` with a shop. See `tests.integration.releases.shop` for the object."""

import asyncio
import sys

from consensual import Cluster
from tests.integration.releases.shop import Shop


async def main(url: str) -> None:
    async with Cluster(url, peers=[url], state=Shop(), data=None):
        sys.stdout.write('ready\n')
        sys.stdout.flush()
        await asyncio.Event().wait()


asyncio.run(main(sys.argv[1]))
