"""`python -m benchmarks network`: three nodes with files on loopback, compared with other systems.

Each run measures all systems, one after another. Ratios compare the medians of all runs. etcd and
PySyncObj are only measured if they are installed. The floor is a replicated log without Raft: a
lower bound of the cost.
"""

import argparse
import operator
import platform
import statistics
import tempfile
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from os.path import realpath
from pathlib import Path
from typing import Any, NamedTuple

from benchmarks import limits
from benchmarks.durable import describe_runs, file_system
from benchmarks.systems import (
    INSTALL_ETCD_CLIENT,
    JSON_API,
    Consensual,
    ConsensualByGrpc,
    Etcd,
    EtcdByPython,
    Floor,
    FloorOfParts,
    PySyncObj,
    etcd_load_program,
)

PARTS = ('load', 'failover', 'sizes')
SIZES = (3, 5, 7)
SYSTEMS = {
    system.__name__: system
    for system in (Consensual, ConsensualByGrpc, Etcd, PySyncObj, Floor, FloorOfParts)
}

Figures = dict[tuple[str, str], list[float]]

COMPARISONS = {'≤': operator.le, '≥': operator.ge}


class Target(NamedTuple):
    """A ratio of two medians, or one median, and the limits that it should reach.

    row, column: of the median in the table of figures.
    baseline: column of the other median; None if the target is not a ratio.
    sign: a key of `COMPARISONS`.
    goal: the limit to reach.
    aim: a better value; None if there is none.
    """

    name: str
    row: str
    column: str
    baseline: str | None
    sign: str
    goal: float
    aim: float | None = None

    def cells(self, figures: Figures) -> tuple[str, str, str, str, str]:
        """Return the cells of the table row: name, measured value, goal, aim, and result."""
        value = self.value(figures)
        goal = f'{self.sign} {self.goal:g}'
        aim = '' if self.aim is None else f'{self.sign} {self.aim:g}'
        if value is None:
            return self.name, 'not measured', goal, aim, ''
        is_reached = COMPARISONS[self.sign]
        if self.aim is not None and is_reached(value, self.aim):
            result = 'aim reached'
        else:
            result = 'reached' if is_reached(value, self.goal) else 'not reached'
        return self.name, f'{value:.2f}', goal, aim, result

    def value(self, figures: Figures) -> float | None:
        """Return the median or the ratio; None if it was not measured."""
        columns = [self.column] if self.baseline is None else [self.column, self.baseline]
        medians = [
            statistics.median(values)
            for column in columns
            if (values := figures.get((self.row, column)))
        ]
        if len(medians) < len(columns):
            return None
        return medians[0] if self.baseline is None else medians[0] / medians[1]


INSIDE, OUTSIDE = 'consensual, in its leader', 'consensual, from outside'
TARGETS = (
    Target('one writer in the leader, p50 / etcd', '1 writer, p50 ms', INSIDE, 'etcd', '≤', 1.2, 1),
    Target('256 writers in the leader / etcd', '256 writers, /s', INSIDE, 'etcd', '≥', 3, 5),
    Target('256 writers by Client / etcd', '256 writers, /s', OUTSIDE, 'etcd', '≥', 3, 4),
    Target('256 readers by Client / etcd', '256 readers, /s', OUTSIDE, 'etcd', '≥', 6, 10),
    Target("256 writers by etcd's JSON API / etcd", JSON_API, OUTSIDE, 'etcd', '≥', 1.5, 2),
    Target('failover after SIGKILL, median, s', 'failover', 'Consensual', None, '≤', 0.1),
)


def main(arguments: Sequence[str]) -> int:
    """Run the benchmark and print tables; return the exit status."""
    parser = argparse.ArgumentParser(prog='python -m benchmarks network', description=__doc__)
    parser.add_argument('--runs', type=int, default=3, help='runs of each measurement; default 3')
    parser.add_argument('--seconds', type=float, default=3.0, help='duration of a run; default 3')
    parser.add_argument(
        '--trials', type=int, default=10, help='failovers of each system; default 10'
    )
    parser.add_argument(
        '--only',
        nargs='+',
        choices=PARTS,
        default=PARTS,
        metavar='PART',
        help=f'parts to run; default: {" ".join(PARTS)}',
    )
    parser.add_argument(
        '--systems',
        nargs='+',
        choices=SYSTEMS,
        default=[*SYSTEMS],
        metavar='SYSTEM',
        help=f'systems to measure; default: {" ".join(SYSTEMS)}',
    )
    parser.add_argument(
        '--directory',
        type=realpath,
        default='.',
        help='directory for files; default: current. /dev/shm is in memory, like a very fast disk',
    )
    options = parser.parse_args(arguments)
    systems = select_installed(options.systems)
    with tempfile.TemporaryDirectory(dir=options.directory) as name:
        directory = Path(name)
        print(f'Python {platform.python_version()}, {platform.machine()}; {options.directory} is')
        runs = describe_runs(options.runs)
        print(f'on {file_system(directory)}; {runs} of {options.seconds:g} s')
        measure = Measure(directory, options.seconds)
        figures: Figures = {}
        if 'load' in options.only:
            figures |= measure.loads(systems, options.runs)
        if 'failover' in options.only:
            figures |= measure.failovers(systems, options.trials)
        if 'sizes' in options.only:
            measure.sizes(options.runs)
        print_targets(figures)
    return 0


