"""Compound faults: several faults that hit one node, or one membership change, at the same time.

`draw_schedule` picks the target and the time of most faults independently. So a node rarely has
three faults at once, and a leader rarely has to decide about several learners in one step.

Compound faults start after the cluster has recovered from the random faults. So they usually find
a leader, and they do not change what a seed does up to that point.
"""

from collections.abc import Callable
from random import Random

from consensual.testing import faults
from consensual.testing.invariants.liveness import state_of
from consensual.testing.simulation.network import Link
from consensual.testing.simulation.node import SimulatedNode
from consensual.testing.simulation.simulation import Simulation

STEP_TIMEOUT = 3.0
"""Seconds to wait for an election or a membership change. After that, the faults go on anyway."""

LEADERS_SHARE = 0.75
"""The part of a short timeout that a caller passes on to the leader; see `leaders_timeout`."""

MIN_VOTERS = 3
"""With fewer voters, an isolated leader could have no successor."""


def run_compound_faults(simulation: Simulation, count: int, submit: Callable[[int], None]) -> None:
    """Inject up to `count` compound faults in turn. Stop early if the cluster has no leader.

    submit: submits that many commands to the leader.
    """
    random = simulation.world.random('compound faults')
    for _ in range(count):
        simulation.run_until(lambda: simulation.leader is not None, STEP_TIMEOUT)
        leader = simulation.leader
        if leader is None:
            return
        submit(random.randint(1, 8))
        if len(leader.status.voters) < MIN_VOTERS or random.random() < 0.5:
            _disturb_group_join(simulation, leader, random)
        else:
            _depose_and_reconnect(simulation, leader, random)


def _depose_and_reconnect(simulation: Simulation, leader: SimulatedNode, random: Random) -> None:
    """Isolate a leader with uncommitted entries. Reconnect it one way, stall its disk, and heal.

    If the node can send before it can receive, the stall delays its new term. Otherwise the node
    may have stored that term, and still have its conflicting entries.
    """
    election_timeout = state_of(leader).settings.election_timeout
    links = simulation.isolate(leader.name)
    simulation.run_until(lambda: simulation.leader not in (None, leader), STEP_TIMEOUT)
    simulation.run(random.uniform(0, 3) * election_timeout)
    inward = [(source, target) for source, target in links if target == leader.name]
    outward = [link for link in links if link not in inward]
    first, second = random.sample((inward, outward), 2)
    _mend(simulation, first)
    simulation.run(random.uniform(0.3, 1) * election_timeout)
    _inject(simulation, faults.StallDisk(leader.name, 2 * election_timeout))
    _inject(simulation, faults.TakeSnapshot(leader.name))  # only a write reveals the stall
    simulation.run(random.uniform(0.3, 1) * election_timeout)
    _mend(simulation, second)
    simulation.run(2 * election_timeout)


def _disturb_group_join(simulation: Simulation, leader: SimulatedNode, random: Random) -> None:
    """Attach several new nodes in one call with a short timeout, and let one fail as a learner."""
    election_timeout = state_of(leader).settings.election_timeout
    group = [simulation.add(f'j{len(simulation.names)}') for _ in range(random.randint(2, 3))]
    # The leader adds the learners at once, and waits an election timeout for the slow ones. Let the
    # call expire close to either moment, so that two decisions can fall into one step.
    time_to_catch_up = (random.choice((0, 1, 1, 1)) + random.uniform(0.001, 0.1)) * election_timeout
    timeout = time_to_catch_up / LEADERS_SHARE
    attaching = leader.attach_nodes(*(node.name for node in group), timeout=timeout)
    simulation.run_until(lambda: bool(leader.status.learners), STEP_TIMEOUT)
    kind = random.choice((faults.Isolate, faults.Pause, faults.Crash, faults.StallDisk))
    _inject(simulation, kind(random.choice(group).name, random.uniform(0.5, 3) * election_timeout))
    simulation.run_until(lambda: attaching.is_done, STEP_TIMEOUT)
    simulation.run(election_timeout)
    # A cluster that kept growing would make the run slow.
    voters = leader.status.voters
    joined = [node.name for node in group if node.url in voters]
    if joined and len(voters) - len(joined) >= MIN_VOTERS:
        detaching = leader.detach_nodes(*joined)
        simulation.run_until(lambda: detaching.is_done, STEP_TIMEOUT)


def _mend(simulation: Simulation, links: list[Link]) -> None:
    simulation.world.note(f'mend {links}')
    simulation.network.mend(links)


def _inject(simulation: Simulation, fault: faults.Fault) -> None:
    simulation.world.note(repr(fault))
    fault.inject(simulation)
