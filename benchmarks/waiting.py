"""`python -m benchmarks waiting`: watchers, queues and locks in three processes, beside ZooKeeper.

Each run makes all measurements, one after another. Ratios compare the medians of all runs. kazoo's
`LockingQueue` is only measured if kazoo and ZooKeeper are installed, and etcd's lock only if etcd
and its Go client are.
"""

import argparse
import statistics
import tempfile
import time
from collections import defaultdict
from collections.abc import Sequence
from contextlib import ExitStack, closing
from os.path import realpath
from pathlib import Path

from benchmarks import limits
from benchmarks.host import file_system
from benchmarks.network_systems import GRPC, Etcd
from benchmarks.tables import Figures, Ratio, describe_runs, format_values, print_ratios
from benchmarks.waiting_systems import Clusters, Stores, ZooKeeper, run_jobs, run_together
from consensual.raft.commands.built_in import RENEW_LEASES

PARTS = ('idle', 'latency', 'cost', 'locks', 'jobs')

IDLE_WORKERS = 100
FEW, MANY = '4 workers', '400 workers'
WORKERS = {FEW: 4, MANY: 400}
"""The numbers of workers for the cost of a job, by column."""

CALLERS = {'1 caller': 1, **{f'{number} callers': number for number in (4, 10, 40, 200)}}
"""The numbers of callers that want the same lock, by column."""

RACING = (1, 4, 40)
"""The numbers of workers for the comparison with kazoo."""

OURS, KAZOO = 'consensual', 'kazoo, the faster form'
KAZOO_FORMS = {'kazoo, a session per process': True, 'kazoo, a session per worker': False}

COMMAND, WATCHER, WAITER = 'the command', 'to the watcher', 'to the waiter'
AFTER_PUT = 'of that, after `put` has returned'
ON_LEADER, ON_FOLLOWER = 'a change on the leader, p50 ms', 'a change on a follower, p50 ms'
COMMANDS, ENTRIES = 'commands per job', 'entries per job'
BY_CLUSTER, BY_CLIENT = 'turns of a lock by Cluster, /s', 'turns of a lock by Client, /s'
IN_STORE = 'turns of a lock in the store, /s'
IN_ETCD = "turns of etcd's lock, /s"
STORE_CPU = "a turn in the store, the leader's CPU ms"
IDLE = f'{IDLE_WORKERS} waiting workers'
OTHERS = 'other commands'


def jobs_row(workers: int) -> str:
    return f'jobs/s with {workers} {"worker" if workers == 1 else "workers"}'


RATIOS = (
    *(
        Ratio(f'from {place} {column} / the command', row, column, COMMAND)
        for place, row in (('the leader', ON_LEADER), ('a follower', ON_FOLLOWER))
        for column in (WATCHER, WAITER)
    ),
    *(Ratio(f'{row}, {MANY} / {FEW}', row, MANY, FEW) for row in (COMMANDS, ENTRIES)),
    *(
        Ratio(f'a lock by {kind}, {column} / 1 caller', row, column, '1 caller')
        for kind, row in (('Cluster', BY_CLUSTER), ('Client', BY_CLIENT))
        for column in [*CALLERS][1:]
    ),
    Ratio(
        'CPU time of a turn in the store, 200 / 10 callers', STORE_CPU, '200 callers', '10 callers'
    ),
    *(Ratio(f'{row} / kazoo', row, OURS, KAZOO) for row in map(jobs_row, RACING)),
)


