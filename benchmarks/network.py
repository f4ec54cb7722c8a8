"""`python -m benchmarks network`: three processes with files, compared with etcd and PySyncObj.

Each run measures all systems, one after another, each on a new cluster. Ratios compare the medians
of all runs. What is not installed is left out.
"""

import argparse
import importlib.metadata
import importlib.util
import statistics
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from functools import partial
from itertools import product
from os.path import realpath
from pathlib import Path
from typing import Any, NamedTuple

from benchmarks import limits
from benchmarks.host import file_system
from benchmarks.network_systems import (
    BULK,
    BY_JSON_API,
    CLIENT,
    DEADLINE_READERS,
    DEADLINE_WRITERS,
    FAULTS,
    GRPC,
    HOT_TRANSACTIONS,
    HTTP,
    LOADS,
    ONE_READER,
    ONE_WRITER,
    PROCESSES,
    READERS,
    SNAPSHOT_EVERY,
    TRANSACTIONS,
    WRITERS,
    Cluster,
    Etcd,
    Load,
    PySyncObj,
    PySyncObjQuick,
    PySyncObjUnbatched,
    Serve,
    ServeEarlier,
    Servers,
)
from benchmarks.tables import Figures, Ratio, describe_runs, format_values, print_ratios

SYSTEMS = {
    system.__name__: system
    for system in (
        *(Serve, ServeEarlier, Etcd),
        *(Cluster, PySyncObj, PySyncObjUnbatched, PySyncObjQuick),
    )
}
OPERATIONS = [*dict.fromkeys(load.operation for load in LOADS)]

RATE, P50, P99 = 'per_second', 'p50_ms', 'p99_ms'

LONGEST_ROUND_TRIP = 400
"""Milliseconds that the default heartbeat allows."""

WARM_UP = 0.1
"""The share of a run's duration for which its load runs before it is measured."""


class Row(NamedTuple):
    """A measurement."""

    load: Load
    system: Any
    caller: str


ROWS = [
    Row(load, system, caller)
    for system in SYSTEMS.values()
    for caller, loads in system.loads.items()
    for load in loads
]


def against_etcd(name: str, row: Row) -> Ratio:
    """Return the ratio for the latency of a single writer, or else for the throughput."""
    is_latency = row.load == ONE_WRITER
    load, caller = WRITERS if row.load == BULK else row.load, HTTP if row.caller == HTTP else GRPC
    return Ratio(name, P50 if is_latency else RATE, row, Row(load, Etcd, caller))


RATIOS = (
    against_etcd('1 writer by `Client`, p50', Row(ONE_WRITER, Serve, CLIENT)),
    against_etcd('256 writers by `Client`', Row(WRITERS, Serve, CLIENT)),
    against_etcd('1 bulk call by `Client` (etcd: 256 writers)', Row(BULK, Serve, CLIENT)),
    against_etcd('256 linearizable readers by `Client`', Row(READERS, Serve, CLIENT)),
    against_etcd('256 writers by gRPC', Row(WRITERS, Serve, GRPC)),
    against_etcd('256 linearizable readers by gRPC', Row(READERS, Serve, GRPC)),
    against_etcd('256 writers by gRPC, with deadlines', Row(DEADLINE_WRITERS, Serve, GRPC)),
    against_etcd('256 readers by gRPC, with deadlines', Row(DEADLINE_READERS, Serve, GRPC)),
    against_etcd('`transact`, distinct keys (etcd: STM)', Row(TRANSACTIONS, Serve, CLIENT)),
    against_etcd('`transact`, one key (etcd: STM)', Row(HOT_TRANSACTIONS, Serve, CLIENT)),
    against_etcd(BY_JSON_API.name, Row(BY_JSON_API, Serve, HTTP)),
)

EARLIER_RATIOS = [
    Ratio(
        f'{row.load.name} by {row.caller}{", p50" if row.load == ONE_WRITER else ""}',
        P50 if row.load == ONE_WRITER else RATE,
        row._replace(system=Serve),
        row,
    )
    for row in ROWS
    if row.system is ServeEarlier
]


