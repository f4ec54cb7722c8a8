"""`kill_repeatedly`: kill a whole cluster, restart it with the same files, and check its data.

All nodes of the cluster run in one process, see `worker`. `Judge` checks their states.
"""

import asyncio
import json
import os
import sys
import time
from asyncio import Event, StreamReader
from asyncio.subprocess import PIPE, Process
from collections import Counter
from collections.abc import Callable, Iterable
from pathlib import Path
from random import Random
from signal import SIGKILL
from typing import Any

from msgspec import Struct, field

from tests.system.crashes.judge import Judge

ROOT = Path(__file__).parents[3]
TIMEOUT = 120.0
"""Seconds in which a cluster must recover."""

EXTRA_ROUNDS = 60
"""Only guards against a condition that never holds."""

LINE_LIMIT = 1 << 26
"""The longest line that a process may print, in bytes."""

MOMENTS = {'started': 0.3, 'begun': 0.4, 'ready': 0.4}
"""The events after which a process is killed, and the longest time between event and kill.

The events are the start of the process, its first line, and the moment when it is under load.
"""


class Broken(AssertionError):
    """A command was lost or applied twice, or a node did not recover."""


class Moment(Struct, frozen=True):
    """When to kill a process.

    since: an event, which is a key of `MOMENTS`.
    seconds: the time from the event to the kill.
    """

    since: str
    seconds: float


class Kill(Struct):
    """A process that was killed.

    recovered_after: seconds from its start until all nodes had recovered; None if they had not.
    applied: how many commands had been applied by then.
    acknowledged, unanswered: how many commands of this process were acknowledged or unanswered.
    """

    moment: Moment
    recovered_after: float | None
    applied: int
    acknowledged: int
    unanswered: int

    def __str__(self) -> str:
        recovery = (
            'not recovered'
            if self.recovered_after is None
            else f'recovered in {self.recovered_after:.2f} s'
        )
        return (
            f'{self.moment.seconds:.3f} s after {self.moment.since!r}: {recovery}, '
            f'{self.applied} applied; {self.acknowledged} more acknowledged, '
            f'{self.unanswered} unanswered'
        )


class Summary(Struct):
    """The results of all kills.

    judge: knows all commands.
    checks: how often the cluster had recovered and was checked.
    failed: how many commands returned an error.
    compacted: the index up to which each node has a snapshot in the end.
    """

    judge: Judge
    kills: list[Kill] = field(default_factory=list)
    checks: int = 0
    failed: int = 0
    compacted: int = 0

    def __str__(self) -> str:
        counts = Counter(kill.moment.since for kill in self.kills)
        by_moment = ', '.join(f'{counts[since]} {since}' for since in MOMENTS)
        judge = self.judge
        unknown = judge.submitted - judge.acknowledged
        return (
            f'{len(self.kills)} kills ({by_moment}), {self.checks} checks: '
            f'{len(judge.submitted)} commands submitted, {len(judge.acknowledged)} acknowledged '
            f'and all applied once on each node, {self.failed} failed; of {len(unknown)} that were '
            f'not acknowledged, {len(unknown & judge.seen)} are applied once; '
            f'each node has a snapshot up to entry {self.compacted}'
        )


def draw_moments(random: Random, count: int) -> list[Moment]:
    """Draw random moments: most of them under load, some during the start."""
    drawn = random.choices([*MOMENTS], weights=(2, 3, 8), k=count)
    return [Moment(since, random.uniform(0.0, MOMENTS[since])) for since in drawn]


