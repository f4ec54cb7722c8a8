"""`python -m tests.system.crashes`: kill a cluster, damage its files, or crash simulated nodes.

After each failure, no acknowledged command may be lost or applied twice.
"""

import argparse
import asyncio
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from random import Random

from tests.system.crashes.boundaries import NAMES, all_modes, crash_at_every_write
from tests.system.crashes.damaging import Round, damage_repeatedly
from tests.system.crashes.killing import Kill, draw_moments, kill_repeatedly


def main(arguments: Sequence[str]) -> int:
    """Print a line for each kill, round or node; return 0 if nothing was lost, else 1."""
    parser = argparse.ArgumentParser(prog='python -m tests.system.crashes', description=__doc__)
    parser.add_argument('--kills', type=int, default=200, help='number of kills (200)')
    parser.add_argument('--seed', type=int, default=1, help='seed of all random choices (1)')
    parser.add_argument(
        '--damage',
        type=int,
        metavar='ROUNDS',
        help='instead, damage the files of a stopped node and start it again, in so many rounds',
    )
    parser.add_argument(
        '--boundaries',
        action='store_true',
        help='instead, crash simulated nodes at every write of a scripted run, in every mode',
    )
    options = parser.parse_args(arguments)
    begun = time.monotonic()
    try:
        if options.boundaries:
            summary = crash_at_all_writes()
        elif options.damage is not None:
            summary = damage(options.damage, options.seed)
        else:
            summary = kill(options.kills, options.seed)
    except AssertionError as error:
        print('BROKEN', error, *getattr(error, '__notes__', ()), sep='\n')
        return 1
    print(f'{summary}; {time.monotonic() - begun:.0f} s')
    return 0


def kill(kills: int, seed: int) -> str:
    """Kill a cluster `kills` times, and restart it with the same files. Raises `Broken`."""
    number = 0

    def report(kill: Kill) -> None:
        nonlocal number
        number += 1
        print(f'kill {number:3} {kill}', flush=True)

    moments = draw_moments(Random(seed), kills)
    with tempfile.TemporaryDirectory() as directory:
        return str(asyncio.run(kill_repeatedly(Path(directory), moments, report=report)))


def damage(rounds: int, seed: int) -> str:
    """Damage the files of one cluster, once in each round. Raises `Broken`."""

    def report(damaged: Round) -> None:
        print(damaged, flush=True)

    with tempfile.TemporaryDirectory() as directory:
        running = damage_repeatedly(Path(directory), Random(seed), rounds, report=report)
        return str(asyncio.run(running))


def crash_at_all_writes() -> str:
    """Crash every node of a scripted run at each of its writes, in every way.

    Raises `AssertionError`.
    """
    roles: Counter[str] = Counter()
    runs = 0
    for name in NAMES:
        result = crash_at_every_write(name, all_modes)
        roles += result.roles
        runs += result.runs
        writes = ', '.join(f'{count} in life {life}' for life, count in result.writes.items())
        print(f'{name}: writes: {writes}; {result.runs} runs', flush=True)
    by_role = ', '.join(f'{count} as {role}' for role, count in roles.most_common())
    return f'{sum(roles.values())} write boundaries ({by_role}), {runs} runs'


if __name__ == '__main__':
    sys.exit(main(sys.argv[1:]))
