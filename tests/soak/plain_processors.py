"""Simulates nodes with plain processors, whose joins are interrupted and retried without a reset.

Nothing can undo what such a node has applied, so it must not start again when it erases its log.
In runs with an even seed, all voters are replaced while a join is interrupted.
"""

from collections.abc import Callable
from functools import partial
from math import inf
from pathlib import Path
from random import Random
from typing import Any

from msgspec.structs import replace

from consensual.raft import Context, Node, Processor
from consensual.testing import faults
from consensual.testing.faults.schedules import schedule_faults
from consensual.testing.invariants.liveness import check_recovery, state_of
from consensual.testing.simulation.call import Call
from consensual.testing.simulation.clients import ClientRequest, Clients
from consensual.testing.simulation.node import SimulatedNode
from consensual.testing.simulation.simulation import Simulation
from tests.soak.cluster import (
    Plan,
    Report,
    Store,
    check_history,
    draw_plan,
    draw_request,
    schedule_bursts,
)
from tests.soak.late_messages import LateMessages

ATTACH_TIMEOUT = 1
"""Seconds of silence after which a learner is dropped, so that a short cut suffices."""

STEP_TIMEOUT = 10.0
"""Seconds for one step of replacing the voters. Other faults may spoil any step."""

RETRIES = 3
"""Attempts within which an interrupted join must succeed, once all faults have ended."""


class Processors(dict[str, Processor]):
    """The commands of a `Store` as a plain dict, and a timer. Reads are commands here."""

    def __init__(self) -> None:
        self.store = Store()
        super().__init__(
            self.store.processors, get=self.store.queries['get'], later=self._later, ring=self._ring
        )

    def _later(self, seconds: float, *, context: Context) -> None:
        context.call_later(seconds, 'ring')

    def _ring(self, _: Any) -> int:
        """Count the timers. The checker compares the result, and so notices a lost one."""
        count: int = self.store.values.get('rings', 0) + 1
        self.store.values['rings'] = count
        return count


def _draw_command(random: Random) -> ClientRequest:
    if random.random() < 0.2:
        return ClientRequest('later', random.choice((0.1, 2.0)), ('put', 'timer', 0))
    return replace(draw_request(random), is_query=False)


def run_plain_processors(seed: int, seconds: float, trace: Path | None = None) -> Report:
    """Simulate one seed with `seconds` of faults. Save its trace if a path is given."""
    plan = draw_plan(seed, seconds, has_stress=False, has_replicas=seed % 3 == 2)
    simulation = Simulation(
        Processors, seed=seed, write_time=plan.write_time / 20, is_traced=trace is not None
    )
    # With small messages, a learner applies entries long before it has caught up.
    simulation.world.limits = {
        'attach_timeout': ATTACH_TIMEOUT,
        'message_limit': 300,
        'in_flight_limit': 2,
    }
    try:
        report = _run(simulation, plan)
        if trace is not None:
            simulation.save_trace(trace)
        return report
    finally:
        simulation.close()


def _run(simulation: Simulation[Processors], plan: Plan) -> Report:
    random = simulation.world.random('joins')
    simulation.start_cluster(plan.names)
    for name in plan.replicas:
        simulation.add(name, peers=plan.names, voter=False)
    newcomer = simulation.add(plan.spare_nodes[0])
    started = simulation.now
    clients = Clients(simulation, _draw_command, count=plan.clients, pause=max(plan.pause, 0.2))
    schedule_bursts(simulation, simulation.world.random('floods'), plan.seconds)
    # With all faults, few joins would begin. `Attach` cannot clear the state of a node it resets.
    schedule = [it for it in plan.schedule[::3] if not isinstance(it.fault, faults.Attach)]
    schedule_faults(simulation, schedule)
    late = LateMessages(simulation, simulation.world.random('late'), random.choice((0.0, 0.05)))
    replacement_at = started + plan.seconds * random.random() if plan.seed % 2 == 0 else inf
    while simulation.now < started + plan.seconds:
        simulation.run(random.uniform(0.2, 1.0))
        if simulation.now >= replacement_at and _replace_voters(simulation, newcomer, random):
            replacement_at = inf
        else:
            _advance_join(simulation, newcomer, random)
    late.stop()
    clients.stop()
    check_recovery(simulation)
    _check_retry(simulation, newcomer)
    return check_history(simulation, clients, simulation.now - started, len(schedule))


