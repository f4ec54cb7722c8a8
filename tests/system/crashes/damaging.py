"""`damage_repeatedly`: damage the files of stopped nodes at random while the cluster continues.

Each round stops a follower, damages its files and starts it again. If the node refuses to start,
the command in its error message is run. At the end of each round, every node must have applied
all acknowledged commands exactly once.
"""

import asyncio
import re
import shlex
import shutil
import sys
from asyncio.subprocess import PIPE
from collections import Counter
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from itertools import count
from pathlib import Path
from random import Random
from typing import Any

from msgspec import Struct, field

from consensual.cli.rest_client import RequestError
from tests.support.processes.cluster import (
    Process,
    ProcessCluster,
    free_urls,
    started_cluster,
    wait_until,
)
from tests.support.sqlite.sqlite_files import written_in
from tests.system.crashes.judge import Judge
from tests.system.crashes.killing import Broken

CALLERS = 8
TIMEOUT = 20.0
"""Seconds in which a restarted node must catch up."""

LEDGER = 'tests.support.processes.summarising_ledger:SummarisingLedger'
"""The state machine of the nodes."""

ADVICE = re.compile(r'`consensual (storage discard .+? --node URL)`')
"""Finds the repair command in the error message of a node that refuses to start."""

AWAITS_READMISSION = 'will not vote or serve requests until'
"""Part of the warning that a node logs when its leader shows that its data are out of date."""


class Round(Struct):
    """What was damaged, and how the node came back.

    damage: one of `KINDS`.
    text: details, such as the damaged bytes.
    outcome: 'complete' if the node started normally; 'readmitted' if its data were out of date, so
        that the cluster re-admitted it; 'refused' if its files had to be discarded first.
    """

    damage: str
    text: str
    outcome: str = ''

    def __str__(self) -> str:
        return f'{self.damage}, {self.text}: {self.outcome}'


class Damages(Struct):
    """All rounds, and the judge that knows all commands."""

    judge: Judge = field(default_factory=Judge)
    rounds: list[Round] = field(default_factory=list)

    def __str__(self) -> str:
        outcomes = Counter(each.outcome for each in self.rounds)
        counts = ', '.join(f'{number} {outcome}' for outcome, number in sorted(outcomes.items()))
        return (
            f'{len(self.rounds)} rounds of damage ({counts}): all {len(self.judge.acknowledged)} '
            'acknowledged commands are applied once on each node'
        )


# damage


def flip(path: Path, random: Random, size: int) -> str:
    """Flip a few bits in the first `size` bytes of a file."""
    content = bytearray(path.read_bytes())
    offsets = [random.randrange(size) for _ in range(random.choice((1, 1, 3)))]
    for offset in offsets:
        content[offset] ^= 1 << random.randrange(8)
    path.write_bytes(content)
    return f'at {offsets} of {size}'


def cut(path: Path, random: Random, size: int) -> str:
    """Truncate a file."""
    end = random.randrange(size)
    with path.open('r+b') as file:
        file.truncate(end)
    return f'at {end} of {size}'


def blank(path: Path, random: Random, size: int) -> str:
    """Fill a block of a file with zeros, as a file system may do with a lost block."""
    at = random.randrange(0, size, 4096)
    with path.open('r+b') as file:
        file.seek(at)
        file.write(bytes(min(4096, size - at)))
    return f'at {at} of {size}'


def delete(path: Path, _: Random, size: int) -> str:
    """Delete a file."""
    path.unlink()
    return f'of {size} bytes'


DAMAGES: dict[str, Callable[[Path, Random, int], str]] = {
    'flip_in_file': flip,
    'cut_file': cut,
    'blank_in_file': blank,
    'delete_file': delete,
    'flip_in_log': flip,
    'cut_log': cut,
    'blank_in_log': blank,
    'delete_log': delete,
}
"""Functions that damage the database ('file') or its write-ahead log ('log')."""

KINDS = (*DAMAGES, 'restore_old_copy', 'restore_old_file')
"""All kinds of damage. The last two replace both files, or the database, by those of a copy."""


def damage(folder: Path, old: Path, random: Random, kinds: Sequence[str]) -> Round:
    """Damage the files of a node in one of these ways.

    old: where to keep a copy of the undamaged files, which a later round may restore.
    kinds: of `KINDS`. Those that are impossible are left out: there may be no log, or no old copy.
    """
    file, log = folder / 'node.db', folder / 'node.db-wal'
    possible = [kind for kind in kinds if kind in DAMAGES and (log.exists() or 'file' in kind)]
    if old.exists():
        possible += {'restore_old_copy'} & {*kinds}
        possible += {'restore_old_file'} & {*kinds} if log.exists() else []
    kind = random.choice(possible)
    if kind == 'restore_old_file':
        shutil.copyfile(old / file.name, file)
        return Round(kind, 'of an earlier round, beside the present log')
    if kind == 'restore_old_copy':
        shutil.rmtree(folder)
        old.rename(folder)
        return Round(kind, 'of an earlier round')
    if not old.exists():
        shutil.copytree(folder, old)
    path = file if 'file' in kind else log
    size = path.stat().st_size if path is file else written_in(log.read_bytes())
    return Round(kind, DAMAGES[kind](path, random, size))


