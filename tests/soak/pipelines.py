"""Simulates a pipeline of queues at tiny limits, with clients and random faults.

It checks one rule: a limit stops producers, never the work that would free it. Producers outrun the
workers, whose handlers put one or several jobs into later queues. When faults and producers stop,
every accepted job must end, every `wait` must return, and the quota must become free.
"""

import asyncio
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import count
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING
from unittest.mock import patch

from msgspec import Struct

from consensual import ClusterError, OutcomeUnknown, QuotaExceeded, TooManyWaiting, with_timeout
from consensual.collections import FailJob, Queue, Retry, current_delivery
from consensual.raft.errors import NodeStopped, Overloaded, ProcessorFailed, StorageError
from consensual.testing.faults import Detach
from consensual.testing.faults.fault import find_running
from consensual.testing.faults.schedules import draw_schedule, schedule_faults
from consensual.testing.invariants.liveness import check_recovery, start_all
from consensual.testing.simulation.call import Call, ProcessCrashed
from consensual.testing.simulation.simulation import Simulation
from tests.soak.cluster import Report, report_of
from tests.soak.journal import OnPurpose

if TYPE_CHECKING:
    from consensual.testing.simulation.simulated_client import SimulatedClient

CLIENTS = 'c1', 'c2'
STAGES = 3

ROUTES = (0, 1, 2), (0, 1), (0, 2), (1, 2), (2,)
"""The queues that an order can pass. No route leads back, so no worker waits for itself."""

FAN_OUT = 3
"""The most jobs that one handler puts."""

PATIENCE = 300.0
"""Seconds for which a handler must wait for room, once it has put a job into that queue."""

SMALL_JOB = 650
"""More bytes than a job counts without padding, key and `keep`."""

TIMEOUT = 2.0
"""The seconds for a call. A slow job takes longer."""

KEEP = 20.0
"""The most seconds for which a result is kept."""

OPERATOR_INTERVAL = 60.0
"""Seconds after which failed jobs are dropped if they fill a quarter of the quota. That many may
close their queue, and no worker can free them."""

DRAIN_TIMEOUT = 300.0
"""Seconds within which all jobs must end, once faults and producers have stopped."""


@dataclass(frozen=True)
class Order:
    """The item of a job.

    route: the number of its queue, and those of the queues that follow.
    fate: 'succeeds', 'is slow', 'fails once' in each queue, or 'is hopeless' in the last one.
    fan_out: 'put' or 'put_many' if its handler splits it into several jobs by that command.
    """

    name: str
    route: tuple[int, ...]
    fate: str = 'succeeds'
    has_key: bool = False
    keep: float = 0.0
    result_size: int = 0
    padding: str = ''
    fan_out: str = ''

    @property
    def job(self) -> tuple[str, int]:
        """What identifies the order in its present queue."""
        return self.name, self.route[0]

    @property
    def result(self) -> str:
        """What its handler returns."""
        return self.name.ljust(self.result_size)

    @property
    def must_fail(self) -> bool:
        """Whether its handler raises `FailJob`."""
        return self.fate == 'is hopeless' and len(self.route) == 1


@dataclass
class Plant:
    """The replicated object. Attempts have no limit, because faults can use up any number."""

    first: Queue[Order] = field(default_factory=lambda: Queue(max_attempts=None))
    second: Queue[Order] = field(default_factory=lambda: Queue(max_attempts=None))
    third: Queue[Order] = field(default_factory=lambda: Queue(max_attempts=None))


def _queues_of(plant: Plant) -> list[Queue[Order]]:
    return [plant.first, plant.second, plant.third]


class _Limits(Struct, frozen=True):
    """The limits of one run. `watches` is that of a client, `concurrency` that of a worker."""

    quota: int
    max_sizes: list[int | None]
    timers: int
    watches: int
    leases: int
    concurrency: int

    @contextmanager
    def in_force(self) -> Iterator[None]:
        """Replace those limits that are constants, in the whole process."""
        constants = {
            'raft.schedule.state.MAX_TIMERS': self.timers,
            'raft.schedule.state.MAX_LEASES': self.leases,
            'http.client.watches.WATCH_LIMIT': self.watches,
            'raft.driver.requests.watches.LIMIT': (len(CLIENTS) + 1) * self.watches,
        }
        with ExitStack() as stack:
            for name, value in constants.items():
                stack.enter_context(patch(f'consensual.{name}', value))
            yield


