"""Worker: a node of PySyncObj with a journal, and load from its own process.

PySyncObj does not sync the journal. Arguments: SETTINGS JOURNAL ADDRESS PARTNER …, where
SETTINGS is a JSON object with the keywords for `SyncObjConf`.
"""

import asyncio
import json
import logging
import os
import sys
import time

from pysyncobj import FAIL_REASON, SyncObj, SyncObjConf, replicated

from benchmarks.workers import load, operations

ATTEMPTS = 10


class Store(SyncObj):
    def __init__(self, address: str, partners: list[str], conf: SyncObjConf) -> None:
        super().__init__(address, partners, conf)
        self.data: dict[str, str] = {}  # dumps have only what is set after that call

    @replicated
    def put(self, key: str, value: str) -> None:
        self.data[key] = value


class Member:
    def __init__(self, store: Store) -> None:
        self.store = store
        self.loop = asyncio.get_running_loop()

    def put(self, index: int) -> asyncio.Future:
        future = self.loop.create_future()

        def settle(error: object) -> None:
            if not future.done():
                future.set_result(error)

        self.store.put(
            load.key(index),
            load.VALUE,
            callback=lambda _, error: self.loop.call_soon_threadsafe(settle, error),
        )
        return future

    async def is_leader(self) -> bool:
        status = self.store.getStatus()
        return self.store.isReady() and status['leader'] == status['self']

    async def write(self, callers: int, seconds: float) -> dict:
        async def put(index: int) -> None:
            # On a slow machine, the load can cause an election, which discards commands.
            for _ in range(ATTEMPTS):
                if (error := await self.put(index)) == FAIL_REASON.SUCCESS:
                    return
            raise SystemExit(f'a command failed {ATTEMPTS} times, last with the code {error}')

        return await load.run_for(callers, seconds, put)

    async def probe(self) -> float:
        """Retry a write; return the time at which one is acknowledged."""
        acknowledged = self.loop.create_future()

        def check(future: asyncio.Future) -> None:
            if future.result() == FAIL_REASON.SUCCESS and not acknowledged.done():
                acknowledged.set_result(time.monotonic())

        while not acknowledged.done():
            self.put(0).add_done_callback(check)
            await asyncio.wait([acknowledged], timeout=0.005)
        return acknowledged.result()


logging.disable()  # PySyncObj logs each truncation


async def main(settings: str, journal: str, address: str, *partners: str) -> None:
    conf = SyncObjConf(journalFile=journal, **json.loads(settings))
    await operations.serve(Member(Store(address, [*partners], conf)))
    os._exit(0)  # the thread of PySyncObj never ends


if __name__ == '__main__':
    operations.run(main(*sys.argv[1:]))
