"""Simulates three nodes and some clients with the `workload`, under random faults.

The nodes run a replicated object, or the key-value store. Its locks have their own code.
"""

from abc import ABC, abstractmethod
from asyncio import get_running_loop
from collections.abc import Callable, Coroutine
from math import inf
from pathlib import Path
from typing import Any

from consensual.machines import KeyValueStore
from consensual.testing import faults
from consensual.testing.faults.fault import find_running
from consensual.testing.faults.schedules import ScheduledFault, draw_schedule, schedule_faults
from consensual.testing.invariants.liveness import check_recovery
from consensual.testing.simulation.call import Call, ProcessCrashed
from consensual.testing.simulation.simulation import Simulation
from tests.soak.cluster import Report, report_of
from tests.soak.journal import Activity, Journal
from tests.soak.judge import judge
from tests.soak.workload import (
    TOPICS,
    TTL,
    FinalState,
    News,
    Worker,
    World,
    read_final_state,
    read_final_store,
)

STEP = 0.25
"""Seconds between two rounds of the supervisor, which also adds faults."""

LIMITS: tuple[dict[str, int], ...] = (
    {},
    {'batch_length': 4},
    {'session_limit': 3},
    {'result_limit': 300, 'batch_length': 4},
)


def run_deployment(seed: int, seconds: float, trace: Path | None = None) -> Report:
    """Simulate one seed with `seconds` of faults. Save its trace if a path is given."""
    return _run(_ObjectDeployment, seed, seconds, trace)


def run_store(seed: int, seconds: float, trace: Path | None = None) -> Report:
    """Like `run_deployment`, with clients that compete for locks on the key-value store."""
    return _run(_StoreDeployment, seed, seconds, trace)


def _run(kind: 'type[_Deployment]', seed: int, seconds: float, trace: Path | None) -> Report:
    simulation = Simulation(
        kind.machine, seed=seed, snapshot_every=50, write_time=0.005, is_traced=trace is not None
    )
    simulation.world.checker.compares_states = seed % 5 == 0  # the callers are the subject here
    try:
        report = kind(simulation, seconds).run()
        if trace is not None:
            simulation.save_trace(trace)
        return report
    finally:
        simulation.close()


