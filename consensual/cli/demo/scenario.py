"""The run of the demo: replicate lines while nodes fail, join and leave, and check the result.

The lines come from a text file. Uses only the public API of the library. See `live` for the display
in a terminal.
"""

import asyncio
import contextlib
import hashlib
import json
import time
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any

from consensual.cli.demo.cluster import ToyCluster, ToyNode
from consensual.raft import ConsensualError

HEARTBEAT = 0.05
"""Interval of heartbeats, in seconds."""

PACED_SHARE, PACED_SECONDS = 0.7, 7.0
"""The fraction of the lines sent slowly while faults are injected, and that phase's duration."""

WRITERS = 32
"""Number of tasks that send lines at the same time; at full speed, eight times as many."""

TIMEOUT = 20.0
"""Timeout of each line, in seconds: longer than any failure of the demo lasts."""

Display = Callable[['Demo'], AbstractAsyncContextManager[Callable[[str], None]]]
"""Returns a context manager that shows a run and yields a function for printing a line."""


def print_at_once(text: str) -> None:
    """Print a line and flush it, so that the reader of a pipe gets it immediately."""
    print(text, flush=True)


@contextlib.asynccontextmanager
async def plain_lines(_: 'Demo') -> AsyncIterator[Callable[[str], None]]:
    """Show a run as lines of text, without a live view."""
    yield print_at_once


