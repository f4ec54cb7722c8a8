"""Leaders are killed while a node and a client send batches: each command is applied once."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from itertools import count
from pathlib import Path
from typing import Any

import pytest
from yarl import URL

from consensual.http import Client, Receiver, Sender
from consensual.raft import Node, Stored, communication
from consensual.storage import SQLiteStorage
from tests.support.processes.cluster import Process, free_urls, wait_until
from tests.support.processes.program import killed_at_the_end
from tests.support.processes.summarising_ledger import SummarisingLedger

FLAGS = '--state-machine', 'tests.support.processes.summarising_ledger:SummarisingLedger'
TIMEOUT = 60.0
BURST = 20


class Load:
    """Sends bursts of commands, each with a number of its own.

    numbers: those of the acknowledged commands, by their results: the position in the ledger.
    """

    def __init__(self) -> None:
        self.numbers: dict[int, int] = {}
        self.submitted = count()
        self.is_running = True

    async def send(self, execute: Callable[..., Awaitable[int]]) -> None:
        while self.is_running:
            burst = [next(self.submitted) for _ in range(BURST)]
            calls = (execute('put', number, timeout=TIMEOUT) for number in burst)
            self.numbers.update(zip(await asyncio.gather(*calls), burst, strict=True))

    async def wait_for(self, commands: int) -> None:
        wanted = len(self.numbers) + commands
        await wait_until(lambda: len(self.numbers) >= wanted, TIMEOUT)

    def state_after(self, commands: int) -> Any:
        """Return the state that the first commands lead to, in the order that callers have seen."""
        ledger = SummarisingLedger()
        for position in range(1, commands + 1):
            ledger.processors['put'](self.numbers[position])
        return ledger.snapshot()


@asynccontextmanager
async def running_node(url: URL, peers: list[URL], path: Path) -> AsyncIterator[Node]:
    async with Sender(url) as sender:
        machine, storage = SummarisingLedger(), SQLiteStorage(path)
        options: Any = {'peers': peers, 'snapshot_every': 1000}
        node = Node.from_url(url, sender=sender, state_machine=machine, storage=storage, **options)
        async with Receiver(node), node:
            yield node


async def let_a_process_lead(node: Node, processes: list[Process]) -> Process:
    """Wait until one of the processes leads and the other one has caught up; return the leader."""
    by_url = {process.url: process for process in processes}

    async def is_ready() -> bool:
        if node.status.role == 'leader':
            await node.transfer_leadership()
        reports = await node.operations.report_members()
        return node.status.leader in by_url and not any(each.error for each in reports.values())

    await wait_until(is_ready, TIMEOUT)
    return by_url[node.status.leader]


async def state_of(backup: Stored) -> Any:
    url = URL('memory://restored')
    sender = communication.Sender([url], {})
    async with Node.from_url(url, sender=sender, state_machine=SummarisingLedger()) as node:
        await node.operations.restore(backup)
        return await node.query('state')


@pytest.mark.more
@pytest.mark.asyncio
@pytest.mark.parametrize(
    'kills', [2, *(pytest.param(it, marks=pytest.mark.long) for it in (20, 25, 30, 35))]
)
async def test_commands_in_batches_are_applied_once_although_leaders_are_killed(
    tmp_path: Path, kills: int
) -> None:
    """Snapshots, backups and restarts in the middle of the load give equal states."""
    own, *others = urls = free_urls(3)
    flags = *FLAGS, '--peers', *urls
    processes = [Process(url, tmp_path / f'{url.port}', flags=flags) for url in others]
    load, backups = Load(), []
    async with (
        killed_at_the_end(*processes, timeout=None),
        running_node(own, urls, tmp_path / 'node.db') as node,
        Client(urls) as client,
    ):
        await asyncio.gather(*(process.start() for process in processes))
        await node.ensure_linearizable(timeout=TIMEOUT)
        async with asyncio.TaskGroup() as tasks:
            for execute in [node.execute, client.execute] * 2:
                tasks.create_task(load.send(execute))
            for kill in range(kills):
                await load.wait_for(500)
                if kill % 10 == 0:
                    await node.take_snapshot()
                    backups.append(await node.operations.back_up())
                leader = await let_a_process_lead(node, processes)
                await leader.kill()
                await leader.start()
            load.is_running = False
        submitted = next(load.submitted)
        assert len(load.numbers) == submitted
        assert await node.query('state', timeout=TIMEOUT) == load.state_after(submitted)
        await let_a_process_lead(node, processes)
        verification = await node.verify()
        assert len(verification.agreeing) == 3, verification
        backup = await node.operations.back_up()
        entries = backup.snapshot.index  # unlike a status, it counts a batch as one entry
        assert entries < submitted / 4, 'most commands were in batches'
        print(f'{kills} kills, {submitted} commands in {entries} entries')  # noqa: T201
    for backup in backups:
        state = await state_of(backup)
        assert state == load.state_after(state['count'])
