"""The soak test: simulates clusters with random faults and clients, and checks the results.

It checks Raft's invariants, and whether the clients' history is linearizable. Each simulation is
determined by its seed and its duration. See `__main__` for the command line.
"""

import asyncio
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from functools import partial
from random import Random
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from consensual.testing.faults.schedules import (
    Schedule,
    ScheduledFault,
    draw_schedule,
    schedule_faults,
)
from consensual.testing.invariants.checker import InvariantViolation
from consensual.testing.invariants.liveness import check_recovery
from consensual.testing.linearizability.check import Undecided, Violation, check
from consensual.testing.models import KeyValue
from consensual.testing.simulation.clients import ClientRequest, Clients
from consensual.testing.simulation.simulation import Simulation
from tests.soak.compound_faults import run_compound_faults
from tests.soak.lasting_faults import LastingFaults, draw_lasting_faults, make_probe_commands
from tests.soak.moves import draw_moves
from tests.soak.replica_faults import draw_replica_faults
from tests.soak.stragglers import make_snapshot_invariant, run_stragglers
from tests.soak.streaming_disk import streaming_disks
from tests.soak.stress import Stress, Tickets, draw_stress

KEYS = ('a', 'b', 'c')
"""The keys that clients use. They are few, so that operations conflict."""

SEARCH_STEPS = 200_000
"""The most steps that the linearizability check may take. After that, the history is undecided."""


class Store:
    """State machine of the soak test: a key-value store.

    The command 'slow' does the same as 'put', but takes time. The command 'fail' always raises; the
    clients of the soak test do not use it.
    """

    def __init__(self) -> None:
        self.values: dict[str, Any] = {}
        self.queries: Mapping[str, Callable[[Any], Any]] = {'get': self._get}
        self.processors: Mapping[str, Callable[..., Any]] = {
            'put': self._put,
            'cas': self._cas,
            'delete': self._delete,
            'slow': self._slow,
            'fail': self._fail,
        }

    def reset(self) -> None:
        """Remove all keys."""
        self.values.clear()

    def snapshot(self) -> Any:
        """Return all keys and values."""
        return dict(self.values)

    def restore(self, value: Any) -> None:
        """Replace all keys and values."""
        self.values = value

    def _get(self, key: str) -> Any:
        return self.values.get(key)

    def _put(self, parameters: list[Any]) -> None:
        key, value = parameters
        self.values[key] = value

    def _cas(self, parameters: list[Any]) -> bool:
        key, expected, value = parameters
        if self.values.get(key) != expected:
            return False
        self.values[key] = value
        return True

    def _delete(self, parameters: list[Any]) -> bool:
        return self.values.pop(parameters[0], None) is not None

    async def _slow(self, parameters: list[Any]) -> None:
        await asyncio.sleep(0.02)
        self._put(parameters)

    def _fail(self, parameters: list[Any]) -> None:
        raise ValueError(f'{parameters} on purpose')


class StoreWithTickets(Store):
    """`Store` with the command and the query of `Tickets`, for the clients of `Stress`."""

    def __init__(self) -> None:
        super().__init__()
        self.tickets = Tickets()
        self.queries = {**self.queries, 'changes': self.tickets.store.queries['changes']}
        self.processors = {**self.processors, 'issue': self.tickets.issue}

    def reset(self) -> None:
        """Remove all keys and tickets."""
        super().reset()
        self.tickets.store.reset()

    def snapshot(self) -> Any:
        """Return the keys and values, and the tickets."""
        return [super().snapshot(), self.tickets.store.snapshot()]

    def restore(self, value: Any) -> None:
        """Replace the keys and values, and the tickets."""
        super().restore(value[0])
        self.tickets.store.restore(value[1])


def _make_store_with_probes(store_type: type[Store]) -> Store:
    store = store_type()
    store.processors = {**store.processors, **make_probe_commands()}
    return store


