"""`LastingFaults`: a minority stays dead, cut off or stuck, and the others must make progress.

`settle` heals everything first, so it misses a cluster that needs its last node. This phase of the
soak test comes before it, like the liveness mode of TigerBeetle's simulator:

1. The random faults end. A minority fails for good, in whatever state they have left the cluster.
2. While the clients go on, each other member must apply a command and serve a read. Beside a
   hanging handler, its timer must also fire. Beside a hanging disk, it fills that node's log.
3. In some runs, a new replica must then catch up over a link with twice the rate of the writes.

docs/design.md names the exceptions.
"""

import asyncio
from collections.abc import Callable, Collection, Mapping
from contextlib import aclosing
from random import Random
from typing import Any, Literal, get_args
from unittest.mock import patch

from msgspec import Struct

from consensual.raft import Context
from consensual.testing.faults.disk_faults import keeps_majority
from consensual.testing.invariants.liveness import (
    REST_TIMEOUT,
    can_join_as_replica,
    log_position,
    start_node,
    state_of,
)
from consensual.testing.simulation.call import Call
from consensual.testing.simulation.clients import Clients
from consensual.testing.simulation.network import Exchange, Link, LinkConditions
from consensual.testing.simulation.node import SimulatedNode
from consensual.testing.simulation.simulation import Simulation

Failure = Literal[
    'is dead',
    'is cut off',
    'cannot send',
    'cannot receive',
    'gets no requests',
    'has a hanging handler',
    'has a hanging disk',
]

HANGING: tuple[Failure, ...] = 'has a hanging handler', 'has a hanging disk'

HANG_TIME = 1e6
"""Seconds for which a handler or a disk hangs: longer than any run."""

RECOVERY_TIME = 2.0
"""Seconds in which a healed cluster usually elects a leader."""

LOG_LIMIT = 50_000
"""Replaces `Settings.log_limit`, in bytes, so that a few commands fill the log of a stuck node."""

MAX_TIMER_DELAY = 2.0
"""Seconds by which a stuck leader may delay a timer. The real 30 s would make runs much longer."""

HEALTHY_WRITE_TIME = 0.02
"""The most seconds that a disk write takes in this phase."""

VALUES = 12
VALUE_SIZE = 40_000
WRITE_INTERVAL = 0.25
"""Beside a distant replica, one of the values is replaced at each interval, in seconds.

The values are so large that its link is faster than the slowest one that a leader expects."""

RELIABLE_VALUE_SIZE = 10_000
"""Replaces `VALUE_SIZE` on reliable links, which may be slower: this one carries 80 KB/s."""

CATCH_UP_TIMEOUT = 30.0
"""Seconds for a distant replica. Its link carries the whole state in two."""


class LastingFaults(Struct, frozen=True):
    """The last phase of a run, and the sizes in which the whole run streams its snapshots.

    chunk_size: see `streaming_disks`.
    limits: see `Environment.limits`. They make transfers so slow that snapshots overtake them.
    leader_failure: if set, the cluster first elects a leader, which then fails in this way. The
        random faults rarely leave a leader in office, so few runs would need a handover otherwise.
    """

    has_distant_replica: bool
    chunk_size: int
    limits: Mapping[str, int]
    leader_failure: Failure | None = None

    def check_progress(self, simulation: Simulation, clients: Clients) -> bool:
        """Run this phase. Return whether a majority has served while other nodes had failed."""
        outage = _Outage(simulation)
        outage.begin(self.leader_failure)
        with patch('consensual.raft.driver.monitoring.reports.MAX_TIMER_DELAY', MAX_TIMER_DELAY):
            has_served = outage.check_service()
        if has_served and self.has_distant_replica:
            clients.stop()  # so that the rate of the writes is known
            _check_distant_replica(simulation, outage)
        outage.end()
        return has_served and bool(outage.failures)


def draw_lasting_faults(random: Random) -> LastingFaults:
    """Generate the parameters. The chunks fit the state, which is larger for a distant replica."""
    if random.random() < 0.3:
        limits = {'chunk_limit': 15_000, 'chunks_in_flight': random.choice((2, 4))}
        return LastingFaults(has_distant_replica=True, chunk_size=40_000, limits=limits)
    limits = {'chunk_limit': random.choice((50, 200)), 'chunks_in_flight': random.choice((1, 2))}
    limits['log_limit'] = LOG_LIMIT
    failures: list[Failure | None] = ['gets no requests', *HANGING, None, None, None]
    return LastingFaults(
        has_distant_replica=False,
        chunk_size=128,
        limits=limits,
        leader_failure=random.choice(failures),
    )


