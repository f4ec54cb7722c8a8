"""Simulates three nodes and two clients with the `workload`, under random faults."""

from asyncio import get_running_loop
from math import inf
from pathlib import Path
from typing import Any

from consensual.testing import faults
from consensual.testing.faults.fault import find_running
from consensual.testing.faults.schedules import ScheduledFault, draw_schedule, schedule_faults
from consensual.testing.invariants.liveness import settle
from consensual.testing.simulation.call import Call, ProcessCrashed
from consensual.testing.simulation.simulation import Simulation
from consensual.testing.soak.cluster import Report, report_of
from consensual.testing.soak.journal import Activity, Journal
from consensual.testing.soak.judge import judge
from consensual.testing.soak.workload import (
    TOPICS,
    TTL,
    News,
    Worker,
    World,
    read_final_state,
)

CLIENTS = 'c1', 'c2'

LIMITS: tuple[dict[str, int], ...] = (
    {},
    {'batch_length': 4},
    {'session_limit': 3},
    {'result_limit': 300, 'batch_length': 4},
)


def run_deployment(seed: int, seconds: float, trace: Path | None = None) -> Report:
    """Simulate one seed with `seconds` of faults. Save its trace if a path is given."""
    simulation = Simulation(
        World, seed=seed, snapshot_every=50, write_time=0.005, is_traced=trace is not None
    )
    simulation.world.checker.compares_states = seed % 5 == 0  # the callers are the subject here
    try:
        report = _Deployment(simulation, seconds).run()
        if trace is not None:
            simulation.save_trace(trace)
        return report
    finally:
        simulation.close()


class _Deployment:
    """One run. It has only some of the `TOPICS`, so that their callers meet often."""

    def __init__(self, simulation: Simulation[World], seconds: float) -> None:
        self._simulation = simulation
        self._seconds = seconds
        self._random = simulation.world.random('deployment')
        self._kinds = [kind for topic in self._random.sample(TOPICS, 4) for kind in topic]
        self._activities: dict[str, Activity] = {}
        self._pauses: list[tuple[str, float, float]] = []  # the process, from when, and until when
        self._started: set[tuple[str, int]] = set()  # the runs of processes that have a worker
        self._news = News()

    def run(self) -> Report:
        simulation = self._simulation
        simulation.world.limits = self._random.choice(LIMITS)
        nodes = self._random.sample(simulation.start_cluster(3), self._random.randint(0, 2))
        for name in CLIENTS:
            simulation.client(name)
        schedule = self._schedule_faults()
        while self._goes_on():  # as a supervisor, which gives each new process its worker
            for node in nodes:
                if node.is_running:
                    self._start_worker(node, node.cluster, node.machine)
            for client in simulation.clients.values():
                if client.is_up:
                    self._start_worker(client, client, client.object(World))
            if self._random.random() < 0.08:
                self._strike_holder()
            simulation.run(0.25)
        settle(simulation)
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
        drawn = draw_schedule(random, simulation.names, self._seconds, clients=CLIENTS)
        share = random.choice((0.2, 0.5, 1.0))  # with all faults, few calls succeed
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

    def _strike_holder(self) -> None:
        """Let a caller that is in a body lose its lease, which random faults seldom do."""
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

    def _start_worker(self, host: Any, handle: Any, world: World) -> None:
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
        final = client.call(read_final_state(client, self._journal('last', 1))).result()
        for rule, evidence in judge(self._activities.values(), final, self._is_punctual):
            self._simulation.world.checker.report(rule, str(evidence))

    def _is_punctual(self, holder: Activity) -> bool:
        return not any(
            process == holder.process and holder.entered <= end and start <= holder.left
            for process, start, end in self._pauses
        )
