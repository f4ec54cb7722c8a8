"""Promotion, demotion and faults of replicas, and random schedules of them.

`draw_schedule` does not generate these, so the seeds of clusters without replicas keep their runs.
"""

from collections.abc import Callable, Sequence
from random import Random

from consensual.testing import faults
from consensual.testing.faults.fault import LEADER, Fault, find_running
from consensual.testing.simulation.simulation import Simulation


class Promote(Fault, frozen=True):
    """Make the replica `name` a voter. The member `by` receives the request."""

    by: str
    name: str

    def inject(self, simulation: Simulation) -> None:
        """See `Fault`."""
        if host := find_running(simulation, self.by):
            host.promote(self.name)


class Demote(Fault, frozen=True):
    """Make the voter `name` a replica, even while it is down, if at least two voters remain."""

    by: str
    name: str

    def inject(self, simulation: Simulation) -> None:
        """See `Fault`."""
        host = find_running(simulation, self.by)
        voter = find_running(simulation, self.name)
        if host is not None and len(host.status.voters) > 2:
            host.demote(self.name if voter is None else voter.name)


class IsolateWithReplicas(Fault, frozen=True):
    """Cut a node and all replicas off from the other voters. Their side must decide nothing."""

    name: str
    seconds: float

    def inject(self, simulation: Simulation) -> None:
        """See `Fault`."""
        if node := find_running(simulation, self.name):
            urls = node.url, *node.status.replicas
            side = tuple(each.name for each in simulation if each.url in urls)
            others = tuple(name for name in simulation.names if name not in side)
            faults.Partition((side, others), self.seconds).inject(simulation)


def draw_replica_faults(
    random: Random, voters: Sequence[str], replicas: Sequence[str], seconds: float
) -> list[tuple[float, Fault]]:
    """Generate faults with their times, for nodes that start with these roles."""
    names = [*voters, *replicas]

    def anyone() -> str:
        return LEADER if random.random() < 0.4 else random.choice(names)

    def replica() -> str:
        return random.choice(replicas)

    def duration() -> float:
        return random.choice((0.05, 1.0, 4.0)) * random.uniform(0.5, 1.5)

    kinds: list[tuple[int, Callable[[], Fault]]] = [
        (4, lambda: Promote(anyone(), random.choice(names))),
        (4, lambda: Demote(anyone(), anyone())),
        (2, lambda: IsolateWithReplicas(anyone(), duration())),
        (2, lambda: faults.Crash(replica(), duration(), with_disk=random.random() < 0.5)),
        (1, lambda: faults.Stop(replica(), duration())),
        (1, lambda: faults.Isolate(replica(), duration())),
        (1, lambda: faults.LoseDiskTemporarily(replica(), duration())),
        (1, lambda: faults.LoseEntries(replica(), random.randint(1, 5), duration())),
    ]
    weights, generators = zip(*kinds, strict=True)
    schedule = []
    at = 0.0
    while (at := at + random.expovariate(1.0)) < seconds:
        schedule.append((round(at, 4), random.choices(generators, weights)[0]()))
    return schedule
