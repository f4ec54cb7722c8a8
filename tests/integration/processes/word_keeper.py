"""`python -m tests.integration.processes.word_keeper URL FILE COMMAND...`: a plain `Node`.

Each of its commands keeps a word. If FILE is `-`, the node has no files.
"""

# ruff: noqa: T201 - a program that prints
import asyncio
import logging
import sys

from consensual import Node, http
from consensual.storage import SQLiteStorage


class Words:
    def __init__(self, commands):
        self.words = []
        self.processors = dict.fromkeys(commands, self.keep)
        self.queries = {'words': lambda _: [*self.words]}

    def keep(self, word):
        self.words.append(word)

    def reset(self):
        self.words = []


async def main(url, file, *commands):
    logging.basicConfig()
    node = Node.from_url(
        url,
        sender=http.Sender(url),
        state_machine=Words(commands),
        storage=None if file == '-' else SQLiteStorage(file),
        heartbeat=0.3,
    )
    async with http.Receiver(node), node:
        print('is running', flush=True)
        await asyncio.Event().wait()


if __name__ == '__main__':
    asyncio.run(main(*sys.argv[1:]))