# rounds


async def damage_repeatedly(
    folder: Path,
    random: Random,
    rounds: int,
    *,
    kinds: Sequence[str] = KINDS,
    report: Callable[[Round], None] = lambda _: None,
) -> Damages:
    """Damage the files of one node in each round. Raises `Broken`.

    kinds: the kinds of damage, of `KINDS`.
    report: called after each round.
    """
    damages = Damages()
    numbers = count(1)
    flags = '--state-machine', LEDGER
    processes = [
        Process(url, folder / f'{number}', flags=flags)
        for number, url in enumerate(free_urls(3), 1)
    ]
    async with started_cluster(processes) as cluster:
        for _ in range(rounds):
            async with running_commands(
                cluster, damages.judge, numbers, Random(random.random())
            ) as wait_for:
                await wait_for(random.randint(10, 60))
                damages.rounds.append(await _damage_one(cluster, random, kinds, wait_for))
                await wait_for(10)
            report(damages.rounds[-1])
            await wait_until(cluster.has_converged)
            states = {
                str(process.url): await cluster.client.ask_one(process.url, 'POST', '/state')
                for process in processes
            }
            if wrong := damages.judge.check(states):
                raise Broken('\n'.join([str(damages.rounds[-1]), *wrong]))
    return damages


async def _damage_one(
    cluster: ProcessCluster, random: Random, kinds: Sequence[str], wait_for: Any
) -> Round:
    leader = await cluster.leader()
    process = random.choice([each for each in cluster.processes if each is not leader])
    await (process.terminate() if random.random() < 0.2 else process.kill())
    old = process.folder.with_name(f'{process.folder.name}-old')
    damaged = damage(process.folder, old, random, kinds)
    await wait_for(random.randint(1, 30))
    damaged.outcome = await _start(cluster, process, leader)
    if damaged.outcome == 'stuck':
        raise Broken(f'{damaged}: {process.log[-3:]}')
    if damaged.outcome != 'refused':
        return damaged
    advice = _advice_in(process)
    await _follow(advice, process, leader)
    if (again := await _start(cluster, process, leader)) != 'complete':
        raise Broken(f'{damaged}, and after `{advice}` {again}: {process.log[-3:]}')
    return damaged


async def _start(cluster: ProcessCluster, process: Process, leader: Process) -> str:
    """Start a node; return its `Round.outcome`, or 'stuck' if it does not catch up."""
    process.log.clear()
    await process.start()
    committed = (await cluster.status(leader))['commit_index']

    async def is_decided() -> bool:
        if not process.is_running:
            return True
        try:
            status = await cluster.status(process)
        except RequestError:
            return False
        return status['leader'] is not None and bool(status['applied_index'] >= committed)

    try:
        async with asyncio.timeout(TIMEOUT):
            await wait_until(is_decided)
    except TimeoutError:
        return 'stuck'
    if process.is_running:
        return 'readmitted' if AWAITS_READMISSION in ''.join(process.log) else 'complete'
    await process.ended()
    return 'refused'


def _advice_in(process: Process) -> str:
    """Return the command that the node logged before it exited. Raises `Broken` without one."""
    found = ADVICE.search(''.join(process.log))
    if found is None:
        raise Broken(f'{process} refuses to start, and gives no advice: {process.log}')
    return found[1]


async def _follow(advice: str, process: Process, other: Process) -> None:
    """Run the command with the URL of another member. If it asks for `--url`, run it again."""
    command = shlex.split(advice.replace('--node URL', f'--node {other.url}'))
    for _ in range(2):
        running = await asyncio.create_subprocess_exec(
            *(sys.executable, '-m', 'consensual', *command), stdout=PIPE, stderr=PIPE
        )
        _, errors = await running.communicate()
        if running.returncode == 0:
            return
        if 'add --url' in errors.decode():
            command += ['--url', str(process.url)]
    raise Broken(f'{advice}: {errors.decode()}')


@asynccontextmanager
async def running_commands(
    cluster: ProcessCluster, judge: Judge, numbers: 'count[int]', random: Random
) -> AsyncIterator[Any]:
    """Submit commands during the block.

    Yields a function that waits until a number of further commands were acknowledged.
    """
    changed, is_over = asyncio.Condition(), asyncio.Event()

    async def call() -> None:
        while not is_over.is_set():
            number, process = next(numbers), random.choice(cluster.processes)
            judge.submit(number)
            try:
                await cluster.client.ask_one(process.url, 'POST', '/put', number, timeout=2.0)
            except RequestError:
                await asyncio.sleep(0.02)  # the node may be the one that is stopped
                continue
            judge.acknowledge(number)
            async with changed:
                changed.notify_all()

    async def wait_for(commands: int) -> None:
        wanted = len(judge.acknowledged) + commands
        async with changed:
            await changed.wait_for(lambda: len(judge.acknowledged) >= wanted)

    async with asyncio.TaskGroup() as group:
        for _ in range(CALLERS):
            group.create_task(call())
        try:
            yield wait_for
        finally:
            is_over.set()