def main(arguments: Sequence[str]) -> int:
    """Run the benchmark and print tables; return the exit status."""
    options = parse(arguments)
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=options.directory)))
        runs = describe_runs(options.runs)
        print(f'Files on {file_system(directory)}; {runs} of {options.seconds:g} s.')
        disk = limits.measure(directory)
        clusters = stack.enter_context(closing(Clusters(directory)))
        clusters.start()
        measure = Measure(clusters, options.seconds, options.samples)
        if 'idle' in options.only:
            measure.idle(options.idle)
        if 'locks' in options.only:
            measure.stores = stack.enter_context(closing(Stores(directory)))
            measure.stores.start()
        if 'locks' in options.only and not options.alone:
            if command := Etcd.install_command(GRPC):
                print(f"etcd's lock is not measured; to install it: {command}")
            else:
                measure.etcd = stack.enter_context(closing(Etcd(directory)))
                measure.etcd.start()
        if 'jobs' in options.only and not options.alone:
            if command := ZooKeeper.install_command():
                print(f'kazoo is not measured; to install it: {command}')
            else:
                measure.zookeeper = stack.enter_context(closing(ZooKeeper(directory)))
                measure.zookeeper.start()
                # Java compiles what runs often, so the servers become faster at first.
                run_together(measure.zookeeper.workers, 'warm_up', 24, options.warm_up)
        for _ in range(options.runs):
            for part in PARTS[1:]:
                if part in options.only:
                    getattr(measure, part)()
    print_tables(measure.figures)
    print(f'\nThe disk: fdatasync {disk["fdatasync_us"] / 1e3:.3f} ms.')
    print_comparisons(measure.figures)
    return 0


def parse(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog='python -m benchmarks waiting', description=__doc__)
    add = parser.add_argument
    add('--runs', type=int, default=3, help='runs of each measurement; default 3')
    add('--seconds', type=float, default=1.5, help='duration for locks and jobs; default 1.5')
    add('--samples', type=int, default=20, help='single changes or jobs in a run; default 20')
    add('--idle', type=float, default=10.0, help='seconds for the idle cluster; default 10')
    add('--warm-up', type=float, default=30.0, help='seconds of load for ZooKeeper; default 30')
    add('--alone', action='store_true', help='do not measure kazoo and etcd')
    add(
        '--only',
        nargs='+',
        choices=PARTS,
        default=PARTS,
        metavar='PART',
        help=f'parts to run; default: {" ".join(PARTS)}',
    )
    add('--directory', type=realpath, default='.', help='directory for files; default: current')
    return parser.parse_args(arguments)