class _HostCall:
    """A command handler that waits for something on its own host, and changes no state."""

    def __init__(self) -> None:
        self.is_hanging = False

    async def __call__(self, _: None) -> None:
        if self.is_hanging:
            await asyncio.sleep(HANG_TIME)


def _put_by_timer(parameters: list[Any], *, context: Context) -> None:
    context.call_later(0.1, 'put', parameters)


def make_probe_commands() -> dict[str, Callable[..., Any]]:
    """Return the command handlers that this phase needs in addition to those of `Store`."""
    return {'call host': _HostCall(), 'put by timer': _put_by_timer}


class _Outage:
    """The failure of a minority.

    failures: what is wrong with each of its nodes, by name.
    """

    def __init__(self, simulation: Simulation) -> None:
        self.failures: dict[str, Failure] = {}
        self._simulation = simulation
        self._probes: dict[str, Call[None]] = {}  # the latest one of each member

    def begin(self, leader_failure: Failure | None) -> None:
        """Let a minority fail, and heal the other nodes."""
        simulation = self._simulation
        if leader_failure is not None:
            self._choose_leader(leader_failure)
        self._choose_minority()
        simulation.heal()
        simulation.world.note(f'lasting faults: {self.failures}')
        # No `cut`, because the timer of an earlier fault would mend it. Such a timer may also
        # restart a dead node, which is cut off from then on.
        simulation.network.intercept = self._is_lost
        for node in simulation:
            node.disk.write_time = min(node.disk.write_time, HEALTHY_WRITE_TIME)
            node.set_clock_rate(1.0)
            failure = self.failures.get(node.name)
            if failure == 'is dead':
                node.crash()
                continue
            start_node(node)
            if failure == 'has a hanging disk':
                node.disk.stall(HANG_TIME)
            elif failure == 'has a hanging handler' and node.is_up:
                node.machine.processors['call host'].is_hanging = True

    def end(self) -> None:
        """End the failures, so that `settle` can check the minority's data, too."""
        self._simulation.network.intercept = None
        for name, failure in self.failures.items():
            if failure in HANGING:
                self._simulation[name].crash()  # `settle` restarts it, as an operator would

    def _choose_leader(self, failure: Failure) -> None:
        simulation = self._simulation
        simulation.heal()
        for node in simulation:
            start_node(node)
        simulation.run(RECOVERY_TIME)
        leader = simulation.leader
        if leader is not None and self._has_majority_without(leader.name):
            self.failures[leader.name] = failure

    def _choose_minority(self) -> None:
        simulation = self._simulation
        random = simulation.world.random('minority')
        nodes = random.sample([*simulation], len(simulation.names))
        if random.random() < 0.5:
            leader = simulation.leader
            nodes.sort(key=lambda node: node is not leader)
        for node in nodes:
            is_spared = not _votes(node) and random.random() < 0.7
            if not is_spared and self._has_majority_without(node.name):
                self.failures.setdefault(node.name, random.choice(get_args(Failure)))

    def _has_majority_without(self, *names: str) -> bool:
        return keeps_majority(self._simulation, dict.fromkeys([*self.failures, *names], ''))

    def _is_lost(self, link: Link, exchange: Exchange, _deliver: Callable[[], None]) -> bool:
        sender, receiver = link
        if receiver == exchange.target and self.failures.get(receiver) == 'gets no requests':
            return True
        return self._blocks(sender, 'cannot send') or self._blocks(receiver, 'cannot receive')

    def _blocks(self, name: str, one_way: Failure) -> bool:
        failure = self.failures.get(name)
        if failure == 'is dead':
            return self._simulation[name].is_up  # otherwise its host refuses the connection
        return failure in ('is cut off', one_way)

    @property
    def healthy(self) -> list[SimulatedNode]:
        """The running nodes that have not failed."""
        return [node for node in self._simulation.running if node.name not in self.failures]

    @property
    def leader(self) -> SimulatedNode | None:
        """The latest leader that is healthy or hanging. The latter may stay if nobody suffers."""
        leaders = [
            node
            for node in self._simulation.running
            if node.status.role == 'leader' and self.failures.get(node.name) in (None, *HANGING)
        ]
        return max(leaders, key=lambda node: node.status.term, default=None)

    def check_service(self) -> bool:
        """Wait until all healthy members have served; return whether they have."""
        simulation = self._simulation
        deadline = simulation.now + REST_TIMEOUT
        while simulation.now < deadline:
            simulation.run(0.5)
            obstacle = self._probe_members()
            if obstacle is None:
                return True
        self.report('a_majority_makes_progress', f'{obstacle} after {REST_TIMEOUT:g} s')
        return False

    def _probe_members(self) -> str | None:
        """Make calls on the members that have not served yet. Return what is still missing."""
        leader = self.leader
        if leader is None:
            return 'there is no leader'
        state = state_of(leader)
        names = {member.id for member in state.configuration.members}
        healthy = self.healthy
        members = [node for node in healthy if node.name in names]
        waiting = [it.name for it in healthy if can_join_as_replica(it, state.cluster_id, members)]
        for node in members:
            probe = self._probes.get(node.name)
            if probe is None or probe.error is not None:
                probe = self._probes[node.name] = node.call(_probe(node, self.failures.values()))
            if not probe.is_done:
                waiting.append(node.name)
        return f'{waiting} have not served a request' if waiting else None

    def report(self, invariant: str, text: str) -> None:
        """Report a lack of progress, unless it is one of the exceptions."""
        if not self._has_majority_without():
            return  # a membership change that was in progress has made a failed node necessary
        if self.leader is None and _has_interrupted_promotion(self.healthy):
            return
        self._simulation.world.checker.report(
            invariant, f'{text}, with the lasting faults {self.failures}: {self.healthy}'
        )


