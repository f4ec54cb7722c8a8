"""A part of `size`: checks that files and memory stop growing in a long run.

Three nodes with files in one process. Their state machines have a fixed number of keys, with values
of about 110 bytes.
"""

import argparse
import tempfile

from benchmarks import workers

TOLERANCE = 1.1
"""Maximum ratio of the size in the last quarter of a run to that in the second quarter."""


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the options of this part."""
    parser.add_argument(
        '--commands',
        type=int,
        default=1_000_000,
        metavar='N',
        help='commands of the long run; default 1000000',
    )
    parser.add_argument(
        '--keys',
        type=int,
        default=1_000,
        metavar='N',
        help='keys of the state machines in the long run; default 1000',
    )


def measure(commands: int, keys: int, directory: str) -> bool:
    """Print a table of samples; return whether files and memory stay bounded."""
    print('| commands | per second | p50 ms | p99 ms | longest ms ', end='')
    print('| files, MB | memory, MB | entries kept | snapshots |')
    print('|---:|---:|---:|---:|---:|---|---:|---|---|', flush=True)
    samples, result = [], {}
    with (
        tempfile.TemporaryDirectory(dir=directory) as folder,
        workers.follow('growth', commands, keys, folder) as lines,
    ):
        for line in lines:
            if 'done' in line:
                samples.append(line)
                print_row(line)
            else:
                result = line
    if not result.get('is_equal'):
        raise SystemExit('the run failed, or the states of the nodes differ')
    is_bounded = [
        check_growth('files', [max(sample['files']) for sample in samples]),
        check_growth('memory', [sample['resident'] for sample in samples]),
    ]
    return all(is_bounded)


def print_row(sample: dict) -> None:
    """Print a sample. Columns that differ between the nodes have one figure for each node."""
    times = (sample[name] / 1e3 for name in ('p50_us', 'p99_us', 'max_us'))
    p50, p99, longest = (f'{time:.1f}' for time in times)
    files = ' '.join(f'{size / 1e6:.1f}' for size in sample['files'])
    kept = ' '.join(f'{number:,}' for number in sample['kept'])
    snapshots = ' '.join(map(str, sample['snapshots']))
    print(
        f'| {sample["done"]:,} | {sample["per_second"]:,.0f} | {p50} | {p99} | {longest} '
        f'| {files} | {sample["resident"] / 1e6:.1f} | {kept} | {snapshots} |',
        flush=True,
    )


def check_growth(name: str, sizes: list[int]) -> bool:
    """Print and return whether the sizes stay bounded after the first half of the run."""
    quarter = len(sizes) // 4
    early, late = max(sizes[quarter : 2 * quarter]), max(sizes[-quarter:])
    is_bounded = late <= TOLERANCE * early
    result = 'bounded' if is_bounded else 'NOT bounded'
    print(
        f'{name}: {result}, at most {early / 1e6:.1f} MB in the second quarter of the run '
        f'and {late / 1e6:.1f} MB in the last'
    )
    return is_bounded