def draw_request(random: Random) -> ClientRequest:
    """Generate the next request of a client to the `Store`."""
    # Only ten values, so that a compare-and-set succeeds now and then. Do not shorten this to
    # `randrange(10)`: that generates other numbers, so no seed would repeat its earlier run.
    key, value = random.choice(KEYS), random.randrange(1000) % 10
    match random.choices(('get', 'put', 'cas', 'delete', 'slow'), (8, 6, 4, 1, 1))[0]:
        case 'get':
            return ClientRequest('get', key, ('get', key), is_query=True)
        case 'cas':
            expected = random.choice((None, random.randrange(10)))
            return ClientRequest('cas', [key, expected, value], ('cas', key, expected, value))
        case 'delete':
            return ClientRequest('delete', [key], ('delete', key))
        case action:  # 'put' or 'slow', which have the same effect
            return ClientRequest(action, [key, value], ('put', key, value))


def schedule_bursts(simulation: Simulation, random: Random, seconds: float) -> None:
    """Schedule bursts of commands to the leader at random times, for the next `seconds`.

    If the leader fails during a burst, its log has entries that no other node has. Raft must then
    remove them. The commands write to a key that no client reads.
    """
    at = random.expovariate(2)  # two bursts per second, on average
    while at < seconds:
        simulation.timeline.call_later(at, _submit_burst, simulation, random.randint(1, 8))
        at += random.expovariate(2)


def _submit_burst(simulation: Simulation, count: int) -> None:
    """Submit `count` commands to the leader.

    If `count` is odd, they are submitted at once, so that they can share a log entry (a batch). If
    it is even, they are a microsecond apart. In a batch of five, the third one is the asynchronous
    command 'slow', so that a node has to wait in the middle of an entry.
    """
    for number in range(count):
        put = partial(_put, simulation, f'flood at {simulation.now} {number}', 'flood', number)
        if count % 2:
            put('slow' if (count, number) == (5, 2) else 'put')
        else:
            simulation.timeline.call_later(number * 1e-6, put)


def _put(simulation: Simulation, client: str, key: str, value: Any, action: str = 'put') -> None:
    """Submit a `put` to the leader, if there is one, and do not wait for the result."""
    leader = simulation.leader
    if leader is not None:
        # No client reads these keys, so the history needs only the size of a large value.
        request = 'put', key, value if isinstance(value, int) else len(value)
        leader.execute(action, [key, value], timeout=3.0, client=client, request=request)


def schedule_large_values(simulation: Simulation, random: Random, max_size: int) -> None:
    """Schedule a large value to be written now, and another one within ten seconds.

    A snapshot with such a value is sent in many messages.

    max_size: the values have fewer characters than this; 0 for no large values.
    """
    for after in (0.0, 10.0 * random.random()) if max_size else ():
        value = 'x' * random.randrange(max_size)
        simulation.timeline.call_later(after, _put, simulation, f'at {after}', 'ballast', value)


class Report(Struct):
    """Results of one run, or the sums of several runs.

    seeds: how many runs.
    seconds: how much virtual time has passed.
    node_seconds: for each run, `seconds` times the number of nodes.
    steps: how many callbacks the `VirtualClock` has run.
    faults: how many faults were scheduled.
    changes: how many configurations were committed after the first one of each cluster.
    messages: how many requests of one node arrived at another.
    acknowledged, read: how many commands, and how many queries, succeeded.
    taken, installed: snapshots that nodes took, and that followers received and installed.
    undecided: histories whose check was not finished after `SEARCH_STEPS`.
    broken: the violations of invariants.
    outlasted: runs in which a majority has served during `LastingFaults`.
    """

    seeds: int = 0
    seconds: float = 0.0
    node_seconds: float = 0.0
    steps: int = 0
    faults: int = 0
    messages: int = 0
    acknowledged: int = 0
    read: int = 0
    changes: int = 0
    taken: int = 0
    installed: int = 0
    undecided: int = 0
    broken: list[InvariantViolation] = []  # msgspec copies the default for each report
    outlasted: int = 0

    def add(self, other: 'Report') -> None:
        """Add the results of another run."""
        for field in self.__struct_fields__:  # `+` adds the numbers and joins the lists
            setattr(self, field, getattr(self, field) + getattr(other, field))

    def __str__(self) -> str:
        return (
            f'{self.seeds} seeds, {self.seconds:.0f} s of clusters, {self.node_seconds:.0f} '
            f'node-seconds, {self.steps} steps, {self.messages} messages, {self.faults} faults, '
            f'{self.changes} membership changes, {self.taken} snapshots taken, '
            f'{self.installed} installed, {self.acknowledged} commands acknowledged, '
            f'{self.read} reads, {self.undecided} histories undecided, '
            f'{self.outlasted} lasting faults survived'
        )


