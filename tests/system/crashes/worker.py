"""A process that runs a cluster of three nodes under load. `killing` starts and kills it.

The process reports each event in a line, and continues after it has written the whole line:

    begun                   the process has started
    state NODE JSON         the state of a node after the restart
    snapshots INDEX         each node has a snapshot up to this index or a later one
    ready                   all nodes have applied all commands
    submitted N             a command is about to be submitted
    acknowledged N          the command was applied
    failed N TEXT           the call returned an error
"""

import argparse
import asyncio
import json
import logging
import os
from asyncio import Future, TaskGroup
from collections.abc import Awaitable, Iterator
from itertools import count
from pathlib import Path
from random import Random

from yarl import URL

from consensual.raft import Node, Write, communication
from consensual.storage import SQLiteStorage
from tests.support.processes.summarising_ledger import SummarisingLedger

URLS = [URL.build(scheme='http', host=name, port=6000) for name in ('alice', 'bob', 'carol')]
HEARTBEAT = 0.02
"""In seconds."""

SNAPSHOT_EVERY = 100
"""Entries."""

CALLERS = 32
PAUSE = 0.02
"""The longest pause of a caller between two commands, in seconds."""

TIMEOUT = 30.0
"""Seconds in which a cluster must recover, also on a slow machine."""

WRITE_DELAY = 0.05
"""Seconds from the moment when `PrematureStorage` reports a write to the real write."""


class PrematureStorage(SQLiteStorage):
    """Mutant that reports a write as durable before it writes anything."""

    def write(self, write: Write) -> Awaitable[None]:
        """Write later, but return a completed future."""
        loop = asyncio.get_running_loop()
        loop.call_later(WRITE_DELAY, super().write, write)
        durable: Future[None] = loop.create_future()
        durable.set_result(None)
        return durable


STORAGES = {'sqlite': SQLiteStorage, 'premature': PrematureStorage}


def report(*words: object) -> None:
    """Write a complete line to the standard output before returning."""
    line = ' '.join(map(str, words)).encode() + b'\n'
    while line:
        line = line[os.write(1, line) :]


async def main(options: argparse.Namespace) -> None:
    report('begun')
    nodes: list[Node] = []
    receivers: list[communication.Receiver] = []
    ledgers = [SummarisingLedger() for _ in URLS]
    nodes_by_id: dict[str, Node] = {}  # here the nodes find each other
    for url, ledger in zip(URLS, ledgers, strict=True):
        storage = STORAGES[options.storage](options.directory / f'{url.host}.db')
        node = Node.from_url(
            url,
            sender=communication.Sender([url], nodes_by_id),
            state_machine=ledger,
            storage=storage,
            heartbeat=HEARTBEAT,
            snapshot_every=SNAPSHOT_EVERY,
        )
        nodes.append(node)
        receivers.append(communication.Receiver(node, nodes_by_id))
        receivers[-1].start()
    await asyncio.gather(*(node.start() for node in nodes))
    if options.is_founding:
        await create_cluster(nodes)
    for node in nodes:
        await node.ensure_linearizable(timeout=TIMEOUT)
    for node, ledger in zip(nodes, ledgers, strict=True):
        report('state', node.url.host, json.dumps(ledger.snapshot()))
    report('snapshots', min(node.status.snapshot_index for node in nodes))
    report('ready')
    if options.is_idle:
        await asyncio.Event().wait()
    numbers, random = count(options.first), Random(options.first)
    async with TaskGroup() as tasks:
        for caller in range(CALLERS):
            tasks.create_task(submit_commands(nodes[caller % len(nodes)], numbers, random))
        tasks.create_task(change_leaders(nodes, random))
        tasks.create_task(disconnect_nodes(receivers, random))


async def create_cluster(nodes: list[Node]) -> None:
    """Create a cluster of these nodes, or continue after an attempt that was killed."""
    first = nodes[0]
    if first.status.cluster_id is None:
        await first.solo()
    async with asyncio.timeout(TIMEOUT):
        while missing := {*URLS} - {*first.status.voters}:
            await first.attach_nodes(missing, timeout=TIMEOUT / 4)
            await asyncio.sleep(HEARTBEAT)


async def submit_commands(node: Node, numbers: Iterator[int], random: Random) -> None:
    """Submit one command after another."""
    while True:
        number = next(numbers)
        report('submitted', number)
        error = await node.enqueue('put', number)
        if error is None:
            report('acknowledged', number)
        else:
            report('failed', number, error)
        await asyncio.sleep(random.uniform(0.0, PAUSE))


async def change_leaders(nodes: list[Node], random: Random) -> None:
    """Transfer the leadership from time to time, so that terms and votes are written, too."""
    while True:
        await asyncio.sleep(random.uniform(0.05, 0.4))
        await random.choice(nodes).transfer_leadership()


async def disconnect_nodes(receivers: list[communication.Receiver], random: Random) -> None:
    """Disconnect one node after another for so long that the leader sends it a snapshot."""
    while True:
        receiver = random.choice(receivers)
        receiver.stop()
        await asyncio.sleep(10 * HEARTBEAT)
        receiver.start()
        await asyncio.sleep(random.uniform(0.0, 0.2))


if __name__ == '__main__':
    parser = argparse.ArgumentParser()
    parser.add_argument('directory', type=Path)
    parser.add_argument('--first', type=int, required=True, help='the first number to submit')
    parser.add_argument('--founding', dest='is_founding', action='store_true')
    parser.add_argument('--idle', dest='is_idle', action='store_true', help='submit no commands')
    parser.add_argument('--storage', choices=STORAGES, default='sqlite')
    logging.basicConfig(level=logging.ERROR)
    asyncio.run(main(parser.parse_args()))
