"""A program that does a job on one node at a time. `test_locked_job` runs three of them.

Each step of the job takes the next number from the cluster, and writes it to a resource with the
token of the lock.
"""

import asyncio
import os
import signal
import socket
import sys
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TextIO

from consensual import Cluster, command

TTL = 2.0
"""Seconds after which another process can run the job if this one fails."""

PAUSE = 0.01
"""Seconds between two steps."""


@dataclass
class Numbers:
    last: int = 0

    @command
    def next(self) -> int:
        self.last += 1
        return self.last


async def main(resource_port: str, data: str, url: str, *peers: str) -> None:
    state = Numbers()
    with socket.create_connection(('127.0.0.1', int(resource_port))) as connection:
        job = partial(work, state, url, connection.makefile('rw'))
        async with Cluster(url, peers=peers, state=state, data=Path(data)) as cluster:
            await cluster.run_exclusively('job', job, ttl=TTL)


async def work(state: Numbers, url: str, resource: TextIO, token: int) -> None:
    """Write one number after another."""

    def write(number: int) -> str:
        print(url, token, number, file=resource, flush=True)
        return resource.readline().strip()

    try:
        while True:
            number = await state.next()
            if write(number) == 'suspend':
                # The worst moment: the process continues after this line, and does not know that it
                # has lost the lock.
                os.kill(os.getpid(), signal.SIGSTOP)
                write(number)
            await asyncio.sleep(PAUSE)
    except asyncio.CancelledError:
        print(f'lost {token}', flush=True)  # noqa: T201 - the test reads it
        raise


if __name__ == '__main__':
    asyncio.run(main(*sys.argv[1:]))