def main(arguments: Sequence[str]) -> int:
    """Run the benchmark and print tables; return the exit status."""
    options = parse(arguments)
    rows = select(options)
    systems = [*dict.fromkeys(row.system for row in rows)]
    with tempfile.TemporaryDirectory(dir=options.directory) as name:
        directory = Path(name)
        print_conditions(systems, directory, options)
        figures: Figures = defaultdict(list)
        failures = 0
        for _ in range(options.runs):
            for system in systems:
                try:
                    run([row for row in rows if row.system is system], directory, options, figures)
                except SystemExit as error:  # the other runs are still of use
                    failures += 1
                    print(f'\n**A run of {system.name} has failed**: {error}', flush=True)
        rows = [row for row in rows if (RATE, row) in figures]
        print_rows(
            [row for row in rows if issubclass(row.system, Servers)], figures, options.round_trip
        )
        print_rows([row for row in rows if not issubclass(row.system, Servers)], figures)
        print_cpu_times([row for row in rows if (PROCESSES[0], row) in figures], figures)
        if rows:
            print_ratios('as a multiple of etcd', RATIOS, figures)
        if rows and ServeEarlier in systems:
            print_ratios('as a multiple of the earlier checkout', EARLIER_RATIOS, figures)
        print_short_runs(rows, figures, options.seconds)
        if options.trials:
            fail_over([each for each in systems if each.can_fail_over], directory, options)
    return 1 if failures else 0


def parse(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog='python -m benchmarks network', description=__doc__)
    add = parser.add_argument
    add('--runs', type=int, default=5, help='runs of each load, 0 for failovers alone; default 5')
    add('--seconds', type=float, default=5.0, help='of a run, but half for 1 writer; default 5')
    add('--trials', type=int, default=5, help='failovers of each system and kind; default 5')
    add('--systems', nargs='+', choices=SYSTEMS, default=[*SYSTEMS], help='default: all')
    add('--earlier', type=Path, help='a checkout whose `serve` is measured too, as ServeEarlier')
    add('--operations', nargs='+', choices=OPERATIONS, default=OPERATIONS, help='default: all')
    add(
        '--directory',
        type=realpath,
        default='.',
        help='directory for files; default: current. /dev/shm is in memory, like a very fast disk',
    )
    add(
        '--round-trip',
        type=float,
        default=0.0,
        metavar='MS',
        help='milliseconds that a proxy adds to all connections; only for `serve` and etcd',
    )
    options = parser.parse_args(arguments)
    options.systems = [name for name in options.systems if SYSTEMS[name] is not ServeEarlier]
    if options.earlier is not None:
        if not (options.earlier / 'benchmarks').is_dir():
            parser.error(f'{options.earlier} is not a checkout: it has no directory benchmarks')
        ServeEarlier.checkout = options.earlier
        options.systems.append(ServeEarlier.__name__)
    if not 0 <= options.round_trip <= LONGEST_ROUND_TRIP:
        parser.error(f'--round-trip must be from 0 to {LONGEST_ROUND_TRIP} milliseconds')
    if options.round_trip:
        options.systems = [name for name in options.systems if issubclass(SYSTEMS[name], Servers)]
        if not options.systems:
            parser.error('--round-trip needs one of the systems Serve and Etcd')
    return options


def select(options: argparse.Namespace) -> list[Row]:
    """Return the wanted measurements that are possible; print what the others need."""
    rows, commands = [], {}
    for row in ROWS:
        if row.system.__name__ in options.systems and row.load.operation in options.operations:
            if command := row.system.install_command(row.caller):
                commands[command] = None
            else:
                rows.append(row)
    for command in commands:
        print(f'Some rows are left out. They need: {command}')
    return rows


@contextmanager
def running(system: Any, directory: Path, round_trip_ms: float) -> Iterator[Any]:
    """Run a new, empty cluster of a system within the context."""
    if round_trip_ms:
        system = partial(system, round_trip=round_trip_ms / 1e3)
    with tempfile.TemporaryDirectory(dir=directory) as name, closing(system(Path(name))) as cluster:
        cluster.start()
        yield cluster


