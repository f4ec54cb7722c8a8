"""`python -m tests.system.cron.tenants`: many schedules from PostgreSQL, with edits and a kill.

Three processes load the schedules through Django. All are due each minute. It needs Linux.
"""

# ruff: noqa: T201 - a program that prints
import argparse
import asyncio
import os
import sys
import time
from collections import Counter, defaultdict
from itertools import pairwise
from pathlib import Path
from random import Random
from statistics import median
from tempfile import TemporaryDirectory

import psycopg
from psycopg.rows import namedtuple_row

from consensual import Client
from consensual.collections import Cron
from tests.support.pages import ROOT
from tests.support.processes.cluster import free_urls, wait_until
from tests.support.processes.program import Program, killed_at_the_end
from tests.system.frameworks.database import running_postgresql, write_advice

CONCURRENCY = 20
EDITS = 10
"""The number of rows that are added, changed and deleted in each minute."""

EDIT_SECOND = 45
MAX_ENTRIES_PER_RUN = 4

TABLES = """
    CREATE TABLE shop_tenant (id serial PRIMARY KEY, cron text DEFAULT '* * * * *');
    CREATE TABLE shop_run (id serial, tenant int, due float8, started float8, job int, process text)
"""


def read_cpu_seconds(program: Program) -> float:
    fields = Path(f'/proc/{program.pid}/stat').read_text('utf-8').rpartition(')')[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf('SC_CLK_TCK')


class Experiment:
    """expected: the tenant and the due time of each run that the table has asked for."""

    def __init__(self, database: psycopg.Connection, programs: dict[str, Program]) -> None:
        self.sql = database.execute
        self.programs = programs
        self.random = Random(0)
        self.expected = set()
        self.connections = Counter()  # the most that each process has had
        self.cpu_seconds = 0.0
        self.victim = next(iter(programs))
        self.killed_at = 0.0

    def add_tenants(self, count: int) -> None:
        self.sql('INSERT INTO shop_tenant SELECT FROM generate_series(1, %s)', [count])

    def edit(self, due: int) -> None:
        """Change rows whose run has started. A changed row skips the next minute."""
        tenants = self.random.sample(self.find_started(due), 2 * EDITS)
        self.sql('DELETE FROM shop_tenant WHERE id = ANY(%s)', [tenants[:EDITS]])
        minutes = ','.join(str(it) for it in range(60) if it != (due // 60 + 1) % 60)
        values = f'{minutes} * * * *', tenants[EDITS:]
        self.sql('UPDATE shop_tenant SET cron = %s WHERE id = ANY(%s)', values)
        self.add_tenants(EDITS)

    def find_started(self, due: int) -> list[int]:
        rows = self.sql('SELECT DISTINCT tenant FROM shop_run WHERE due = %s ORDER BY 1', [due])
        return [row.tenant for row in rows]

    async def count_connections_until(self, moment: float) -> None:
        while time.time() < moment:
            rows = self.sql('SELECT application_name FROM pg_stat_activity')
            self.connections |= Counter(name for (name,) in rows if name in self.programs)
            await asyncio.sleep(0.5)

    async def kill_during_runs(self, due: int) -> None:
        query = 'SELECT count(*) FROM shop_run WHERE due = %s AND process = %s'
        await wait_until(lambda: self.sql(query, [due, self.victim]).fetchone()[0] >= 10, 60)
        program = self.programs[self.victim]
        self.cpu_seconds += read_cpu_seconds(program)
        await program.kill()
        self.killed_at = time.time()
        await program.start()

    async def play_minute(self, due: int, *, has_kill: bool) -> None:
        for tenant, cron in self.sql('SELECT id, cron FROM shop_tenant'):
            if {'*', str(due // 60 % 60)} & {*cron.split()[0].split(',')}:
                self.expected.add((tenant, due))
        await self.count_connections_until(due)
        if has_kill:
            await self.kill_during_runs(due)
        await self.count_connections_until(due + EDIT_SECOND)
        self.edit(due)

    async def play(self, client: Client, tenants: int, count: int) -> None:
        cron = client.object(Cron)
        await cron.schedules()
        await asyncio.sleep((10 - time.time()) % 60)  # leaves 50 s to create the schedules
        self.add_tenants(tenants)
        first = (int(time.time()) // 60 + 1) * 60
        minutes = range(first, first + 60 * count, 60)
        await self.count_connections_until(first - 15)
        self.cpu_seconds -= sum(map(read_cpu_seconds, self.programs.values()))
        before = await client.status()
        self.victim = str(before.leader or self.victim)
        for due in minutes:
            await self.play_minute(due, has_kill=due == minutes[count // 2])
        self.cpu_seconds += sum(map(read_cpu_seconds, self.programs.values()))
        after = await client.status()
        print(f'the term went from {before.term} to {after.term}; load {os.getloadavg()[1]:.1f}')
        self.check(minutes, after.commit_index - before.commit_index)
        assert await cron.runs.failures() == []

    def check(self, minutes: range, entries: int) -> None:
        runs = defaultdict(list)
        for row in self.sql('SELECT * FROM shop_run WHERE due <= %s ORDER BY id', [minutes[-1]]):
            runs[row.tenant, row.due].append(row)
        for due in minutes:
            delays = [first.started - due for first, *_ in runs.values() if first.due == due]
            print(
                f'{time.strftime("%H:%M", time.localtime(due))}: {len(delays)} runs; delay: median '
                f'{median(delays):.1f} s, largest {max(delays):.1f} s'
            )
        repeats = [pair for attempts in runs.values() for pair in pairwise(attempts)]
        print(f'{len(runs)} of {len(self.expected)} runs, with {len(repeats)} repeats')
        print('most connections of each process:', *self.connections.values())
        print(f'CPU time of all processes: {self.cpu_seconds:.0f} s')
        print(f'log entries for each run: {entries / len(runs):.2f}')
        assert runs.keys() == self.expected, sorted(runs.keys() ^ self.expected)[:20]
        for run, repeat in repeats:
            assert (run.process, run.job) == (self.victim, repeat.job), (run, repeat)
            assert run.started < self.killed_at < repeat.started, (run, repeat)
        assert max(self.connections.values()) <= CONCURRENCY + 1
        assert entries <= MAX_ENTRIES_PER_RUN * len(runs)


async def run(database: psycopg.Connection, folder: Path, tenants: int, minutes: int) -> None:
    database.execute(TABLES)
    write_advice(folder)
    urls = [*map(str, free_urls(3))]
    script = sys.executable, '-m', 'tests.system.cron.tenant_process'
    command = *script, database.info.host, folder / 'data', CONCURRENCY
    environment = {'PYTHONPATH': f'{ROOT}{os.pathsep}{folder}'}
    programs = {url: Program([*command, url, *urls], environment=environment) for url in urls}
    async with (
        killed_at_the_end(*programs.values(), timeout=60 * minutes + 300),
        Client(urls, timeout=120) as client,
    ):
        await asyncio.gather(*(program.start() for program in programs.values()))
        await Experiment(database, programs).play(client, tenants, minutes)


def main() -> None:
    parser = argparse.ArgumentParser(prog='python -m tests.system.cron.tenants')
    parser.add_argument('--tenants', type=int, default=1000, help='the number of schedules (1000)')
    parser.add_argument('--minutes', type=int, default=5, help='the number of due times (5)')
    options = parser.parse_args()
    with TemporaryDirectory() as folder, running_postgresql() as server:
        address = f'host={server.folder} user=postgres client_encoding=utf8'
        with psycopg.connect(address, autocommit=True, row_factory=namedtuple_row) as database:
            asyncio.run(run(database, Path(folder), options.tenants, options.minutes))


if __name__ == '__main__':
    main()
