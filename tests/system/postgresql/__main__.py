"""`python -m tests.system.postgresql`: lose PostgreSQL's primary, or the leader of Patroni's store.

Three hosts run PostgreSQL with Patroni, and a store of three members: etcd, or consensual. A client
inserts rows at the present primary. After all failures, each acknowledged row must be stored once,
and no two primaries may have acknowledged rows at the same time. The loss of a member of the store
alone must not change the primary.

Needs Linux, a user other than root, PostgreSQL, and the packages `patroni[etcd3]` and
`psycopg[binary]`; with --store etcd also the program etcd, version 3.4 or later.
"""

import argparse
import asyncio
import os
import signal
import statistics
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from random import Random
from secrets import token_hex

from tests.system.postgresql.experiment import Experiment, Loss
from tests.system.postgresql.hosts import Host, Passwords
from tests.system.postgresql.processes import Service
from tests.system.postgresql.stores import STORES


def main(arguments: Sequence[str]) -> int:
    """Print a line for each failure, and a summary; return 0 if nothing is wrong, else 1."""
    parser = argparse.ArgumentParser(
        prog='python -m tests.system.postgresql',
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument('--store', choices=STORES, default='consensual', help='(consensual)')
    parser.add_argument('--hosts-lost', type=int, default=3, help='losses of the primary (3)')
    parser.add_argument('--leaders-lost', type=int, default=3, help="of the store's leader (3)")
    parser.add_argument('--seed', type=int, default=1, help='seed of all random choices (1)')
    parser.add_argument(
        '--asynchronous',
        action='store_true',
        help='replicate asynchronously, which loses rows: this shows that losses are found',
    )
    parser.add_argument(
        '--witness',
        action='store_true',
        help='the third host has no database, only a member of the store',
    )
    options = parser.parse_args(arguments)
    if os.geteuid() == 0:
        parser.error('PostgreSQL refuses to run as root: run this as another user')
    with tempfile.TemporaryDirectory(prefix='postgresql-') as directory:
        try:
            return asyncio.run(run(Path(directory), options))
        except (KeyboardInterrupt, asyncio.CancelledError):
            print('interrupted; all processes are killed')
            return 1


async def run(folder: Path, options: argparse.Namespace) -> int:
    """Run the experiment in a folder; return the exit status."""
    task = asyncio.current_task()
    assert task is not None
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
    store = STORES[options.store](folder)
    passwords = Passwords(token_hex(16), token_hex(16))
    names = ('pg1', 'pg2') if options.witness else ('pg1', 'pg2', 'pg3')
    replication = {
        'synchronous_mode': not options.asynchronous,
        # The primary must not accept rows alone, unless there are only two.
        'synchronous_mode_strict': not options.asynchronous and not options.witness,
    }
    hosts = [Host(name, folder / name, store.members, passwords, replication) for name in names]
    random = Random(options.seed)
    standby = 'replica' if options.asynchronous else 'sync_standby'
    experiment = Experiment(hosts, store, passwords.postgres, random, standby=standby)
    kinds = ['host'] * options.hosts_lost + ['leader'] * options.leaders_lost
    random.shuffle(kinds)
    losses: dict[str, list[Loss]] = {'host': [], 'leader': []}
    begun = time.monotonic()
    try:
        async with experiment.running():
            print(f'complete after {time.monotonic() - begun:.0f} s', flush=True)
            for number, kind in enumerate(kinds, start=1):
                lose = experiment.lose_host if kind == 'host' else experiment.lose_leader
                loss = await lose()
                losses[kind].append(loss)
                print(f'{number:3}/{len(kinds)} {loss}', flush=True)
            errors = await experiment.errors()
    except Exception:
        show_logs([*store.members.values(), *(host.service for host in hosts)])
        raise
    for kind, found in losses.items():
        if found:
            print(f'{len(found)} times the {kind} was lost. {summary(found)}')
    accepted = len(experiment.accepted) + len(experiment.others)
    print(f'{accepted} inserts were acknowledged; {time.monotonic() - begun:.0f} s')
    for error in errors:
        print('BROKEN:', error)
    return 1 if errors else 0


def summary(losses: Sequence[Loss]) -> str:
    """Return the shortest, the median and the longest time of some losses."""
    return '; '.join(
        f'{meaning}: min {min(times):.2f} s, median {statistics.median(times):.2f} s, '
        f'max {max(times):.2f} s'
        for meaning, times in (
            ('next insert accepted', [loss.next for loss in losses]),
            ('longest pause', [loss.longest for loss in losses]),
        )
    )


def show_logs(services: Sequence[Service]) -> None:
    """Print the end of the output of each service."""
    for service in services:
        print(service.folder.name, *service.last_lines(20), sep='\n  ')


if __name__ == '__main__':
    sys.exit(main(sys.argv[1:]))