async def kill_repeatedly(
    directory: Path,
    moments: Iterable[Moment],
    *,
    storage: str = 'sqlite',
    report: Callable[[Kill], None] = lambda _: None,
    until: Callable[[Summary], object] = lambda _: True,
) -> Summary:
    """Start and kill a process at each of these moments, always with the same files.

    storage: a name in `worker.STORAGES`.
    report: called after each kill.
    until: further processes run under load until this holds, at most `EXTRA_ROUNDS`. A slow
        machine gets little done before the given moments.

    In the end, a last process must recover. Raises `Broken`.
    """
    summary = Summary(Judge())
    for moment in moments:
        process = WorkerProcess(summary, directory, storage)
        await process.run(moment)
        kill = process.record(moment)
        summary.kills.append(kill)
        report(kill)
    for _ in range(EXTRA_ROUNDS):
        # Without load: no later process would check the commands that this one acknowledges.
        await WorkerProcess(summary, directory, storage, '--idle').run(Moment('ready', 0.0))
        if until(summary):
            return summary
        await WorkerProcess(summary, directory, storage).run(Moment('ready', 1.0))
    raise TimeoutError(f'the condition does not hold after {EXTRA_ROUNDS} more kills: {summary}')


class WorkerProcess:
    """Starts and kills one process, and passes the commands that it reports to the judge."""

    def __init__(self, summary: Summary, directory: Path, storage: str, *flags: str) -> None:
        self._summary, self._judge = summary, summary.judge
        self._command = [
            *(sys.executable, '-m', 'tests.system.crashes.worker', os.fspath(directory)),
            *('--first', str(self._judge.last + 1), '--storage', storage, *flags),
            # Until a cluster was complete once, each process must create it, or go on with that.
            *(() if summary.checks else ('--founding',)),
        ]
        self._log = directory / 'worker.log'
        self._reached = {since: Event() for since in MOMENTS}
        self._started_at = time.monotonic()
        self._recovered_after: float | None = None
        self._states: dict[str, Any] = {}
        self._errors: list[str] = []
        self._counts: Counter[str] = Counter()

    def record(self, moment: Moment) -> Kill:
        """Return the record of this process."""
        counts = self._counts
        return Kill(
            moment,
            self._recovered_after,
            len(self._judge.seen),
            counts['acknowledged'],
            counts['submitted'] - counts['acknowledged'] - counts['failed'],
        )

    async def run(self, moment: Moment) -> None:
        """Start the process, and kill it at this moment. Raises `Broken`."""
        with self._log.open('wb') as log:
            process = await asyncio.create_subprocess_exec(
                *self._command, cwd=ROOT, stdout=PIPE, stderr=log, limit=LINE_LIMIT
            )
        await self._follow(process, moment)
        if self._errors:
            raise Broken('\n'.join(self._errors))
        if process.returncode != -SIGKILL:
            raise Broken(
                f'the process exited with status {process.returncode} before it was killed'
            )
        if errors := self._log.read_text('utf-8'):
            raise Broken(f'the process logged errors:\n{errors}')

    async def _follow(self, process: Process, moment: Moment) -> None:
        assert process.stdout is not None
        reading = asyncio.create_task(self._read(process.stdout))
        self._reached['started'].set()
        try:
            await asyncio.wait_for(self._reached[moment.since].wait(), TIMEOUT)
            await asyncio.sleep(moment.seconds)  # a random time, not a wait for a condition
        except TimeoutError:
            self._errors.append(
                f'the process has not reported {moment.since!r} after {TIMEOUT:g} s'
            )
        finally:
            if process.returncode is None:
                os.kill(process.pid, SIGKILL)
            try:
                await reading
            finally:
                await process.wait()

    async def _read(self, lines: StreamReader) -> None:
        """Read all lines, including those that are in the pipe when the process is killed."""
        async for line in lines:
            if line.endswith(b'\n'):
                self._handle(*line.decode().rstrip('\n').split(' ', 2))
        for event in self._reached.values():
            event.set()

    def _handle(self, kind: str, *words: str) -> None:
        self._counts[kind] += 1
        match kind, *words:
            case 'submitted', number:
                self._judge.submit(int(number))
            case 'acknowledged', number:
                self._judge.acknowledge(int(number))
            case 'failed', _, _:
                self._summary.failed += 1
            case 'state', name, state:
                self._states[name] = json.loads(state)
            case 'snapshots', index:
                self._summary.compacted = int(index)
            case ('ready',):
                self._recovered_after = time.monotonic() - self._started_at
                self._summary.checks += 1
                self._errors += self._judge.check(self._states)
        if kind in self._reached:
            self._reached[kind].set()