class Measure:
    """Has a method for each of `PARTS`, which adds the figures of one run."""

    def __init__(self, clusters: Clusters, seconds: float, samples: int) -> None:
        self.clusters, self.seconds, self.samples = clusters, seconds, samples
        self.stores: Stores | None = None
        self.etcd: Etcd | None = None
        self.zookeeper: ZooKeeper | None = None
        self.figures: Figures = defaultdict(list)

    def idle(self, seconds: float) -> None:
        """Count what is written while workers wait, and there is no job."""
        leader = self.clusters.leader()
        with self.clusters.waiting_workers(IDLE_WORKERS, jobs=0):
            # For a few seconds, the nodes compare the results of the commands that opened leases.
            time.sleep(seconds)
            leader.call('written')
            begin = time.monotonic()
            time.sleep(seconds)
            written = leader.call('written')
            elapsed = time.monotonic() - begin
        renewals = written['commands'].pop(RENEW_LEASES, 0)
        if written['commands']:
            print(f'the idle cluster also wrote: {written["commands"]}')
        self.figures[IDLE, 'entries, /s'].append(written['entries'] / elapsed)
        self.figures[IDLE, 'renewals, /s'].append(renewals / elapsed)
        self.figures[IDLE, OTHERS].append(sum(written['commands'].values()))

    def latency(self) -> None:
        """Measure from the start of a call until a caller on another node, a follower, goes on."""
        leader, follower, observer = self.clusters.leader_first()
        kinds = (WATCHER, 'expect_flag', 'set_flag'), (WAITER, 'expect_job', 'put_job')
        for row, source in (ON_LEADER, leader), (ON_FOLLOWER, follower):
            seconds = defaultdict(list)
            for column, expect, change in kinds * self.samples:
                observer.call(expect)
                observer.send('arrival')
                source.send(change)
                arrived_at = observer.receive()  # first, so that this process sleeps until then
                begin, end = source.receive()
                if column == WATCHER:
                    seconds[COMMAND].append(end - begin)
                seconds[column].append(arrived_at - begin)
                if column == WAITER:
                    seconds[AFTER_PUT].append(arrived_at - end)
            for column, values in seconds.items():
                self.figures[row, column].append(1e3 * statistics.median(values))

    def cost(self) -> None:
        """Count what is written for jobs that come one by one, so that all workers want each."""
        leader = self.clusters.leader()
        for column, workers in WORKERS.items():
            with self.clusters.waiting_workers(workers, jobs=self.samples):
                leader.call('written')
                leader.call('put_one_by_one', number=self.samples)
                self.clusters.wait_until_waiting(workers)
                written = leader.call('written')
            self.figures[COMMANDS, column].append(sum(written['commands'].values()) / self.samples)
            self.figures[ENTRIES, column].append(written['entries'] / self.samples)

    def locks(self) -> None:
        """Count the turns of one lock. A single caller is on the leader, where it is fastest."""
        for row in BY_CLUSTER, BY_CLIENT:
            for column, callers in CALLERS.items():
                workers = self.clusters.leader_first()
                turns, elapsed = run_together(
                    workers, 'lock', callers, self.seconds, by_client=row == BY_CLIENT
                )
                self.figures[row, column].append(turns / elapsed)
        if self.stores is not None:
            self._locks_in_store(self.stores)

    def _locks_in_store(self, stores: Stores) -> None:
        for column, callers in CALLERS.items():
            leader = stores.leader()
            used = leader.call('cpu_time')
            turns, elapsed = run_together(
                self.clusters.workers, 'lock_in_store', callers, self.seconds, urls=stores.urls
            )
            self.figures[IN_STORE, column].append(turns / elapsed)
            self.figures[STORE_CPU, column].append(1e3 * (leader.call('cpu_time') - used) / turns)
            if self.etcd is not None:
                result = self.etcd.call(GRPC, 'lock', callers=callers, seconds=self.seconds)
                self.figures[IN_ETCD, column].append(result['per_second'])

    def jobs(self) -> None:
        """Count jobs, in turns with kazoo. Each worker adds a job, takes one and finishes it.

        So the queue stays short, which suits kazoo: it lists the whole queue to find a job.
        """
        for workers in RACING:
            row = jobs_row(workers)
            # A single worker is on a follower in both systems: ZooKeeper elects a higher number.
            jobs, elapsed = run_jobs(self.clusters.leader_first()[::-1], workers, self.seconds)
            self.figures[row, OURS].append(jobs / elapsed)
            if self.zookeeper is None:
                continue
            for column, shares_session in KAZOO_FORMS.items():
                jobs, elapsed = run_jobs(
                    self.zookeeper.workers, workers, self.seconds, shares_session=shares_session
                )
                self.figures[row, column].append(jobs / elapsed)


def print_tables(figures: Figures) -> None:
    """Print a row for each measurement. Rows with the same columns share a table."""
    rows: dict[str, dict[str, str]] = defaultdict(dict)
    for (row, column), values in figures.items():
        rows[row][column] = format_values(values) if len(values) > 1 else f'{values[0]:,.2f}'
    columns: list[str] = []
    for row, cells in rows.items():
        if columns != [*cells]:
            columns = [*cells]
            print(f'\n| | {" | ".join(columns)} |\n|---|' + '---:|' * len(columns))
        print(f'| {row} | {" | ".join(cells.values())} |')


def print_comparisons(figures: Figures) -> None:
    """Print the ratios. Of kazoo's forms, the faster one counts."""
    figures = dict(figures)
    for row in map(jobs_row, RACING):
        if forms := [figures[row, form] for form in KAZOO_FORMS if (row, form) in figures]:
            figures[row, KAZOO] = max(forms, key=statistics.median)
    print_ratios('comparison', RATIOS, figures)