def select_installed(names: Sequence[str]) -> list[Any]:
    """Return the systems with these names that are installed; print how to install the others."""
    installed = []
    for name, system in SYSTEMS.items():
        if name not in names:
            continue
        if command := system.install_command():
            print(f'{name} is not measured; to install it: {command}')
        elif system is Etcd and etcd_load_program() is None:
            print(f'etcd is measured by a slower client; to use its own: {INSTALL_ETCD_CLIENT}')
            installed.append(EtcdByPython)
        else:
            installed.append(system)
    return installed


class Measure:
    """Runs systems with their files in a directory, and prints the figures."""

    def __init__(self, directory: Path, seconds: float) -> None:
        self.directory = directory
        self.seconds = seconds

    @contextmanager
    def running(self, system: Any, size: int = 3, **options: Any) -> Iterator[Any]:
        """Run a new, empty cluster of a system within the context."""
        with tempfile.TemporaryDirectory(dir=self.directory) as name:
            cluster = system(Path(name), size, **options)
            try:
                cluster.start()
                yield cluster
            finally:
                cluster.close()

    def loads(self, systems: Sequence[Any], runs: int) -> Figures:
        """Measure and print latency and throughput of all systems."""
        figures: Figures = defaultdict(list)
        for _ in range(runs):
            for name, value in limits.measure(self.directory).items():
                figures['limits', name.removesuffix('_us')].append(value / 1e3)
            for system in systems:
                for test in system.loads:
                    with self.running(system, **test.options) as cluster:
                        for row, column, operation, callers, figure in test.measurements:
                            summary = cluster.call(operation, callers=callers, seconds=self.seconds)
                            figures[row, column].append(summary[figure])
        print_table(figures)
        return figures

    def failovers(self, systems: Sequence[Any], trials: int) -> Figures:
        """Kill leaders; print the time until a write is acknowledged again."""
        print('\n| failover, s | median | slowest | all |\n|---|---:|---:|---|')
        durations = {system: [] for system in systems if system.can_fail_over}
        for _ in range(trials):
            for system, seconds in durations.items():
                with self.running(system) as cluster:
                    cluster.call('write', callers=16, seconds=1.0)
                    killed_at = cluster.kill_leader()
                    seconds.append(cluster.acknowledged_at() - killed_at)
        for system, seconds in durations.items():
            all_seconds = ' '.join(f'{each:.2f}' for each in sorted(seconds))
            print(
                f'| {system.__name__} | {statistics.median(seconds):.2f} | {max(seconds):.2f} '
                f'| {all_seconds} |'
            )
        return {('failover', system.__name__): seconds for system, seconds in durations.items()}

    def sizes(self, runs: int) -> None:
        """Measure and print the throughput of clusters with 3, 5 and 7 nodes."""
        print('\n| nodes | 256 writers in the leader, /s | 256 writers by Client, /s |')
        print('|---:|---:|---:|')
        for size in SIZES:
            figures: Figures = defaultdict(list)
            for _ in range(runs):
                with self.running(Consensual, size) as cluster:
                    for operation in ('write', 'client write'):
                        summary = cluster.call(operation, callers=256, seconds=self.seconds)
                        figures[operation, ''].append(summary['per_second'])
            inside, outside = (statistics.median(values) for values in figures.values())
            print(f'| {size} | {inside:,.0f} | {outside:,.0f} |', flush=True)


def format_values(values: list[float]) -> str:
    """Return the median, the minimum and the maximum as text."""
    median = statistics.median(values)
    digits = 0 if median >= 100 else 2
    return f'{median:,.{digits}f} ({min(values):,.{digits}f} to {max(values):,.{digits}f})'


def print_table(figures: Figures) -> None:
    """Print a row for each measurement, a column for each system."""
    columns = list(dict.fromkeys(column for row, column in figures if row != 'limits'))
    print('\n| |' + '|'.join(columns) + '|\n|---|' + '---:|' * len(columns))
    for row in dict.fromkeys(row for row, _ in figures if row != 'limits'):
        cells = [figures.get((row, column)) for column in columns]
        print(
            f'| {row} | ' + ' | '.join(format_values(cell) if cell else '' for cell in cells) + ' |'
        )
    disk = ', '.join(
        f'{name} {statistics.median(values):.3f} ms'
        for (row, name), values in figures.items()
        if row == 'limits'
    )
    print(f'\nThe disk: {disk}.')


def print_targets(figures: Figures) -> None:
    """Print the targets, and whether they were reached."""
    print('\n| | measured | to reach | aim | result |\n|---|---:|---:|---:|---|')
    for target in TARGETS:
        print(f'| {" | ".join(target.cells(figures))} |')
    print(flush=True)