class _Deployment(ABC):
    """One run.

    machine: the class of the state machine.
    clients: the names of the clients.
    fault_shares: a run keeps one of these shares of its random faults. With all, few calls succeed.
    """

    machine: Callable[[], Any]
    clients: tuple[str, ...]
    fault_shares: tuple[float, ...]

    def __init__(self, simulation: Simulation[Any], seconds: float) -> None:
        self._simulation = simulation
        self._seconds = seconds
        self._random = simulation.world.random('deployment')
        self._kinds = self._choose_kinds()
        self._activities: dict[str, Activity] = {}
        self._pauses: list[tuple[str, float, float]] = []  # the process, from when, and until when
        self._started: set[tuple[str, int]] = set()  # the runs of processes that have a worker
        self._news = News()

    @abstractmethod
    def _choose_kinds(self) -> list[str]:
        """Return the kinds of calls that each worker repeats."""

    @abstractmethod
    def _choose_hosts(self, nodes: list[Any]) -> list[Any]:
        """Return the nodes whose processes have a worker, too."""

    @abstractmethod
    def _find_world(self, client: Any) -> World | None:
        """Return the proxy for the replicated object, if there is one."""

    @abstractmethod
    def _read_final_state(self, client: Any) -> Coroutine[Any, Any, FinalState]:
        """Read the state after all workers have ended."""

    def run(self) -> Report:
        simulation = self._simulation
        simulation.world.limits = self._random.choice(LIMITS)
        hosts = self._choose_hosts(simulation.start_cluster(3))
        for name in self.clients:
            simulation.client(name)
        schedule = self._schedule_faults()
        while self._goes_on():  # as a supervisor, which gives each new process its worker
            for node in hosts:
                if node.is_running:
                    self._start_worker(node, node.cluster, node.machine)
            for client in simulation.clients.values():
                if client.is_up:
                    self._start_worker(client, client, self._find_world(client))
            self._strike()
            simulation.run(STEP)
        check_recovery(simulation)
        if not simulation.broken:
            self._judge()
        report = report_of(simulation, simulation.now, len(schedule))
        kinds = [each.kind for each in self._activities.values() if each.status == 'ok']
        report.read = kinds.count('get') + kinds.count('watch')
        report.acknowledged = len(kinds) - report.read
        return report

    def _goes_on(self) -> bool:
        return self._simulation.now < self._seconds

    def _schedule_faults(self) -> list[ScheduledFault]:
        simulation = self._simulation
        random = self._random
        drawn = draw_schedule(random, simulation.names, self._seconds, clients=self.clients)
        share = random.choice(self.fault_shares)
        schedule = []
        for each in drawn:
            # Leases promise nothing if clocks or event loops are slow, so nothing could be checked.
            is_slow = isinstance(each.fault, faults.SetClockRate | faults.SlowDown)
            if is_slow or random.random() > share:
                continue
            schedule.append(each)
            if isinstance(each.fault, faults.Pause):
                simulation.timeline.call_later(each.at, self._record_pause, each.fault)
        schedule_faults(simulation, schedule)
        return schedule

    def _strike(self) -> None:
        """Sometimes let a caller in a body lose its lease, which random faults seldom do."""
        if self._random.random() >= 0.08:
            return
        holders = [each for each in self._activities.values() if each.entered < each.left == inf]
        if not holders:
            return
        name = self._random.choice(holders).process
        seconds = TTL * self._random.uniform(0.7, 1.6)
        if self._random.random() < 0.5:
            faults.Isolate(name, seconds).inject(self._simulation)
        else:
            pause = faults.Pause(name, seconds)
            self._record_pause(pause)
            pause.inject(self._simulation)

    def _record_pause(self, pause: faults.Pause) -> None:
        node = find_running(self._simulation, pause.name)
        now = self._simulation.now
        self._pauses.append((node.name if node else pause.name, now, now + pause.seconds))

    def _start_worker(self, host: Any, handle: Any, world: World | None) -> None:
        """Start the callers in the process of a node or client, unless it has them."""
        if (host.name, host.lives) in self._started:
            return
        self._started.add((host.name, host.lives))
        random = self._simulation.world.random(f'worker {host.name} {host.lives}')
        worker = Worker(handle, world, self._journal(host.name, host.lives), random, self._news, 8)
        call = host.spawn('worker', worker.run(self._kinds, self._goes_on, pause=2.0))
        call.on_end(self._check_end)

    def _check_end(self, call: Call[Any]) -> None:
        if call.error is not None and not isinstance(call.error, ProcessCrashed):
            self._simulation.world.checker.report('calls_end_as_documented', repr(call))

    def _journal(self, process: str, life: int) -> Journal:
        def write(activity: Activity) -> None:
            if get_running_loop().is_closed():  # a killed process could not have seen an outcome
                activity.status = 'unknown'
            self._activities[activity.id] = activity

        return Journal(process, life, write, lambda: self._simulation.now)

    def _judge(self) -> None:
        client = self._simulation.client('last', timeout=30.0)
        final = client.call(self._read_final_state(client)).result()
        for rule, evidence in judge(self._activities.values(), final, self._is_punctual):
            self._simulation.world.checker.report(rule, str(evidence))

    def _is_punctual(self, holder: Activity) -> bool:
        return not any(
            process == holder.process and holder.entered <= end and start <= holder.left
            for process, start, end in self._pauses
        )


class _ObjectDeployment(_Deployment):
    """A run has only some of the `TOPICS`, so that their callers meet often."""

    machine = World
    clients = 'c1', 'c2'
    fault_shares = 0.2, 0.5, 1.0

    def _choose_kinds(self) -> list[str]:
        return [kind for topic in self._random.sample(TOPICS, 4) for kind in topic]

    def _choose_hosts(self, nodes: list[Any]) -> list[Any]:
        return self._random.sample(nodes, self._random.randint(0, 2))

    def _find_world(self, client: Any) -> World:
        world: World = client.object(World)
        return world

    def _read_final_state(self, client: Any) -> Coroutine[Any, Any, FinalState]:
        return read_final_state(client, self._journal('last', 1))


class _StoreDeployment(_Deployment):
    """Clients hold locks and wait for them, and are killed while they do."""

    machine = KeyValueStore
    clients = 'c1', 'c2', 'c3'
    fault_shares = 0.1, 0.2, 0.6

    def _choose_kinds(self) -> list[str]:
        return ['lock', 'lock', 'job']

    def _choose_hosts(self, _: list[Any]) -> list[Any]:
        return []  # only a client has locks in the store

    def _find_world(self, _: Any) -> None:
        return None

    def _strike(self) -> None:
        super()._strike()
        # A later caller that waits long enough can remove what a dead one has left, and so hide it.
        # Therefore most kills come at the very end.
        is_last = self._simulation.now + STEP >= self._seconds
        calls = (each for each in self._activities.values() if each.end == each.left == inf)
        for name in dict.fromkeys(each.process for each in calls):
            if self._random.random() < (0.8 if is_last else 0.02):
                faults.Crash(name, self._random.uniform(STEP, 2 * TTL)).inject(self._simulation)

    def _read_final_state(self, client: Any) -> Coroutine[Any, Any, FinalState]:
        return read_final_store(client)
