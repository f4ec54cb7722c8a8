"""Restarts of nodes under another URL, and random schedules of them.

`draw_schedule` does not generate these, so the seeds of other scenarios keep their runs.
"""

from collections.abc import Sequence
from random import Random

from consensual.testing.faults.fault import LEADER, Fault, find_running
from consensual.testing.simulation.names import url_of
from consensual.testing.simulation.simulation import Simulation

PATHS = '', '/v1', '/v2'
"""A node that joins is stored with its present path, so each of them can be the stored one."""


class Move(Fault, frozen=True):
    """Restart a node with another path in its URL.

    unreached: seconds for which no other URL leads to it. Afterwards all do, as through a proxy.
    """

    name: str
    path: str
    unreached: float

    def inject(self, simulation: Simulation) -> None:
        """See `Fault`."""
        node = find_running(simulation, self.name)
        if node is None:
            return
        url = simulation.world.moved[node.name] = url_of(node.name).with_path(self.path)
        node.restart()
        only_urls = simulation.network.only_urls
        only_urls[node.name] = url
        simulation.timeline.call_later(self.unreached, only_urls.pop, node.name, None)


def draw_moves(random: Random, names: Sequence[str], seconds: float) -> list[tuple[float, Fault]]:
    """Generate moves with their times. Now and then all nodes move at once."""
    schedule: list[tuple[float, Fault]] = []
    at = 0.0
    while (at := at + random.expovariate(0.5)) < seconds:
        moving = random.choices(([LEADER], [random.choice(names)], names), (2, 4, 1))[0]
        for name in moving:
            unreached = random.choice((0.0, 0.0, 1.0, 5.0))
            schedule.append((round(at, 4), Move(name, random.choice(PATHS), unreached)))
    return schedule