def run(
    rows: Sequence[Row], directory: Path, options: argparse.Namespace, figures: Figures
) -> None:
    """Make the measurements of one system on a new cluster, and add them to the figures."""
    with running(rows[0].system, directory, options.round_trip) as cluster:
        for row in rows:
            call = partial(cluster.call, row.caller, row.load.operation, callers=row.load.callers)
            seconds = options.seconds / (2 if row.load == ONE_WRITER else 1)
            call(seconds=WARM_UP * seconds)
            before, began_at = cluster.cpu_times(row.caller), time.monotonic()
            measured = call(seconds=seconds)
            operations = measured[RATE] * (time.monotonic() - began_at)
            for process, cpu_time in cluster.cpu_times(row.caller).items():
                measured[process] = 1e6 * (cpu_time - before[process]) / operations
            for figure, value in measured.items():
                figures[figure, row].append(value)


def fail_over(systems: Sequence[Any], directory: Path, options: argparse.Namespace) -> None:
    """Kill and freeze leaders, in turns; print the time until a write is acknowledged again.

    Each system has its default timeouts. The writes go to both survivors, so the time in which a
    client gives up a silent node is not included.
    """
    durations: dict[tuple[Any, str], list[float]] = defaultdict(list)
    for _, fault, system in product(range(options.trials), FAULTS, systems):
        with running(system, directory, options.round_trip) as cluster:
            durations[system, fault].append(cluster.fail_over(FAULTS[fault]))
    headings = ' | '.join(f'from {fault} the leader to the next write, s' for fault in FAULTS)
    print(f'\n| system | {headings} |\n|---|' + '---:|' * len(FAULTS))
    for system in systems:
        cells = ' | '.join(format_values(durations[system, fault]) for fault in FAULTS)
        print(f'| {system.name} | {cells} |')


def print_conditions(systems: Sequence[Any], directory: Path, options: argparse.Namespace) -> None:
    loop = "asyncio's event loop"
    if importlib.util.find_spec('uvloop'):
        loop = f'uvloop {importlib.metadata.version("uvloop")}'
    versions = dict.fromkeys([loop, *filter(None, (system.version() for system in systems))])
    print(f'With {", ".join(versions)}; {describe_runs(options.runs)} of {options.seconds:g} s.')
    sync = limits.measure(directory)['fdatasync_us'] / 1e3
    print(f'Files on {file_system(directory)}, where a sync took {sync:.2f} ms.', flush=True)


def print_rows(rows: Sequence[Row], figures: Figures, round_trip_ms: float = 0.0) -> None:
    """Print a table in which the rows with the same load follow each other."""
    if not rows:
        return
    title = f'load, round trip of {round_trip_ms:g} ms' if round_trip_ms else 'load'
    print(f'\n| {title} | system | caller | per second | p50 ms | p99 ms |')
    print('|---|---|---|---:|---:|---:|')
    for row in sorted(rows, key=lambda row: LOADS.index(row.load)):
        values = [figures.get((figure, row)) for figure in (RATE, P50, P99)]
        cells = ' | '.join(format_values(each) if each else '' for each in values)
        print(f'| {row.load.name} | {row.system.name} | {row.caller} | {cells} |')


def print_cpu_times(rows: Sequence[Row], figures: Figures) -> None:
    """Print each process's CPU time for one operation, as the median of all runs."""
    if not rows:
        return
    print(f'\n| CPU time for one operation, µs | system | caller | {" | ".join(PROCESSES)} |')
    print('|---|---|---|' + '---:|' * len(PROCESSES))
    for row in sorted(rows, key=lambda row: LOADS.index(row.load)):
        cells = ' | '.join(f'{statistics.median(figures[each, row]):,.0f}' for each in PROCESSES)
        print(f'| {row.load.name} | {row.system.name} | {row.caller} | {cells} |')


def print_short_runs(rows: Sequence[Row], figures: Figures, seconds: float) -> None:
    """Name the measurements of throughput whose runs may have been too short for a snapshot."""
    short = [
        f'{row.load.name} ({row.system.name}, {row.caller})'
        for row in rows
        if row.load not in (ONE_WRITER, ONE_READER, READERS, DEADLINE_READERS)
        and row.load not in (TRANSACTIONS, HOT_TRANSACTIONS)
        and not issubclass(row.system, PySyncObj)  # which has a rule of its own
        and statistics.median(figures[RATE, row]) * seconds < SNAPSHOT_EVERY
    ]
    if short:
        print(f'\nToo few writes for a snapshot in each run: {"; ".join(short)}.')
