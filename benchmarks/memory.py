"""`python -m benchmarks memory`: three nodes without files, in one process."""

import argparse
import statistics
from collections import defaultdict
from pathlib import Path

from benchmarks import workers
from benchmarks.durable import MODES
from benchmarks.tables import describe_runs, format_values

NUMBERS = 1_000, 20_000, 100_000


def main(arguments: list[str]) -> int:
    """Run the benchmark and print its tables; return the exit status."""
    parser = argparse.ArgumentParser(prog='python -m benchmarks memory', description=__doc__)
    parser.add_argument('--runs', type=int, default=3, help='runs of each measurement; default 3')
    parser.add_argument(
        '--numbers',
        type=int,
        nargs='+',
        default=NUMBERS,
        metavar='N',
        help='commands in one run; default: 1000 20000 100000',
    )
    parser.add_argument(
        '--modes',
        nargs='+',
        default=['sequential', 'closed64', 'burst'],
        metavar='MODE',
        help=MODES,
    )
    parser.add_argument(
        '--original',
        type=Path,
        metavar='DIRECTORY',
        help='also measure 0.2.3, from `pip install --target DIRECTORY consensual==0.2.3`',
    )
    options = parser.parse_args(arguments)
    if options.original and not (options.original / 'consensual-0.2.3.dist-info').is_dir():
        parser.error(
            f'{options.original} does not contain consensual 0.2.3. '
            'Install it with `pip install --target DIRECTORY consensual==0.2.3`'
        )
    print(f'In memory; {describe_runs(options.runs)}.\n')
    print('| mode | commands | per second | p50 µs | p99 µs | `@command` |')
    print('|---|' + '---:|' * 5, flush=True)
    for mode in options.modes:
        for number in options.numbers:
            nodes, objects = [], []
            for _ in range(options.runs):
                nodes.append(workers.run('memory_node', mode, number))
                objects.append(workers.run('memory_objects', mode, number))
            print_row(mode, number, nodes, objects)
    print_steps(options.runs, options.original)
    return 0


def print_steps(runs: int, original: Path | None) -> None:
    """Print what forming a cluster and a lone command cost. The versions take turns."""
    versions: dict[str, list[Path]] = {'current': []}
    if original is not None:
        versions['0.2.3'] = [original.resolve()]
    samples = defaultdict(lambda: defaultdict(list))
    for _ in range(runs):
        for version, arguments in versions.items():
            figures = workers.run('memory_steps', *arguments)
            if 'error' in figures and arguments:  # a call of 0.2.3 now and then finds no leader
                figures = workers.run('memory_steps', *arguments)
            if 'error' in figures:
                raise SystemExit(f'a run failed ({version}): {figures["error"]}')
            for step, times in figures.items():
                samples[step][version].append(times)
    print('\n| step | version | CPU time, ms | elapsed time, ms |\n|---|---|---:|---:|')
    for step, by_version in samples.items():
        for version, times in by_version.items():
            cells = ' | '.join(format_values(list(each)) for each in zip(*times, strict=True))
            print(f'| {step} | {version} | {cells} |')


def print_row(mode: str, number: int, nodes: list[dict], objects: list[dict]) -> None:
    """Print the medians of all runs. The ratio is computed for each run first.

    objects: the figures for commands that are methods of a replicated object. Their time is shown
        as a multiple of that of `Node.enqueue`.
    """
    if any('error' in figures or not figures['applied_everywhere'] for figures in nodes + objects):
        raise SystemExit(f'a run failed, or a node lacks commands: {mode}: {nodes + objects}')
    medians = ' | '.join(
        f'{statistics.median(figures[name] for figures in nodes):,.0f}'
        for name in ('per_second', 'p50_us', 'p99_us')
    )
    overhead = statistics.median(
        one['per_second'] / other['per_second'] for one, other in zip(nodes, objects, strict=True)
    )
    print(f'| {mode} | {number:,} | {medians} | {overhead:.2f} |', flush=True)
