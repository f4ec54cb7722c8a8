"""`python -m benchmarks durable`: three nodes with files in one process, compared with the disk.

Each run also measures the disk, before and after the nodes. Ratios compare figures of the same run.
"""

import argparse
import statistics
import tempfile
from collections.abc import Sequence
from os.path import realpath
from pathlib import Path

from benchmarks import workers
from benchmarks.host import file_system
from benchmarks.tables import describe_runs

NUMBERS = {'sequential': 5_000, 'closed64': 50_000, 'burst': 20_000}
"""Number of commands in one run, by mode: see `load.run`."""

MODES = 'sequential: one caller; closed64: 64 callers; burst: all commands at once; default: all'
"""The help for --modes."""

LIMITS = 'fdatasync_us', 'commit_us', 'three_commits_us'
"""Figures of the disk: see `limits.measure`."""


def main(arguments: Sequence[str]) -> int:
    """Run the benchmark and print a table; return the exit status."""
    parser = argparse.ArgumentParser(prog='python -m benchmarks durable', description=__doc__)
    parser.add_argument('--runs', type=int, default=5, help='runs of each mode; default 5')
    parser.add_argument(
        '--modes', nargs='+', choices=NUMBERS, default=[*NUMBERS], metavar='MODE', help=MODES
    )
    parser.add_argument('--commands', type=int, help='commands in one run; default: by mode')
    parser.add_argument(
        '--directory', type=realpath, default='.', help='directory for files; default: current'
    )
    options = parser.parse_args(arguments)
    with tempfile.TemporaryDirectory(dir=options.directory) as directory:
        kind = file_system(Path(directory))
        if kind in ('tmpfs', 'ramfs'):  # a ratio to the time of a sync would be meaningless
            raise SystemExit(
                f'{directory} is on {kind}, where a sync does nothing: pass --directory with a '
                'folder on a disk'
            )
        print(f'Files on {kind}; {describe_runs(options.runs)}.')
        print(
            '| mode | commands | per second | p50 µs | p99 µs | commands per sync | '
            'syncs per node | fdatasync µs | commit µs | 3 commits µs | p50 / fdatasync '
            '| p50 / commit | p50 / 3 commits |'
        )
        print('|---|' + '---:|' * 12, flush=True)
        for mode in options.modes:
            number = options.commands or NUMBERS[mode]
            runs = [workers.run('durable', mode, number, directory) for _ in range(options.runs)]
            print_row(mode, number, runs)
    return 0


def print_row(mode: str, number: int, runs: list[dict]) -> None:
    """Print medians of all runs. Ratios are computed for each run first."""
    if any('error' in figures or not figures['applied_everywhere'] for figures in runs):
        raise SystemExit(f'a run failed, or a node lacks commands: {mode} {number}: {runs}')

    def median(name: str) -> float:
        return statistics.median(figures[name] for figures in runs)

    def ratio(limit: str) -> float:
        return statistics.median(figures['p50_us'] / figures[limit] for figures in runs)

    ratios = '- | - | -'
    if mode != 'burst':  # in a burst, each command waits for all commands before it
        ratios = ' | '.join(f'{ratio(limit):.1f}' for limit in LIMITS)
    syncs = statistics.median(sync for figures in runs for sync in figures['syncs'])
    commands = statistics.median(
        written / sync
        for figures in runs
        for written, sync in zip(figures['commands'], figures['syncs'], strict=True)
    )
    print(
        f'| {mode} | {number:,} | {median("per_second"):,.0f} | {median("p50_us"):,.0f} '
        f'| {median("p99_us"):,.0f} | {commands:,.1f} | {syncs:,.0f} '
        f'| {" | ".join(f"{median(limit):.0f}" for limit in LIMITS)} | {ratios} |',
        flush=True,
    )