def _draw_limits(random: Random) -> _Limits:
    concurrency = random.choice((1, 2, 4))
    slots = len(CLIENTS) * STAGES * concurrency
    return _Limits(
        quota=random.choice((12_000, 20_000, 50_000)),
        max_sizes=[random.choice((None, None, None, 1, 5)) for _ in range(STAGES)],
        timers=STAGES + random.choice((1, 3, 10)),
        watches=random.choice((6, 8)),
        # Each slot needs a lease. They run short while those of a lost worker have not expired.
        leases=slots + random.choice((0, 2)),
        concurrency=concurrency,
    )


def run_pipeline(seed: int, seconds: float, trace: Path | None = None) -> Report:
    """Simulate one seed with `seconds` of faults. Save its trace if a path is given."""
    limits = _draw_limits(Random(f'limits {seed}'))
    simulation = Simulation(
        Plant,
        seed=seed,
        snapshot_every=50,
        write_time=0.005,
        timeout=TIMEOUT,
        quota=limits.quota,
        is_traced=trace is not None,
    )
    simulation.world.checker.compares_states = seed % 10 == 9  # it takes most of the time
    with limits.in_force():
        try:
            report = _Run(simulation, limits).run(seconds)
            if trace is not None:
                simulation.save_trace(trace)
            return report
        finally:
            simulation.close()