def _advance_join(
    simulation: Simulation[Processors], node: SimulatedNode[Processors], random: Random
) -> None:
    """Take the next step of a cycle: attach a node until that works, detach it, and reset it."""
    leader = simulation.leader
    if leader is None or not node.is_running:
        return
    if node.url in leader.status.voters + leader.status.replicas:
        faults.Detach(leader.name, node.name).inject(simulation)
    elif node.status.role == 'detached' and (node.status.last_index or random.random() < 0.1):
        node.spawn('reset', _clear_and_reset(node.node, node.machine))
    else:
        if random.random() < 0.2:  # a second caller, whose repeated Inquire may arrive late
            leader.attach_nodes(node.name, voter=False)
        _begin_join(simulation, leader, node, random)
        if random.random() < 0.65:
            seconds = ATTACH_TIMEOUT * random.uniform(0.8, 2.0)
            faults.Isolate(node.name, seconds).inject(simulation)
            simulation.run(seconds)


def _begin_join(
    simulation: Simulation[Processors],
    leader: SimulatedNode[Processors],
    node: SimulatedNode[Processors],
    random: Random,
) -> None:
    """Attach a node, and wait until it has a random part of the log."""
    leader.attach_nodes(node.name)
    # That can be before or after the entry at which the previous join was interrupted.
    index = random.randint(1, max(1, leader.status.commit_index))
    simulation.run_until(partial(_has_committed, node, index), 2.0)


def _replace_voters(
    simulation: Simulation[Processors], node: SimulatedNode[Processors], random: Random
) -> bool:
    """Kill a node that is joining, and replace all voters while it is down.

    The former voters lose their disks, so they cannot tell it of its removal. Return False if no
    join can begin now.
    """
    leader = simulation.leader
    if leader is None or not node.is_running or node.status.last_index:
        return False
    founders = [each for each in simulation if each.url in leader.status.voters]
    _begin_join(simulation, leader, node, random)
    if random.random() < 0.3:  # its log then names it, so it must not erase that log on its own
        simulation.run_until(partial(_is_named, node), 2.0)
    node.crash()
    successors = [simulation.add(name) for name in ('s1', 's2', 's3')[: random.choice((1, 3))]]
    names = [each.name for each in successors]
    is_replaced = _change(simulation, lambda by: by.attach_nodes(names)) and _change(
        simulation, lambda by: by.detach_nodes([each.name for each in founders])
    )
    for founder in founders if is_replaced else ():
        founder.restart(with_disk=False)
    node.restart()
    return True


def _change(
    simulation: Simulation[Processors],
    request: Callable[[SimulatedNode[Processors]], Call[str | None]],
) -> bool:
    """Request a membership change at the leader; return whether it is known to be done."""
    leader = simulation.leader
    if leader is None:
        return False
    call = request(leader)
    simulation.run_until(lambda: call.is_done, STEP_TIMEOUT)
    return call.is_done and call.error is None and call.result() is None


def _check_retry(simulation: Simulation[Processors], node: SimulatedNode[Processors]) -> None:
    """Check that retries get a dropped learner to leave its cluster, so that it can join."""

    def is_stuck() -> bool:
        leader = simulation.leader
        if leader is None or node.status.role == 'detached':
            return False
        return not state_of(node).is_among(state_of(leader).configuration.members)

    for _ in range(RETRIES):
        if not is_stuck():
            return
        _change(simulation, lambda by: by.attach_nodes(node.name))
        simulation.run(2 * ATTACH_TIMEOUT)
    if is_stuck():
        simulation.world.checker.report(
            'removed_node_is_informed', f'{node} could not join after {RETRIES} attempts'
        )


def _is_named(node: SimulatedNode[Processors]) -> bool:
    return node.state is not None and node.state.me in node.state.configuration.members


def _has_committed(node: SimulatedNode[Processors], index: int) -> bool:
    return node.state is not None and node.state.commit_index >= index


async def _clear_and_reset(node: Node, processors: Processors) -> None:
    """Reset a node that has left, as the manual says: together with the application's state."""
    status = node.status
    if status.role == 'detached' and not status.awaits_readmission:
        await node.operations.reset(cleared=True)
        processors.store.reset()