class Demo:
    """One run of the demo.

    lines: the text to replicate. Lines are identified by their position in it.
    size: number of nodes at the start.
    display: shows the run, either as plain lines or as a live table.

    write_targets: the nodes that writers send lines to.
    acknowledged: numbers of the lines whose command succeeded.
    failed: error messages by line number.
    failovers: for each failover that the demo provokes, its cause and the seconds until the new
        leader worked.
    under_way: for each node, the number of lines that were sent to it and have no result yet.
    pace: average seconds between two lines; None for full speed.
    """

    def __init__(self, lines: list[str], size: int, display: Display = plain_lines) -> None:
        self.lines = lines
        self._display = display
        self.print_line: Callable[[str], None] = print_at_once
        self.cluster = ToyCluster(size, HEARTBEAT)
        self.cluster.network.latency = 0.0
        self.write_targets = list(self.cluster.nodes.values())
        self.acknowledged: set[int] = set()
        self.failed: dict[int, str] = {}
        self.failovers: list[tuple[str, float]] = []
        self.under_way: dict[ToyNode, int] = {}
        self.start_time = time.monotonic()
        self.next_line = 0
        self.pace: float | None = None
        self.writers: asyncio.Future[list[None]]

    async def run(self) -> int:
        """Run the demo and print the results; return the exit status."""
        try:
            async with self._display(self) as self.print_line:
                throughput = await self.replicate()
            return self.report(throughput)
        finally:
            await self.cluster.close()

    async def replicate(self) -> float:
        """Replicate all lines: first slowly, during the failures, and the rest at full speed.

        Return the throughput at full speed, in lines per second.
        """
        await self.assemble()
        paced_count = int(len(self.lines) * PACED_SHARE)
        self.pace = PACED_SECONDS / max(1, paced_count)
        self.print_event(f'replicating {len(self.lines)} lines from {WRITERS} writers')
        self.writers = asyncio.gather(*(self.write(paced_count) for _ in range(WRITERS)))
        try:
            await self.run_scenario()
            await self.writers
        finally:
            await self.cancel(self.writers)  # only has an effect after an error
        self.pace = None
        self.print_event(f'{self.next_line} lines so far; sending the rest at full speed')
        start = time.monotonic()
        first_line = self.next_line
        progress = asyncio.create_task(self.show_progress())
        await asyncio.gather(*(self.write(len(self.lines)) for _ in range(8 * WRITERS)))
        elapsed = time.monotonic() - start
        await self.cancel(progress)
        await self.settle()
        return (len(self.lines) - first_line) / elapsed

    async def assemble(self) -> None:
        """Create a cluster of all nodes."""
        nodes = self.cluster.nodes.values()
        for toy in nodes:
            await toy.start()
        await self.cluster.form()
        leader = await self.cluster.next_leader()
        self.print_event(f'{len(nodes)} nodes have formed a cluster, led by {leader.name}')

    async def run_scenario(self) -> None:
        """Cause failures and membership changes while lines are replicated."""
        cluster = self.cluster
        isolated = self.cluster.network.isolated
        await asyncio.sleep(0.5)
        leader = await cluster.next_leader()
        self.print_event(f'cutting off the leader {leader.name}')
        isolated.add(leader.name)
        await self.time_failover('leader cut off', leader)
        await asyncio.sleep(0.5)
        self.print_event(f'reconnecting {leader.name}')
        isolated.clear()
        await asyncio.sleep(0.5)

        leader = await cluster.next_leader()
        await self.stop_writing_to(leader)
        self.print_event(f'killing the leader {leader.name}')
        leader.kill()
        await self.time_failover('leader killed', leader)
        await asyncio.sleep(0.5)
        self.print_event(f'restarting {leader.name} with its data intact')
        await leader.start()
        self.write_targets.append(leader)
        await asyncio.sleep(0.5)

        newcomer = cluster.add_node()
        self.print_event(f'attaching {newcomer.name}')
        await newcomer.start()
        leader = await cluster.next_leader()
        await leader.node.operations.attach_nodes([newcomer.url])
        self.write_targets.append(newcomer)
        count = len(newcomer.journal.commands)
        self.print_event(f'{newcomer.name} has caught up ({count} lines) and is now a voter')
        await asyncio.sleep(0.5)

        leader = await cluster.next_leader()
        self.print_event(f'detaching the leader {leader.name}')
        await self.stop_writing_to(leader)
        await self.write_targets[0].node.operations.detach_nodes([leader.url])
        await self.time_failover('leader detached', leader)
        await asyncio.sleep(0.5)

        leader = await cluster.next_leader()
        start = time.monotonic()
        await leader.node.operations.transfer_leadership()
        self.failovers.append(('leadership transferred', time.monotonic() - start))
        new_leader = await cluster.next_leader(leader)
        self.print_event(f'{leader.name} transferred leadership to {new_leader.name}')

    async def stop_writing_to(self, toy: ToyNode) -> None:
        """Send no more lines to a node, and wait for the results of those that were sent to it.

        A detached node rejects lines. If a node is killed, the results of its lines are unknown.
        """
        self.write_targets.remove(toy)
        while self.under_way.get(toy):
            await asyncio.sleep(HEARTBEAT / 10)

    async def time_failover(self, cause: str, old_leader: ToyNode) -> None:
        """Wait until another node leads and a further line is acknowledged; record the time."""
        start = time.monotonic()
        new_leader = await self.cluster.next_leader(old_leader)
        count = len(self.acknowledged)
        # If the writers are done, no further line will be acknowledged.
        while len(self.acknowledged) == count and not self.writers.done():
            await asyncio.sleep(HEARTBEAT / 10)
        elapsed = time.monotonic() - start
        self.failovers.append((cause, elapsed))
        self.print_event(
            f'{new_leader.name} became the leader of term {new_leader.node.status.term} after '
            f'{elapsed:.2f} s'
        )

    async def write(self, end: int) -> None:
        """Replicate lines up to index `end` (exclusive), sending them to the nodes round-robin.

        Several tasks run this method at the same time, and share the counter `next_line`.
        """
        while self.next_line < end:
            number = self.next_line
            self.next_line += 1
            toy = self.write_targets[number % len(self.write_targets)]
            self.under_way[toy] = self.under_way.get(toy, 0) + 1
            try:
                await toy.node.execute('append', [number, self.lines[number]], timeout=TIMEOUT)
                self.acknowledged.add(number)
            except ConsensualError as error:
                self.failed[number] = str(error)
            finally:
                self.under_way[toy] -= 1
            if self.pace is not None and self.next_line < end:
                # Cap the pause at 1 s. `time_failover` waits for the next acknowledged line, so the
                # long pauses of a short input would inflate the measured failover time.
                await asyncio.sleep(min(1.0, self.pace * WRITERS))

    async def show_progress(self) -> None:
        """Print the progress every second."""
        while True:
            await asyncio.sleep(1)
            self.print_event(f'{100 * len(self.acknowledged) // len(self.lines)} % done')

    async def cancel(self, work: asyncio.Future[Any]) -> None:
        """Cancel a task and wait for its end. Does nothing if it is done."""
        work.cancel()
        await asyncio.gather(work, return_exceptions=True)

    async def settle(self) -> None:
        """Wait until every member has applied all committed lines."""
        for toy in self.cluster.members():
            with contextlib.suppress(ConsensualError):
                await toy.node.ensure_linearizable(timeout=TIMEOUT)

    def report(self, throughput: float) -> int:
        """Print the results; return the exit status."""
        members = self.cluster.members()
        print(f'\n{len(self.acknowledged)} lines acknowledged, {len(self.failed)} failed')
        print(f'{throughput:,.0f} lines/s at full speed, through {len(members)} nodes')
        for cause, elapsed in self.failovers:
            print(f'{elapsed:8.3f} s  {cause}')
        for toy in self.cluster.nodes.values():
            note = '' if toy in members else '  (detached, keeps its lines)'
            commands = toy.journal.commands
            print(f'{toy.name}  {len(commands):6} lines  {digest(commands)}{note}')
        expected = [[number, self.lines[number]] for number in sorted(self.acknowledged)]
        is_correct = (
            len({digest(toy.journal.commands) for toy in members}) == 1
            and sorted(members[0].journal.commands) == expected
            and not self.failed
        )
        for number, text in list(self.failed.items())[:3]:
            print(f'line {number + 1}: {text}')
        print(
            'all nodes applied exactly the acknowledged lines, once and in the same order'
            if is_correct
            else 'FAILED: the nodes did not apply exactly the acknowledged lines'
        )
        return 0 if is_correct else 1

    def print_event(self, text: str) -> None:
        """Print an event with its time and the number of acknowledged lines."""
        seconds = time.monotonic() - self.start_time
        self.print_line(f'{seconds:6.2f} s  {len(self.acknowledged):6} lines  {text}')


