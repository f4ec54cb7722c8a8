"""Simulates a cluster whose timeouts are so short that ordinary faults outlast them.

Random faults last a few seconds, while many timeouts of production are 30 s or more. Others need a
caller that no other scenario has. So this one also bootstraps from a list of peers, upgrades the
protocol, has an impatient operator whose calls coincide with faults, and sends large commands over
slow links.
"""

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from random import Random
from typing import Any
from unittest.mock import patch

from msgspec.structs import replace
from yarl import URL

from consensual._host import timeouts
from consensual.raft import RELEASE, Context, Node
from consensual.raft.commands.handlers import describe
from consensual.raft.interfaces import EXPIRE, MachineHooks
from consensual.testing import faults
from consensual.testing.faults.schedules import draw_schedule, schedule_faults
from consensual.testing.invariants.liveness import check_recovery
from consensual.testing.simulation.clients import Clients
from consensual.testing.simulation.names import url_of
from consensual.testing.simulation.network import LinkConditions
from consensual.testing.simulation.node import SimulatedNode
from consensual.testing.simulation.simulation import Simulation
from tests.soak.cluster import Report, Store, check_history, draw_request
from tests.soak.streaming_disk import streaming_disks

VOTERS = 'n1', 'n2', 'n3'
SPARE_NODES = 'n4', 'n5'

SLOW_LINKS = LinkConditions(bandwidth=100_000)
LARGE_COMMAND = 'cas', ['large', 'x' * 400_000, None]
"""Needs 4 s on a slow link. Its comparison fails, so it does not enlarge the snapshots."""

SLOW_LINK_TIMEOUT = 60.0
"""Seconds within which `LARGE_COMMAND` must be applied if the links are slow, but lose nothing."""

SHORT_SETTINGS = {
    'attach_timeout': 1,
    'replica_timeout': 2,
    'remove_after': 1,
    'expected_voters': len(VOTERS),
    'message_limit': 300,  # so that catching up takes time
}

SHORT_CONSTANTS = {
    'core.bootstrap.QUIET_START': 1.0,
    'core.membership.PROMOTION_PATIENCE': 1,
    'core.prevote.REPLICA_PATIENCE': 2,
    'core.progress.LATENESS': 1,
    'core.progress.SLOW_AFTER': 1,
    'core.upgrades.UPGRADE_DELAY': 2.0,
    'driver.apply.worker.MAX_LOOP_TIME': -1.0,  # virtual time stands still during a slice
    'driver.apply.capture.SLICE_TIME': -1.0,
    'driver.apply.capture.DISK_PATIENCE': 0.0,
    'driver.apply.capture.LONG_PAUSE': 0.0,
    'driver.monitoring.backlog.INTERVAL': 0.5,
    'driver.monitoring.problem_log.QUIET_START': 1.0,
    'driver.background.expiry.CLOCK_INTERVAL': 0.5,
    'driver.background.expiry.CLOCK_TOLERANCE': 0.05,
    'driver.background.expiry.TIMEOUT': 0.5,
    'driver.background.joining.LOOKUP_TIMEOUT': 0.5,
    'driver.background.upgrades.FIRST_PAUSE': 0.5,
    'driver.checks.agreed_snapshots.ENTRY_TIMEOUT': 0.5,
    'driver.checks.verification.PATIENCE': 1.0,
    'driver.runtime.deadlines.LATENESS': 2,  # longer than the core's, which must expire first
    'driver.runtime.deadlines.SLOW_AFTER': 1,
    'driver.handover.decisions.ATTEMPT_INTERVAL': 2,
    'driver.handover.decisions.BACKOFF_RESET_TIME': 2.0,
    'driver.handover.decisions.COMPLAINT_DELAY': 0.2,
    'driver.monitoring.reports.MAX_TIMER_DELAY': 0.1,
    'driver.handover.decisions.MIN_STALL_TIME': 0.1,
    'driver.handover.stuck.CHECK_INTERVAL': 0.1,
    'driver.runtime.peers.WARNING_INTERVAL': 0.1,
    'driver.monitoring.problems.HANGING_WRITE': 0.2,
    'driver.monitoring.problems.MIN_TIME_BEHIND': 0.1,
    'driver.monitoring.problems.SILENCE': 1,
    'driver.monitoring.problems.SLOW_AFTER': 1,
    'driver.requests.command_check.START_WAIT': 0.001,
    'driver.requests.watches.LIMIT': 1,  # so that there are refusals to report
    'driver.requests.watches.QUIET_TIMEOUTS': 0.5,
    'driver.requests.watches.REPORT_TIME': 0.5,
    'driver.runtime.workload.REPORT_TIME': 0.5,
}
"""Replaced in the whole process during a run; the names are below `consensual.raft`."""


