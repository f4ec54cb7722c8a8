"""For `test_queue_dashboard`: `python -m tests.system.browser.post ROLE PORT URL…`.

All roles but 'worker' also run with release 0.6. PORT is that of the mail server.
"""

import asyncio
import logging
import os
import signal
import sys
from contextlib import closing, suppress
from dataclasses import dataclass, field
from functools import partial

from consensual import Client, ConsensualError, collections
from consensual.collections import Queue

BACKLOG = [f'customer{number}' for number in range(150)]
POISON, CRASHED = 'poison', 70
"""The recipient whose mail ends the process of its worker, and the exit status."""

CONCURRENCY = 4


@dataclass
class Mail:
    to: str


@dataclass
class Post:
    mails: Queue[Mail] = field(default_factory=Queue)


async def send(port: int, role: str, mail: Mail) -> None:
    if mail.to == POISON:
        os._exit(CRASHED)
    reader, writer = await asyncio.open_connection('127.0.0.1', port)
    with closing(writer):
        writer.write(f'{role} {mail.to}\n'.encode())
        if await reader.readline() != b'sent\n':
            raise ConnectionError('the mail server is away')


async def main(role: str, port: str, *nodes: str) -> None:
    handler, stop = partial(send, int(port), role), asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    async with Client(nodes, timeout=30) as client:
        mails = client.object(Post).mails
        if role == 'producer':
            await asyncio.gather(*(mails.put(Mail(to)) for to in BACKLOG))
        elif role == 'worker':
            retry = collections.Retry(delay=0.5, factor=2)  # the default takes over five minutes
            await mails.work(handler, CONCURRENCY, retry=retry, grace=0.1, ttl=4, stop=stop)
        else:
            while not stop.is_set():
                with suppress(ConsensualError, TimeoutError):
                    async with mails.take(timeout=1) as mail:
                        await handler(mail)


if __name__ == '__main__':
    logging.basicConfig()
    asyncio.run(main(*sys.argv[1:]))
