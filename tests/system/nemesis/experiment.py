"""Kills and freezes three nodes and four workers at random, and then judges their journals.

Needs POSIX, where all processes share the monotonic clock.
"""

import asyncio
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Sequence
from itertools import cycle
from math import inf
from pathlib import Path
from random import Random

import msgspec

from consensual import Client
from consensual.testing.free_ports import free_url
from tests.soak.journal import Activity, Journal
from tests.soak.judge import judge
from tests.soak.workload import TTL, FinalState, World, read_final_state
from tests.system.nemesis.process import KINDS

NODES, WORKERS = ('n0', 'n1', 'n2'), ('a0', 'a1', 'b0', 'b1')

PATIENCE = 120.0
"""Seconds for anything that must happen while there is no fault."""


class Experiment:
    """One run, with its data, journals and logs in `folder`."""

    def __init__(self, folder: Path, seed: int) -> None:
        self.activities: dict[str, Activity] = {}
        self.faults: Counter[str] = Counter()
        self.violations: list[tuple[str, object]] = []
        self._folder, self._seed, self._random = folder, seed, Random(seed)
        self._urls = [str(free_url()) for _ in NODES]
        self._running: dict[str, subprocess.Popen[bytes]] = {}
        self._lives: Counter[str] = Counter()
        self._killed_at: dict[str, float] = {}  # by the name of the journal

    def run(self, seconds: float) -> None:
        """Cause faults for that long, and at least one of each kind."""
        try:
            for name in (*NODES, *WORKERS):
                self._start(name)
            self._wait('each kind of call succeeds', self._has_done_everything)
            deadline, kinds = time.monotonic() + seconds, cycle([self._crash, self._freeze])
            while time.monotonic() < deadline or len(self.faults) < 2:
                next(kinds)(self._choose_victims())
                time.sleep(self._random.uniform(1, 3))
            self._command('stop', WORKERS)
            final = asyncio.run(self._read_final_state())
            self._command('compare', NODES)
        finally:
            for name in [*self._running]:
                self._kill(name)
        self._read_journals()
        self.violations += judge(self.activities.values(), final, is_punctual=lambda _: False)
        for path in self._folder.glob('*.replica'):
            if msgspec.json.decode(path.read_bytes()) != [final.counter, final.ledger]:
                self.violations.append(('applied_is_the_same_everywhere', path.stem))

    def _choose_victims(self) -> Sequence[str]:
        leader, sample = asyncio.run(self._find_leader()), self._random.sample
        groups = [[leader], sample(WORKERS, 1), sample(NODES, 1), sample(NODES, 2), [*NODES]]
        return self._random.choices(groups, weights=(4, 4, 1, 1, 1))[0]

    def _crash(self, names: Sequence[str]) -> None:
        self.faults['SIGKILL'] += 1
        for name in names:
            self._kill(name)
        time.sleep(self._random.random())
        for name in names:
            self._start(name)

    def _freeze(self, names: Sequence[str]) -> None:
        self.faults['SIGSTOP'] += 1
        for name in names:
            self._running[name].send_signal(signal.SIGSTOP)
        time.sleep(self._random.choice((0.7, TTL, TTL + 1.5)))
        for name in names:
            self._running[name].send_signal(signal.SIGCONT)

    def _start(self, name: str) -> None:
        self._lives[name] += 1
        arguments = self._folder, name, self._lives[name], self._seed, *self._urls
        with (self._folder / f'{name}.log').open('ab') as log:
            self._running[name] = subprocess.Popen(
                [sys.executable, '-m', 'tests.system.nemesis.process', *map(str, arguments)],
                cwd=Path(__file__).parents[3],
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
            )

    def _kill(self, name: str) -> None:
        process = self._running.pop(name)
        if process.poll() is not None:
            log = (self._folder / f'{name}.log').read_text()
            self.violations.append(('no_process_ends_by_itself', log[-1000:]))
        process.kill()
        process.communicate()
        self._killed_at[f'{name}.{self._lives[name]}'] = time.monotonic()

    def _command(self, order: str, names: Sequence[str]) -> None:
        (self._folder / order).touch()
        for name in names:
            self._wait(f'{name} is done', (self._folder / f'{name}.done').exists)

    def _wait(self, what: str, is_true: Callable[[], bool]) -> None:
        deadline = time.monotonic() + PATIENCE
        while not is_true():
            if time.monotonic() > deadline:
                raise TimeoutError(f'not within {PATIENCE:g} s: {what}; see {self._folder}')
            time.sleep(0.2)

    def _has_done_everything(self) -> bool:
        self._read_journals()
        done = {it.kind for it in self.activities.values() if it.status == 'ok' or it.has_worked}
        return done >= {*KINDS, 'run'} - {'job'}

    def _read_journals(self) -> None:
        for path in self._folder.glob('*.journal'):
            for line in path.read_bytes().split(b'\n')[:-1]:
                activity = msgspec.json.decode(line, type=Activity)
                activity.end = min(activity.end, self._killed_at.get(path.stem, inf))
                self._store(activity)

    def _store(self, activity: Activity) -> None:
        self.activities[activity.id] = activity

    async def _find_leader(self) -> str:
        """Wait until the cluster serves reads again."""
        async with Client(self._urls, timeout=PATIENCE) as client:
            await client.object(World).counter.get()
            leader = (await client.status()).leader
            return NODES[0 if leader is None else self._urls.index(str(leader.origin()))]

    async def _read_final_state(self) -> FinalState:
        async with Client(self._urls, timeout=PATIENCE) as client:
            return await read_final_state(client, Journal('last', 1, self._store, time.monotonic))
