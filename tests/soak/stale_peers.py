"""Simulates a cluster whose members are replaced and lose their disks, while their lists go stale.

A new node lists itself and one member, and no list is updated until a node's obstacle asks for it.
There must never be a second cluster, and each wiped node must rejoin.
"""

from collections.abc import Callable
from pathlib import Path
from random import Random

from consensual.testing import faults
from consensual.testing.faults.schedules import schedule_faults
from consensual.testing.invariants.liveness import check_recovery
from consensual.testing.simulation.clients import Clients
from consensual.testing.simulation.node import SimulatedNode
from consensual.testing.simulation.simulation import Simulation
from tests.soak.cluster import Plan, Report, Store, check_history, draw_plan, draw_request

FAULTS = faults.Partition, faults.Isolate, faults.CutOneWay, faults.Disturb, faults.Pause
"""The faults of a plan that are injected. The others could restart or remove the wiped node."""

STEP_TIMEOUT = 120.0
"""Seconds within which a node must have joined or left. This outlasts a spoilt attempt."""


class StuckError(Exception):
    """A step did not end in time."""


def run_stale_peers(seed: int, seconds: float, trace: Path | None = None) -> Report:
    """Simulate one seed with `seconds` of faults. Save its trace if a path is given."""
    plan = draw_plan(seed, seconds, has_stress=False)
    simulation = Simulation(
        Store,
        seed=seed,
        write_time=plan.write_time / 20,
        snapshot_every=plan.snapshot_every,
        is_traced=trace is not None,
    )
    try:
        report = _run(simulation, plan)
        if trace is not None:
            simulation.save_trace(trace)
        return report
    finally:
        simulation.close()


def _run(simulation: Simulation[Store], plan: Plan) -> Report:
    operator = _Operator(simulation, simulation.world.random('peers'))
    operator.found(plan.names)
    started = simulation.now
    clients = Clients(simulation, draw_request, count=2, pause=0.5)
    schedule = [it for it in plan.schedule[::3] if isinstance(it.fault, FAULTS)]
    schedule_faults(simulation, schedule)
    try:
        while simulation.now < started + plan.seconds:
            operator.take_step()
    except StuckError as error:
        simulation.world.checker.report('peers_form_a_cluster', str(error))
    clients.stop()
    check_recovery(simulation)
    return check_history(simulation, clients, simulation.now - started, len(schedule))


class _Operator:
    """Takes one step at a time, and waits until the cluster is whole again.

    members: the nodes that should be voters.
    """

    def __init__(self, simulation: Simulation[Store], random: Random) -> None:
        self._simulation = simulation
        self._random = random
        self.members: list[SimulatedNode[Store]] = []

    def found(self, names: tuple[str, ...]) -> None:
        """Bootstrap a cluster of two, and let the other nodes join it."""
        self.members = self._simulation.start_peers(names[:2])
        self._wait_until(self._is_whole, 'the bootstrap')
        for name in names[2:]:
            self._add(name)

    def take_step(self) -> None:
        """Replace, wipe or restart a member."""
        node = self._random.choice(self.members)
        self._random.choice((self._replace, self._wipe, self._wipe, self._restart))(node)

    def _add(self, name: str) -> None:
        contact = self._random.choice(self.members)
        self.members.append(self._simulation.add(name, peers=[name, contact.name]))
        self._wait_until(self._is_whole, f'the join of {name}')

    def _replace(self, node: SimulatedNode[Store]) -> None:
        self._add(f'n{len(self._simulation.names) + 1}')
        self.members.remove(node)

        def is_removed() -> bool:
            if not self._is_whole() and (leader := self._simulation.leader) is not None:
                call = leader.detach_nodes(node.name, timeout=5)
                self._simulation.run_until(lambda: call.is_done, 10)
            return self._is_whole()

        self._wait_until(is_removed, f'the removal of {node.name}')
        node.crash()

    def _wipe(self, node: SimulatedNode[Store]) -> None:
        """Restart a node empty. Update its list only if it names no member, as it will advise."""
        node.restart(with_disk=False)
        others = [member.name for member in self.members if member is not node]
        if set(others).isdisjoint(node.peers):
            self._wait_until(lambda: _names_remedy(node), f'the advice of {node.name}')
            node.peers = [node.name, self._random.choice(others)]
            node.restart()
        self._wait_until(self._is_whole, f'the readmission of {node.name}')

    def _restart(self, node: SimulatedNode[Store]) -> None:
        node.restart()
        self._wait_until(self._is_whole, f'the restart of {node.name}')

    def _is_whole(self) -> bool:
        """Return whether exactly the members are the voters, in their present incarnations."""
        leader = self._simulation.leader
        if leader is None or leader.state is None or not leader.status.stable:
            return False
        states = [member.state for member in self.members]
        present = {state.me for state in states if state is not None}
        return len(present) == len(states) and present == set(leader.state.configuration.voters)

    def _wait_until(self, is_done: Callable[[], bool], step: str) -> None:
        deadline = self._simulation.now + STEP_TIMEOUT
        while True:
            self._simulation.run(0.25)
            clusters = {node.status.cluster_id for node in self._simulation.running} - {None}
            if len(clusters) > 1:
                raise StuckError(f'a second cluster has formed during {step}')
            if is_done():
                return
            if self._simulation.now > deadline:
                raise StuckError(f'{step} did not end within {STEP_TIMEOUT:g} s')


def _names_remedy(node: SimulatedNode[Store]) -> bool:
    return any('To rejoin that cluster, add' in text for text in node.status.obstacles)