class ExpiringStore(Store):
    """`Store` with a command that sets both an expiry and a timer."""

    # With this hook, a node agrees on a snapshot before it stops, as for a replicated object.
    consensual_hooks = MachineHooks(find_omission=lambda: '')

    def __init__(self) -> None:
        super().__init__()
        self.processors = {**self.processors, 'later': self._later, EXPIRE: self._expire}

    @property
    def next_expiry(self) -> float | None:
        """See `Expiring`."""
        return self.values.get('expiry')

    def _later(self, seconds: float, *, context: Context) -> None:
        self.values['expiry'] = context.time + seconds
        context.call_later(5 * seconds, 'put', ['timer', seconds])

    def _expire(self, _: None) -> None:
        self.values.pop('expiry', None)


def run_timeouts(seed: int, seconds: float, trace: Path | None = None) -> Report:
    """Simulate one seed with `seconds` of faults. Save its trace if a path is given."""
    with ExitStack() as stack:
        for name, value in SHORT_CONSTANTS.items():
            stack.enter_context(patch(f'consensual.raft.{name}', value))
        simulation = Simulation(
            ExpiringStore,
            seed=seed,
            snapshot_every=20,
            write_time=0.005,
            is_traced=trace is not None,
        )
        if seed % 4 == 3:
            stack.enter_context(streaming_disks(simulation.world, chunk_size=50))
        stack.callback(simulation.close)
        report = _run(simulation, seconds)
        if trace is not None:
            simulation.save_trace(trace)
        return report


def _run(simulation: Simulation, seconds: float) -> Report:
    random = simulation.world.random('timeouts')
    if random.random() < 0.5:
        simulation.world.look_up_peers = partial(_look_up_slowly, simulation, random)
    _bootstrap_and_upgrade(simulation, random)
    _add_replica(simulation, random)
    for name in SPARE_NODES:
        simulation.add(name)
    started = simulation.now
    clients = Clients(simulation, draw_request, count=2, pause=0.5)
    # With all faults beside the operator's, there would rarely be a leader.
    schedule = draw_schedule(random, VOTERS, seconds, spare_nodes=SPARE_NODES)[::4]
    schedule_faults(simulation, schedule)
    while simulation.now < started + seconds:
        if running := simulation.running:
            node = random.choice((simulation.leader or running[0], random.choice(running)))
            other = random.choice(running)
            if random.random() < 0.1:
                _interrupt_agreement(simulation, node, other, random)
            else:
                _operate(node, other, random)
                simulation.run(random.choice((0.0, 0.005, 0.02, 0.05)) * random.random())
            _disturb(simulation, other.name, random)
        simulation.run(random.expovariate(2))
        for node in simulation.running:
            node.life.call_node('inspect', _inspect(node.node))
    clients.stop()
    check_recovery(simulation)
    _check_slow_links(simulation, random)
    return check_history(simulation, clients, simulation.now - started, len(schedule))


def _bootstrap_and_upgrade(simulation: Simulation, random: Random) -> None:
    """Start the voters one by one with the previous protocol version, then with the present one."""
    previous: Any = replace(describe(None, ExpiringStore(), ()), release=RELEASE - 1)
    limits = {**SHORT_SETTINGS, 'has_reliable_links': random.random() < 0.5}
    simulation.world.limits = {**limits, 'program': previous}
    for name in VOTERS:
        simulation.add(name, peers=VOTERS)
        simulation.run(random.uniform(0, 2))
    present = replace(previous, release=RELEASE, changes=('a flag, for which a start waits',))
    simulation.world.limits = {**limits, 'program': present}
    for node in simulation:
        node.restart()


async def _look_up_slowly(simulation: Simulation, random: Random) -> list[URL]:
    if not simulation.settled:
        await asyncio.sleep(random.choice((0.0, 0.0, 1.0)))
    return [*map(url_of, VOTERS)]


def _add_replica(simulation: Simulation, random: Random) -> None:
    """Add a replica, and cut it off before it has caught up."""
    replica = simulation.add('r1', peers=VOTERS, voter=False)
    simulation.run_until(lambda: replica.status.last_index > 0, 5.0)
    faults.Isolate(replica.name, random.uniform(0.0, 3.0)).inject(simulation)