def digest(commands: list[Any]) -> str:
    """Return a digest of applied lines in their order."""
    text = ''.join(f'{number} {line}\n' for number, line in commands)
    return hashlib.sha256(text.encode()).hexdigest()[:16]


# The input file.


LINE_LIMIT = 1_000_000
"""Maximum length of a line as JSON, in bytes. A node accepts commands of up to 1 MiB."""

DEFAULT_INPUT = Path(__file__).with_name('harbour-log.txt')
"""The file that is replicated without --input."""

REPETITIONS = 18
"""How often `DEFAULT_INPUT` is repeated. Measuring throughput needs a few thousand lines."""


class BadInputError(Exception):
    """The file cannot be replicated. The message says why."""


def read_lines(path: Path) -> list[str]:
    """Return the lines of a text file. Raises `BadInputError` if they cannot be replicated."""
    try:
        lines = path.read_text(encoding='utf-8').splitlines()
    except FileNotFoundError:
        raise BadInputError(f'{path}: no such file; choose another one with --input') from None
    except UnicodeDecodeError as error:
        raise BadInputError(
            f'{path}: not UTF-8 text (invalid byte at position {error.start})'
        ) from None
    except OSError as error:
        raise BadInputError(f'{path}: {error.strerror}') from None
    if not lines:
        raise BadInputError(f'{path}: the file is empty, so there is nothing to replicate')
    for number, line in enumerate(lines, 1):
        if len(json.dumps(line)) > LINE_LIMIT:
            raise BadInputError(f'{path}: line {number} is longer than {LINE_LIMIT} bytes of JSON')
    return lines * REPETITIONS if path == DEFAULT_INPUT else lines
