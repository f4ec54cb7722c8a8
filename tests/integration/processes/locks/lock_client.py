"""A client of any release whose two tasks take one lock in turns. Arguments: SECONDS URLS.

It prints the token and the time when a turn begins, and again with the time of its end unless the
lock was lost. All processes of a host share that clock.
"""

import asyncio
import sys
from contextlib import suppress
from time import monotonic

from consensual import Client, LockLost


async def take_turns(client: Client, seconds: float) -> None:
    while True:
        with suppress(LockLost):
            async with client.lock('report', ttl=3) as token:
                began_at = monotonic()
                print('began', token, began_at, flush=True)  # noqa: T201
                await asyncio.sleep(seconds)
                ended_at = monotonic()
            print('held', token, began_at, ended_at, flush=True)  # noqa: T201


async def main(seconds: str, *urls: str) -> None:
    async with Client(urls) as client:
        await asyncio.gather(*(take_turns(client, float(seconds)) for _ in range(2)))


if __name__ == '__main__':
    asyncio.run(main(*sys.argv[1:]))
