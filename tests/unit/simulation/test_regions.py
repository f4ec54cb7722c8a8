"""A cluster works at the round trips that "Nodes at several sites" in the manual allows."""

from collections.abc import Callable
from dataclasses import dataclass, field

import pytest

from consensual import with_timeout
from consensual.collections import Counter, Queue
from consensual.testing import Simulation
from consensual.testing.simulation.node import SimulatedNode

ROUND_TRIP = 0.4
"""The limit for the default heartbeat, in seconds."""

pytestmark = pytest.mark.more


@dataclass
class Office:
    visits: Counter = field(default_factory=Counter)
    mails: Queue[str] = field(default_factory=Queue[str])


def spread_out(simulation: Simulation[Office], round_trip: float = ROUND_TRIP) -> None:
    def delay(_link: object, _exchange: object, deliver: Callable[[], None]) -> bool:
        simulation.timeline.call_later(round_trip / 2, deliver)
        return True

    simulation.network.intercept = delay


def start(simulation: Simulation[Office], voters: int, role: str) -> SimulatedNode[Office]:
    """Bootstrap a cluster, and return a node with that role."""
    names = [f'n{number}' for number in range(voters)]
    nodes = [simulation.add(name, peers=names) for name in names]
    if role == 'replica':
        nodes.append(simulation.add('replica', peers=names, voter=False))
    for node in nodes:
        node.call(node.node.ensure_linearizable(timeout=60)).result()
    return next(it for it in reversed(nodes) if (it is simulation.leader) == (role == 'leader'))


async def use_everything(node: SimulatedNode[Office]) -> int:
    """Make each kind of call with its default timeout; return the number of visits."""
    office = node.machine
    async with node.cluster.lock('door'):
        await office.visits.add(1)
    job = await office.mails.put('hello', keep=60)
    async with office.mails.take() as mail:
        assert mail == 'hello'
    assert (await office.mails.status(job)).state == 'done'
    return await office.visits.get()


@pytest.mark.parametrize('is_reliable', [False, True])
@pytest.mark.parametrize(('voters', 'role'), [(3, 'follower'), (5, 'follower'), (3, 'replica')])
def test_cluster_works_at_the_longest_round_trip(
    voters: int, role: str, *, is_reliable: bool
) -> None:
    with Simulation(
        Office, seed=1, snapshot_every=5, is_traced=False, compares_states=False
    ) as simulation:
        simulation.world.limits = {'has_reliable_links': is_reliable}
        spread_out(simulation)
        node = start(simulation, voters, role)
        leader, term = simulation.leader, node.status.term
        assert node.call(use_everything(node)).result() == 1

        history = simulation.world.checker.world_history
        installed = history.snapshots_installed
        new, operations = simulation.add('new'), node.node.operations
        node.call(operations.attach_nodes([new.url], voter=role != 'replica')).result()
        assert new.call(use_everything(new)).result() == 2
        assert history.snapshots_installed > installed
        node.call(operations.detach_nodes([new.url])).result()
        assert node.status.term == term

        simulation.isolate(leader.name)
        assert node.call(with_timeout(node.machine.visits.add, 15)(1)).result() == 3
        assert node.call(use_everything(node)).result() == 4


@pytest.mark.parametrize(
    ('voters', 'role', 'write', 'read'),
    [(3, 'leader', 1, 1), (3, 'follower', 2, 1), (5, 'follower', 2, 2), (3, 'replica', 2, 2)],
)
def test_calls_take_the_round_trips_that_the_manual_states(
    voters: int, role: str, write: int, read: int
) -> None:
    def count_round_trips(call) -> float:
        simulation.run(2)
        began = simulation.now
        node.call(call).result()
        return (simulation.now - began) / ROUND_TRIP

    with Simulation(Office, seed=1, is_traced=False) as simulation:
        spread_out(simulation)
        node = start(simulation, voters, role)
        visits = node.machine.visits
        node.call(visits.add(1)).result()  # opens the session
        assert count_round_trips(visits.add(1)) == pytest.approx(write, abs=0.2)
        assert count_round_trips(visits.get()) == pytest.approx(read, abs=0.2)