def _has_interrupted_promotion(nodes: list[SimulatedNode]) -> bool:
    """Return whether no node with the best log may campaign, while another counts on its vote."""
    best = max(map(log_position, nodes), default=None)
    most_complete = [state_of(node) for node in nodes if log_position(node) == best]
    if any(state.can_campaign for state in most_complete):
        return False
    configurations = [state_of(node).configuration for node in nodes]
    return any(
        each.is_joint and state.me in each.voters and state.me not in each.outgoing
        for each in configurations
        for state in most_complete
    )


def _votes(node: SimulatedNode) -> bool:
    """Return whether a node is a voter by its own state. One that is down may be."""
    return node.state is None or node.state.can_campaign


async def _probe(node: SimulatedNode, failures: Collection[Failure]) -> None:
    """Write and read. First make the calls that a leader with one of the failures cannot serve."""
    if 'has a hanging disk' in failures:
        for _ in range(8):
            await node.node.execute('delete', ['no such key'.ljust(LOG_LIMIT // 4)])
    if 'has a hanging handler' in failures:
        key = f'timer of {node.name}'
        await node.node.execute('call host')
        await node.node.execute('put by timer', [key, 1])
        async with aclosing(node.node.watch_query('get', key)) as values:
            while await anext(values) is None:
                pass
    await node.node.execute('put', ['probe', node.name])
    await node.node.ensure_linearizable()


def _check_distant_replica(simulation: Simulation, outage: _Outage) -> None:
    """Check that a new replica, which needs a snapshot, catches up while writes go on."""
    size = RELIABLE_VALUE_SIZE if simulation.world.limits.get('has_reliable_links') else VALUE_SIZE

    def write(number: int) -> None:
        if (leader := outage.leader) is not None:
            key = f'large {number % VALUES}'
            value = str(number).ljust(size)
            leader.execute('put', [key, value], client=f'large {number}', request=('put', key, 0))

    for number in range(VALUES):
        write(number)
        simulation.run(0.05)
    slow = LinkConditions(bandwidth=2 * size / WRITE_INTERVAL)
    for name in simulation.names:
        simulation.network.disturb(slow, name, 'distant')
    replica = simulation.add('distant', peers=simulation.names, voter=False)
    for number in range(VALUES, VALUES + round(CATCH_UP_TIMEOUT / WRITE_INTERVAL)):
        leader = outage.leader
        committed = None if leader is None else leader.status.commit_index
        write(number)
        simulation.run(WRITE_INTERVAL)
        if committed is not None and replica.status.applied_index > committed:
            return
    outage.report(
        'replicas_catch_up', f'{replica.name} is still behind after {CATCH_UP_TIMEOUT:g} s'
    )
