"""`python -m tests.integration.processes.deposits URL FILE`: a node with plain processors.

Its process freezes in the middle of its first join, until it gets SIGCONT.
"""

import asyncio
import logging
import os
import signal
import sys
from contextlib import asynccontextmanager

from consensual.http import Receiver, Sender
from consensual.raft import Node
from consensual.storage import SQLiteStorage


@asynccontextmanager
async def running_bank(url, path, freeze_at=None):
    deposits = []

    def deposit(parameters):
        deposits.append(parameters[0])
        if len(deposits) == freeze_at:
            node.logger.warning('freezing')
            os.kill(os.getpid(), signal.SIGSTOP)

    processors = {'deposit': deposit, 'list': lambda _: [*deposits]}
    async with Sender(url) as sender:
        node = Node.from_url(url, sender=sender, processors=processors, storage=SQLiteStorage(path))
        async with Receiver(node), node:
            yield node


async def main(url, path):
    async with running_bank(url, path, freeze_at=120) as node:
        node.logger.warning('ready')
        await asyncio.Event().wait()


if __name__ == '__main__':
    logging.basicConfig()
    asyncio.run(main(*sys.argv[1:]))