class _Callers:
    """The producers and workers of all processes, with what they have seen.

    accepted, refused: the jobs whose `put` has returned, or has said that nothing was done.
    ended: the jobs whose handler has returned, or has raised `FailJob`.
    waits: how many calls of `wait` have returned.
    """

    def __init__(self, simulation: Simulation[Plant], limits: _Limits) -> None:
        self.accepted: set[tuple[str, int]] = set()
        self.refused: set[tuple[str, int]] = set()
        self.ended: set[tuple[str, int]] = set()
        self.waits = 0
        self._limits = limits
        self._report = simulation.world.checker.report
        self._random = simulation.world.random('callers')
        self._numbers = count()

    def _draw_order(self) -> Order:
        random = self._random
        return Order(
            f'order {next(self._numbers)}',
            random.choice(ROUTES),
            fate=random.choices(('succeeds', 'fails once', 'is hopeless'), (16, 3, 1))[0],
            has_key=random.random() < 0.5,
            keep=random.choice((0.0, 1.0, KEEP, KEEP)),
            result_size=random.choice((0, 0, self._limits.quota // 8)),
            padding='x' * random.choice((0, 500, 2000)),
            fan_out=random.choices(('', 'put', 'put_many'), (12, 1, 2))[0],
        )

    async def put(
        self, plant: Plant, order: Order, *, timeout: float | None = None, delay: float = 0.0
    ) -> int:
        """Put an order into the first queue of its route; return the id of the job."""
        queue = _queues_of(plant)[order.route[0]]
        put = queue.put if timeout is None else with_timeout(queue.put, timeout)
        key = order.name if order.has_key else None
        number = await put(order, key=key, keep=order.keep, delay=delay)
        self.accepted.add(order.job)
        return number

    async def produce(self, plant: Plant) -> None:
        """Put one order, and wait for its first job, perhaps in several tasks."""
        order = self._draw_order()
        timeout = self._random.choice((None, 0.5, 3.0))
        delay = self._random.choice((0.0, 0.0, 0.0, 1.0))
        try:
            number = await self.put(plant, order, timeout=timeout, delay=delay)
        except OutcomeUnknown:
            return
        except TooManyWaiting as error:
            self._report('put_needs_no_watch', f'{order.job}: {error!r}')
        except (ClusterError, TimeoutError):
            self.refused.add(order.job)
        except ProcessorFailed:
            if not delay:  # which needs a timer
                raise
            self.refused.add(order.job)
        else:
            waiters = self._random.choice((0, 1, 1, 3))
            await asyncio.gather(*(self.wait(plant, order, number) for _ in range(waiters)))

    async def wait(self, plant: Plant, order: Order, number: int) -> None:
        """Wait for a job, and check its status."""
        try:
            status = await _queues_of(plant)[order.route[0]].wait(number)
        except Overloaded as error:
            self._report('every_wait_returns', f'{order.job}: {error!r}')
            return
        self.waits += 1
        if order.must_fail:
            is_right = status.state == 'failed'
        elif status.state == 'done':
            is_right = status.result == order.result
        else:
            is_right = status.state == 'gone'  # it was not kept, has expired, or has given way
        if not is_right or order.job not in self.ended:
            self._report('wait_returns_the_outcome', f'{order.job}: {status}')

    async def work(self, client: 'SimulatedClient') -> None:
        """Run a worker for each queue."""
        plant = client.object(Plant)
        handle = partial(self._handle, plant)
        retry = Retry(delay=0.5, factor=1.0)
        async with asyncio.TaskGroup() as tasks:
            for queue in _queues_of(plant):
                tasks.create_task(queue.work(handle, self._limits.concurrency, retry=retry, ttl=3))

    async def _handle(self, plant: Plant, order: Order) -> str:
        await asyncio.sleep(self._random.choice((0.01, 0.1, 0.5)))
        if order.fate == 'is slow':
            await asyncio.sleep(1.5 * TIMEOUT)
        if order.fate == 'fails once' and current_delivery().attempt == 1:
            raise OnPurpose
        if len(order.route) > 1:
            await self._pass_on(plant, order)
        self.ended.add(order.job)
        if order.must_fail:
            raise FailJob('on purpose')
        return order.result

    async def _pass_on(self, plant: Plant, order: Order) -> None:
        pieces = [Order(f'{order.name}.{number}', order.route[1:2]) for number in range(FAN_OUT)]
        share = self._limits.quota // 8 // STAGES
        batch = pieces[: share // SMALL_JOB]  # one call stays below the share, as the guide says
        if order.fan_out == 'put':
            await self._put_one_by_one(plant, pieces, share)
        elif order.fan_out == 'put_many' and batch:
            await _queues_of(plant)[order.route[1]].put_many(batch)
            self.accepted.update(piece.job for piece in batch)
        else:
            await self.put(plant, replace(order, route=order.route[1:]))

    async def _put_one_by_one(self, plant: Plant, pieces: list[Order], share: int) -> None:
        """Put jobs whose first fills its queue's share for longer than the timeout of the next."""
        first, *others = pieces
        await self.put(plant, replace(first, fate='is slow', padding='x' * share))
        clock = asyncio.get_running_loop().time
        began_at = clock()
        try:
            for piece in others:
                await self.put(plant, piece)
        except Overloaded as error:
            if isinstance(error.__cause__, QuotaExceeded) and clock() < began_at + PATIENCE:
                self._report('fan_out_is_not_repeated', f'after {first.job}: {error!r}')
            raise


class _Run:
    """The phases of one run, and the checks between them."""

    def __init__(self, simulation: Simulation[Plant], limits: _Limits) -> None:
        self._simulation = simulation
        self._limits = limits
        self._random = simulation.world.random('pipeline')
        self._callers = _Callers(simulation, limits)
        self._producers: list[Call[None]] = []
        self._faults = 0

    def run(self, seconds: float) -> Report:
        simulation = self._simulation
        for phase in self._start, partial(self._overload, seconds), self._drain, self._empty:
            if not simulation.broken:
                phase()
        report = report_of(simulation, simulation.now, self._faults)
        report.acknowledged = len(self._callers.accepted)
        report.read = self._callers.waits
        return report

    def _report(self, invariant: str, text: str) -> None:
        self._simulation.world.checker.report(invariant, f'{text}, with {self._limits}')

    def _start(self) -> None:
        """Start all processes. Put more jobs with keys at once than a client can have watches."""
        simulation = self._simulation
        simulation.start_cluster(3)
        for name in CLIENTS:
            client = simulation.client(name, main=self._callers.work)
        simulation.run(0.5)
        names = [f'early {number}' for number in range(self._limits.watches + 1)]
        self._check_accepted([Order(name, (2,), has_key=True) for name in names])
        queues = _queues_of(client.object(Plant))
        for queue, max_size in zip(queues, self._limits.max_sizes, strict=True):
            client.call(queue.configure(max_size=max_size)).result()

    def _check_accepted(self, orders: list[Order], *, delay: float = 0.0) -> None:
        client = self._simulation.clients[CLIENTS[0]]
        put = partial(self._callers.put, client.object(Plant), timeout=30.0, delay=delay)
        calls = [client.call(put(order)) for order in orders]
        self._simulation.run_until(lambda: all(call.is_done for call in calls))
        for call in calls:
            if call.error is not None or not call.is_done:
                self._report('empty_queue_accepts_jobs', repr(call))

    def _overload(self, seconds: float) -> None:
        """Start bursts of producers on clients and nodes, during random faults."""
        simulation = self._simulation
        random = self._random
        drawn = draw_schedule(random, simulation.names, seconds, clients=CLIENTS)
        share = random.choice((0.1, 0.3, 0.7))  # with all faults, the queues would not fill
        # A removed node could never tell its waiters how their jobs have ended.
        kept = [each for each in drawn if not isinstance(each.fault, Detach)]
        schedule = [each for each in kept if random.random() < share]
        self._faults = len(schedule)
        schedule_faults(simulation, schedule)
        end = simulation.now + seconds
        while simulation.now < end:
            name = random.choice([*CLIENTS, *CLIENTS, *simulation.names])
            for _ in range(random.choice((0, 1, 2, 16))):
                self._start_producer(name)
            simulation.run(0.5)
            self._check_sizes()

    def _start_producer(self, name: str) -> None:
        if client := self._simulation.clients.get(name):
            if client.is_up:
                self._producers.append(client.call(self._callers.produce(client.object(Plant))))
        elif node := find_running(self._simulation, name):
            self._producers.append(node.call(self._callers.produce(node.machine)))

    def _check_sizes(self) -> None:
        for node in self._simulation.running:
            all_results = 0
            for queue in _queues_of(node.machine):
                jobs = sum(job.size for job in (queue.jobs | queue.failed).values())
                results = sum(kept.size for kept in queue.consensual_results.kept.values())
                all_results += results
                if queue.consensual_size != jobs + results:
                    text = f'{node.name} counts {queue.consensual_size}, not {jobs} + {results}'
                    self._report('counted_size_is_a_recount', text)
            if all_results > 1.25 * self._limits.quota:
                self._report('results_are_bounded', f'{node.name} keeps {all_results} bytes')

    def _drain(self) -> None:
        """End the faults, and check that all jobs and calls end."""
        simulation = self._simulation
        simulation.heal()
        start_all(simulation)
        for node in simulation:  # with these, no lease of a worker might last
            node.set_clock_rate(1.0)
            node.disk.write_time = simulation.world.write_time
        deadline = simulation.now + DRAIN_TIMEOUT
        next_visit = simulation.now + OPERATOR_INTERVAL
        while not self._is_drained() and simulation.now < deadline:
            simulation.run(0.5)
            self._check_sizes()
            if simulation.now >= next_visit:
                next_visit += OPERATOR_INTERVAL
                if self._measure_failed() >= self._limits.quota / 4:
                    self._drop_failed()
        callers = self._callers
        if any(self._count_backlog()) or not callers.accepted <= callers.ended:
            unfinished = sorted(callers.accepted - callers.ended)
            self._report('every_job_ends', f'{self._count_backlog()} are left; {unfinished}')
        if applied := callers.refused & callers.ended:
            self._report('refused_is_never_applied', f'{sorted(applied)}')
        for call in self._producers:
            if not call.is_done:
                self._report('every_wait_returns', repr(call))
            elif not isinstance(call.error, ProcessCrashed | NodeStopped | StorageError | None):
                self._report('calls_end_as_documented', repr(call))

    def _latest_queues(self) -> list[Queue[Order]]:
        node = max(self._simulation, key=lambda node: node.status.applied_index)
        return _queues_of(node.machine)

    def _count_backlog(self) -> list[int]:
        return [len(queue.jobs) for queue in self._latest_queues()]

    def _measure_failed(self) -> int:
        return sum(job.size for queue in self._latest_queues() for job in queue.failed.values())

    def _drop_failed(self) -> None:
        client = self._simulation.clients[CLIENTS[0]]
        for queue in _queues_of(client.object(Plant)):
            for order in client.call(queue.list_failed()).result().values():
                if not order.must_fail:
                    self._report('every_job_ends', f'{order.job} has failed permanently')
            client.call(queue.drop_all_failed()).result()

    def _is_drained(self) -> bool:
        callers = self._callers
        has_open_calls = not all(call.is_done for call in self._producers)
        has_jobs = any(self._count_backlog()) or not callers.accepted <= callers.ended
        return not has_open_calls and not has_jobs

    def _empty(self) -> None:
        """Check that kept results leave room and timers, and that nothing counts after them."""
        simulation = self._simulation
        check_recovery(simulation)
        self._drop_failed()
        self._check_accepted([Order('late', (0,))], delay=0.1)
        simulation.run(KEEP + 5.0)
        for node in simulation.running:
            sizes = [queue.consensual_size for queue in _queues_of(node.machine)]
            if any(sizes):
                self._report('counted_size_is_a_recount', f'{node.name} still counts {sizes}')