class Plan(Struct, frozen=True):
    """Parameters of one run, all of which follow from the seed and the duration.

    seconds: how long clients and faults are active, in virtual time.
    names, spare_nodes: the members at the start, and nodes that may be added later.
    write_time, snapshot_every: see `Simulation`.
    clients, pause: the number of clients, and their average pause between requests in seconds.
    max_value_size: see `schedule_large_values`.
    schedule: the faults.
    stress: tiny limits, late messages and more clients; None for a run without them.
    replicas: nodes that join as replicas while the faults begin.
    lasting: the phase after the random faults; None for a run without it, and without streaming.
    has_reliable_links: see `Sender`. The links still lose messages silently, which may delay the
        nodes, but must not harm them.
    """

    seed: int
    seconds: float
    names: tuple[str, ...]
    spare_nodes: tuple[str, ...]
    write_time: float
    clients: int
    pause: float
    snapshot_every: int
    max_value_size: int
    schedule: Schedule
    stress: Stress | None = None
    replicas: tuple[str, ...] = ()
    lasting: LastingFaults | None = None
    has_reliable_links: bool = False

    def simulate(self, *, is_traced: bool = False) -> Simulation:
        """Return a new simulation with these parameters, and without nodes."""
        store_type = Store if self.stress is None else StoreWithTickets
        simulation = Simulation(
            store_type if self.lasting is None else partial(_make_store_with_probes, store_type),
            seed=self.seed,
            snapshot_every=self.snapshot_every,
            write_time=self.write_time,
            is_traced=is_traced,
        )
        simulation.world.checker.turn_invariants.append(make_snapshot_invariant())
        # Test also that a cluster acknowledges nothing after a majority has lost its data.
        simulation.may_lose_majority = self.lasting is None
        if self.stress is not None:
            simulation.world.limits = self.stress.limits
        if self.replicas:  # so that replicas are removed, and come back, within a run
            leaving = {'replica_timeout': 2, 'leaves_at_stop': True}
            simulation.world.limits = {**simulation.world.limits, **leaving}
        if self.lasting is not None:
            simulation.world.limits = {**simulation.world.limits, **self.lasting.limits}
        if self.has_reliable_links:
            simulation.world.limits = {**simulation.world.limits, 'has_reliable_links': True}
        return simulation


def draw_plan(
    seed: int, seconds: float, *, has_stress: bool = True, has_replicas: bool = False
) -> Plan:
    """Generate the parameters of a run: a cluster of three or five nodes, its clients and faults.

    has_stress: False for the same plan with the limits of production, without `Stress`, and
        without reliable links.
    has_replicas: True for another plan, with replicas, promotions and demotions.
    """
    random = Random(f'plan {seed}')
    size = random.choice((3, 3, 5))
    names = tuple(f'n{number + 1}' for number in range(size))
    spare_nodes = tuple(f'n{size + number + 1}' for number in range(2))
    write_time = random.choice((0.0, 0.002, 0.02, 0.2))
    clients = random.choice((2, 4, 8))
    pause = random.choice((0.05, 0.2, 0.5))
    replicas = ('r1', 'r2', 'r3')[: random.randint(1, 3)] if has_replicas else ()
    schedule = draw_schedule(random, names, seconds, spare_nodes=spare_nodes + replicas)
    if replicas:
        further = draw_replica_faults(random, names, replicas, seconds)
        schedule += [ScheduledFault(at, fault) for at, fault in further]
    snapshot_every = random.choice((1, 5, 20, 100))
    max_value_size = random.choice((0, 0, 0, 0, 100_000, 500_000))
    return Plan(
        seed,
        seconds,
        names,
        spare_nodes,
        write_time,
        clients,
        pause,
        snapshot_every,
        max_value_size,
        schedule,
        draw_stress(seed, seconds, has_large_values=max_value_size > 0) if has_stress else None,
        replicas,
        has_reliable_links=has_stress and random.random() < 0.5,
    )