def _operate(node: SimulatedNode, other: SimulatedNode, random: Random) -> None:
    """Start a call on `node` with a short timeout. A membership change concerns `other`."""
    timeout = random.choice((0.3, 1.0, 3.0))
    if random.random() < 0.5:
        return _change_role(node, other, timeout, random)
    real = node.node
    calls: dict[str, Callable[[], Coroutine[Any, Any, object]]] = {
        'verify': lambda: real.operations.verify(timeout=timeout),
        'agree': lambda: real.operations.take_agreed_snapshot(timeout=timeout),
        'report': lambda: real.operations.report_members(timeout=timeout),
        'reset': real.operations.reset,  # a member refuses, after it has asked the leader
        'later': lambda: real.execute('later', timeout),
        'watch': lambda: _watch(real, timeout),
        'bulk': lambda: _send_bulk(real, timeout, random.random()),
    }
    name = random.choice([*calls])
    node.life.call_node(name, calls[name]())
    return None


def _change_role(node: SimulatedNode, other: SimulatedNode, timeout: float, random: Random) -> None:
    status = node.status
    if other.url in status.replicas:
        node.promote(other.name, timeout=timeout)
    elif other.url in status.voters:
        if len(status.voters) > len(VOTERS):
            random.choice((node.detach_nodes, node.demote))(other.name, timeout=timeout)
    elif other.status.role == 'detached':
        if not other.status.awaits_readmission:
            other.reset(cleared=True)  # erases what it has from an earlier membership
        node.attach_nodes(other.name, timeout=timeout, voter=random.random() < 0.7)


def _interrupt_agreement(
    simulation: Simulation, node: SimulatedNode, other: SimulatedNode, random: Random
) -> None:
    """Let `node` propose an agreed snapshot. Cut `other` off before it answers; perhaps stop it."""
    applied = other.status.applied_index
    node.life.call_node('agree', node.node.operations.take_agreed_snapshot(timeout=1.0))
    simulation.run_until(lambda: not other.is_up or other.status.applied_index > applied, 0.3)
    faults.Isolate(other.name, 1.5).inject(simulation)
    if random.random() < 0.5:
        faults.Stop(other.name, 1.5).inject(simulation)


def _disturb(simulation: Simulation, name: str, random: Random) -> None:
    """Perhaps make a node silent, or a disk or the network slow, for longer than most timeouts."""
    seconds = random.uniform(0.5, 3.0)
    match random.randrange(16):
        case 0 | 1:
            faults.Isolate(name, seconds).inject(simulation)
        case 2 | 3:
            faults.StallDisk(name, seconds).inject(simulation)
        case 4:
            faults.Stop(name, seconds / 3).inject(simulation)
        case 5:
            noise = random.choice((LinkConditions(drop=0.2), LinkConditions(delay=1.0)))
            faults.Disturb(noise, seconds).inject(simulation)
        case 6:  # the leader keeps its majority, but cannot commit the removal of a silent voter
            faults.Isolate(name, 2.5).inject(simulation)
            _stall_followers(simulation, 2.5)
        case 7 if leader := simulation.leader:  # it cannot commit what a stop wants to record
            leader.life.call_node('fail', _fail(leader.node))
            simulation.run(0.05)
            _stall_followers(simulation, 1.0)
            faults.Stop(leader.name, 1.5).inject(simulation)
        case 8 if (node := simulation[name]).is_running:
            faults.Disturb(SLOW_LINKS, 2 * seconds).inject(simulation)
            node.life.call_node('large', node.node.execute(*LARGE_COMMAND, timeout=10.0))


def _check_slow_links(simulation: Simulation, random: Random) -> None:
    """Check that a voter applies a large command while all links stay slow."""
    if (leader := simulation.leader) is None:  # a majority has lost its data
        return
    node = random.choice([it for it in simulation.running if it.url in leader.status.voters])
    simulation.network.disturb(SLOW_LINKS)
    call = node.call(node.node.execute(*LARGE_COMMAND, timeout=SLOW_LINK_TIMEOUT))
    simulation.run_until(lambda: call.is_done, 2 * SLOW_LINK_TIMEOUT)
    if not call.is_done or call.error is not None:
        text = f'{node.name} has not applied a large command over slow links: {call.error!r}'
        simulation.world.checker.report('a_majority_makes_progress', text)


def _stall_followers(simulation: Simulation, seconds: float) -> None:
    for node in simulation.running:
        if node is not simulation.leader:
            faults.StallDisk(node.name, seconds).inject(simulation)


async def _fail(node: Node) -> None:
    with suppress(Exception):  # the handler's error, or any outcome of the faults
        await node.execute('fail', None, timeout=0.3)


async def _inspect(node: Node) -> None:
    node.inspect()  # some problems begin or end with a timeout


async def _watch(node: Node, timeout: float) -> None:
    with suppress(TimeoutError):
        async with timeouts.timeout(8):
            async for _ in node.watch_query('get', 'timer', timeout=timeout):
                pass


async def _send_bulk(node: Node, timeout: float, value: float) -> None:
    commands = [('put', [f'bulk {number}', value]) for number in range(3)]
    async for _ in node.execute_many(commands, timeout=timeout):
        pass
