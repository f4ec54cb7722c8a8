"""`python -m benchmarks replicas`: what replicas cost the leader, and how soon they have a write.

Three voters and the replicas are processes of this host, without files. They share its cores, so
the delay includes the work of the other replicas. Without replicas, a follower is watched.
"""

import argparse
import statistics
from collections.abc import Sequence
from contextlib import closing

from benchmarks.processes import Members
from benchmarks.tables import describe_runs, format_values
from benchmarks.workers import Worker
from consensual.testing.free_ports import free_url

CALLERS = 100
COLUMNS = (
    "leader's CPU time per write, 1 caller, µs",
    f'the same, {CALLERS} callers',
    'from the call to a watch on a replica, p50 ms',
)


class WithReplicas(Members):
    """Three voters, which are the first `workers`, and their replicas."""

    def __init__(self) -> None:
        super().__init__()
        self._voters = [free_url() for _ in range(3)]
        self.workers += [Worker('replicas_node', url, *self._voters) for url in self._voters]

    def grow(self, replicas: int) -> None:
        """Start replicas, all at once, until there are so many. Wait until all nodes are ready."""
        while len(self.workers) < len(self._voters) + replicas:
            self.workers.append(Worker('replicas_node', free_url(), *self._voters))
        for worker in self.workers:
            worker.send('count')
        for worker in self.workers:
            worker.receive(seconds=240)


def measure(cluster: WithReplicas, writes: int) -> tuple[float, float, float]:
    """Return the figures of one run, in the order of `COLUMNS`."""
    leader, few = cluster.leader(), max(1, writes // 10)
    single = leader.call('write', rounds=writes)
    many = leader.call('write', rounds=few, callers=CALLERS)
    watcher = next(worker for worker in reversed(cluster.workers) if worker is not leader)
    count = max(worker.call('count') for worker in cluster.workers)  # all have caught up
    watcher.send('watch', first=count + 1, last=count + few)
    watched = leader.call('write', rounds=few, pause=0.02)
    if any(each['failed'] for each in (single, many, watched)) or not leader.call('is_leader'):
        raise SystemExit('a write has failed, or the leader has changed: use a quieter machine')
    return 1e6 * single['cpu'], 1e6 * many['cpu'], 1e3 * statistics.median(watcher.receive())


def main(arguments: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog='python -m benchmarks replicas', description=__doc__)
    parser.add_argument('--replicas', type=int, nargs='+', default=[0, 5, 20], metavar='N')
    parser.add_argument('--writes', type=int, default=1000, help='of one caller, in each run')
    parser.add_argument('--runs', type=int, default=3)
    options = parser.parse_args(arguments)
    print(f'| replicas ({describe_runs(options.runs)}) | {" | ".join(COLUMNS)} |')
    print('|---:' * (1 + len(COLUMNS)) + '|')
    with closing(WithReplicas()) as cluster:
        for replicas in sorted(options.replicas):
            cluster.grow(replicas)
            runs = [measure(cluster, options.writes) for _ in range(options.runs)]
            cells = (format_values([*values]) for values in zip(*runs, strict=True))
            print(f'| {replicas} | {" | ".join(cells)} |', flush=True)
    return 0