def with_moves(plan: Plan) -> Plan:
    """Return a plan in which nodes also restart under other URLs.

    It keeps half of the other faults. With all of them, the cluster would rarely serve its clients.
    """
    random = Random(f'moves {plan.seed}')
    moves = draw_moves(random, plan.names + plan.spare_nodes + plan.replicas, plan.seconds)
    kept = plan.schedule[::2]
    return replace(plan, schedule=[*kept, *(ScheduledFault(*move) for move in moves)])


def with_lasting_faults(plan: Plan) -> Plan:
    """Return a plan with the same random faults, then lasting ones, and with streamed snapshots."""
    random = Random(f'lasting faults {plan.seed}')
    lasting = draw_lasting_faults(random)
    return replace(
        plan,
        lasting=lasting,
        snapshot_every=random.choice((1, 2, 5)),
        max_value_size=0,  # a large value would need thousands of chunks
        # Tiny limits would bound the rate at which a replica catches up, in place of its link.
        stress=None if lasting.has_distant_replica else plan.stress,
    )


def run_plan(plan: Plan, *, simulation: Simulation | None = None) -> Report:
    """Simulate a plan, end all faults, check the cluster and the history. Return the results.

    simulation: the simulation to use, which is closed at the end; by default a new one.
    """
    if simulation is None:
        simulation = plan.simulate()
    with ExitStack() as stack:
        if plan.lasting is not None:
            stack.enter_context(streaming_disks(simulation.world, plan.lasting.chunk_size))
        stack.callback(simulation.close)
        simulation.start_cluster(plan.names)
        for name in plan.replicas:
            simulation.add(name, peers=plan.names, voter=False)
        started = simulation.now  # not 0, because forming the cluster takes time
        clients = Clients(simulation, draw_request, count=plan.clients, pause=plan.pause)
        # 'floods' and 'ballast' are parts of the generators' seeds: renaming them changes all runs.
        schedule_bursts(simulation, simulation.world.random('floods'), plan.seconds)
        schedule_large_values(simulation, simulation.world.random('ballast'), plan.max_value_size)
        schedule_faults(simulation, plan.schedule)
        if plan.stress is not None:
            plan.stress.schedule(simulation, plan.seconds)
        simulation.run(plan.seconds)
        has_outlasted = False
        if plan.lasting is not None:
            has_outlasted = plan.lasting.check_progress(simulation, clients)
        clients.stop()
        check_recovery(simulation)
        submit = partial(_submit_burst, simulation)
        if plan.stress is not None and plan.stress.compound_faults and not simulation.broken:
            run_compound_faults(simulation, plan.stress.compound_faults, submit)
            check_recovery(simulation)
        if plan.stress is not None and plan.stress.straggler_time and not simulation.broken:
            run_stragglers(simulation, plan.stress.straggler_time, submit)
            check_recovery(simulation)
        report = check_history(simulation, clients, simulation.now - started, len(plan.schedule))
        report.outlasted = int(has_outlasted)
        return report


def check_history(simulation: Simulation, clients: Clients, seconds: float, faults: int) -> Report:
    """Check that the clients of a `Store` saw a linearizable history; return the run's results."""
    result = check(simulation.history, KeyValue(), max_steps=SEARCH_STEPS)
    if isinstance(result, Violation):
        simulation.world.checker.report('linearizable', str(result))
    report = report_of(simulation, seconds, faults)
    report.acknowledged, report.read = clients.acknowledged, clients.read
    report.undecided = int(isinstance(result, Undecided))
    return report


def report_of(simulation: Simulation, seconds: float, faults: int) -> Report:
    """Return the results of one run, without those that only its clients know."""
    world_history = simulation.world.checker.world_history
    return Report(
        seeds=1,
        seconds=seconds,
        node_seconds=seconds * len(simulation.names),
        steps=simulation.timeline.steps,
        faults=faults,
        messages=simulation.network.carried,
        changes=sum(cluster.changes for cluster in world_history.clusters.values()),
        taken=world_history.snapshots_taken,
        installed=world_history.snapshots_installed,
        broken=[*simulation.broken],
    )
