"""Simulates `abort`, `PostponeJob` and keys, under crashes, partitions and snapshots.

    python -m tests.unit.simulation.aborted_jobs --seeds 500

Workers are killed, cut off and deployed, too. The checks of jobs use only what callers and handlers
have seen.
"""

import argparse
import asyncio
import logging
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import Any, NamedTuple

from consensual import ClusterError, OutcomeUnknown, query, retry_temporary, with_timeout
from consensual.collections import Delivery, FailJob, PostponeJob, Queue, Retry, current_delivery
from consensual.testing import Simulation, faults, schedule_faults
from consensual.testing.faults.schedules import draw_schedule
from consensual.testing.invariants.liveness import check_recovery

WORKERS = 'w1', 'w2'
SECONDS, TTL, KEEP = 8.0, 2.0, 3.0
CLEANUP = 0.1
"""Seconds that a cancelled handler needs. That is less than the safety margin of its lease."""

RETRY = Retry(delay=0.05, factor=2, max_delay=0.4)
ENDLESS = 'endless'
OUTCOMES = {'done': None, 'error': OSError, 'hopeless': FailJob, 'later': partial(PostponeJob, 0.3)}


@dataclass
class Jobs(Queue[str]):
    """The item of a job is its key, or ''."""

    @query
    def last_token(self) -> int:
        return self.consensual_ledger.last_token


@dataclass
class Run:
    """One call of the handler."""

    worker: str
    delivery: Delivery[str]
    began: float
    ended: float = inf
    outcome: str = ''


class Put(NamedTuple):
    """One successful call of `put`."""

    key: str
    began: float
    ended: float


class Story:
    """One seed."""

    def __init__(self, simulation: Simulation[Jobs]) -> None:
        self.simulation, self.random = simulation, simulation.world.random('aborts')
        self.runs: list[Run] = []
        self.accepted: dict[int, Put] = {}  # the call that first returned each id
        self.doomed: set[int] = set()  # `abort` was called, with any outcome
        self.aborted: set[int] = set()  # `abort` has returned True
        self.last_tokens: dict[int, int] = {}  # the latest token of any job, after an abort
        self.stopped: dict[int, float] = {}  # when `wait` said that the handler was stopped
        self.pauses: list[tuple[str, float, float]] = []
        self.broken: set[str] = set()
        self.events = Counter[str]()

    def play(self) -> Iterator[str]:
        """Yield the rules that were broken."""
        simulation = self.simulation
        simulation.start_cluster(3)
        self.until = simulation.now + SECONDS
        for name in WORKERS:
            simulation.client(name, main=self.deploy)
        client = simulation.client('producer')
        queue = client.object(Jobs)
        calls = [client.call(self.produce(queue)) for _ in range(4)]
        self.plan_faults()
        simulation.run(SECONDS)
        check_recovery(simulation)
        for call in calls:
            call.result(120)
        for _ in range(120):
            simulation.run(0.5)
            if (leader := simulation.leader) is not None and not leader.machine.jobs:
                break
        else:
            yield 'every_job_ends'
            return
        client.call(self.abort_endless_job(queue)).result(120)
        failed = {job.id for job in client.call(queue.failures(limit=1000)).result()}
        client.call(queue.drop_all_failed()).result()
        simulation.run(KEEP + 1)
        yield from self.judge_end(failed)
        yield from self.judge_runs()
        yield from self.broken

    def plan_faults(self) -> None:
        simulation, random = self.simulation, self.random
        share, schedule = random.choice((0.2, 0.5, 1.0)), []
        for each in draw_schedule(random, simulation.names, SECONDS, clients=WORKERS):
            # Leases promise nothing if clocks or event loops are slow.
            is_slow = isinstance(each.fault, faults.SetClockRate | faults.SlowDown)
            if not is_slow and random.random() < share:
                schedule.append(each)
                if isinstance(each.fault, faults.Pause):
                    start = simulation.now + each.at
                    self.pauses.append((each.fault.name, start, start + each.fault.seconds))
        schedule_faults(simulation, schedule)

    async def produce(self, queue: Jobs) -> None:
        random = self.random
        while self.simulation.now < self.until:
            with suppress(ClusterError, OutcomeUnknown, TimeoutError):
                key = random.choice(('', 'a', 'a', 'b'))
                number = await self.put(queue, key)
                await asyncio.sleep(random.choice((0, 0.05, 0.5)))
                if random.random() < 0.5:
                    await self.abort(queue, number, key)
                else:
                    await queue.retry_failed(random.choice([*self.accepted]))

    async def put(self, queue: Jobs, key: str) -> int:
        aborted, began = {*self.aborted}, self.simulation.now
        options = {'delay': self.random.choice((0, 0, 0.3)), 'keep': self.random.choice((0, KEEP))}
        number = await with_timeout(queue.put, 2)(key, key=key or None, **options)
        self.accepted.setdefault(number, Put(key, began, self.simulation.now))
        if number in aborted:
            self.broken.add('no_request_with_a_key_is_dropped')
        return number

    async def abort(self, queue: Jobs, number: int, key: str) -> None:
        """Abort a job. Then start it again immediately, or wait for it."""
        self.doomed.add(number)
        if not await queue.abort(number):
            return
        self.aborted.add(number)
        self.last_tokens.setdefault(number, await queue.last_token())
        self.events['aborts while ' + (await queue.status(number)).state] += 1
        if self.random.random() < 0.6:
            await self.put(queue, key)
        elif (await queue.wait(number, timeout=4)).error == 'aborted':
            self.stopped.setdefault(number, self.simulation.now)

    async def abort_endless_job(self, queue: Jobs) -> None:
        """Without faults, a handler is cancelled within about two seconds."""
        number = await retry_temporary(partial(queue.put, ENDLESS, key=ENDLESS, keep=KEEP))
        while all(run.delivery.id != number for run in self.runs):  # noqa: ASYNC110
            await asyncio.sleep(0.1)
        await queue.abort(number)
        began = self.simulation.now
        if (await queue.wait(number)).error == 'aborted':
            self.stopped[number] = self.simulation.now
        if self.simulation.now > began + 2.5:
            self.broken.add('aborted_handler_is_stopped')

    async def deploy(self, client: Any) -> None:
        """Run one worker after another, each until a clean stop."""
        random = self.random

        async def handle(item: str) -> None:
            self.runs.append(run := Run(client.name, current_delivery(), self.simulation.now))
            try:
                await asyncio.sleep(999 if item == ENDLESS else random.choice((0, 0.1, 0.7, 3)))
            except asyncio.CancelledError:
                await asyncio.sleep(CLEANUP)
                raise
            finally:
                run.ended = self.simulation.now
            [run.outcome] = random.choices([*OUTCOMES], (5, 2, 1, 3))
            self.events[run.outcome] += 1
            if (make_error := OUTCOMES[run.outcome]) is not None:
                raise make_error()

        try:
            while True:
                with suppress(TimeoutError):
                    async with asyncio.timeout(random.uniform(2, 12)):
                        await client.object(Jobs).work(handle, 3, retry=RETRY, grace=0.2, ttl=TTL)
        except Exception as error:  # noqa: BLE001 - `play` reports it
            self.broken.add(f'workers_go_on: {error!r}')

    def judge_end(self, failed: set[int]) -> Iterator[str]:
        done = {run.delivery.id for run in self.runs if run.outcome == 'done'}
        hopeless = {run.delivery.id for run in self.runs if run.outcome == 'hopeless'}
        if self.accepted.keys() - done - (hopeless & failed) - self.doomed:
            yield 'no_other_job_is_lost'
        queue = self.simulation.leader.machine
        if queue.consensual_size or queue.consensual_tallies.errors:
            yield 'the_quota_returns_to_0'
        ledger = queue.consensual_ledger
        if queue.consensual_aborted or ledger.keys or ledger.notes or ledger.suspects:
            yield 'nothing_is_left_over'

    def judge_runs(self) -> Iterator[str]:
        for run in self.runs:
            delivery = run.delivery
            if delivery.token > self.last_tokens.get(delivery.id, inf):
                yield 'no_marked_job_is_delivered_again'
            if not self.is_punctual(run):
                continue
            if run.ended > self.stopped.get(delivery.id, inf):
                yield 'wait_outlasts_the_handler'
            if delivery.item and delivery.id not in self.doomed and self.has_rival(run):
                yield 'a_key_has_one_job_that_is_not_aborted'

    def has_rival(self, run: Run) -> bool:
        """Return whether `put` returned another job for the key while this one was running."""
        return any(
            put.key == run.delivery.item and run.began < put.began and put.ended < run.ended
            for number, put in self.accepted.items()
            if number != run.delivery.id
        )

    def is_punctual(self, run: Run) -> bool:
        """Return False if the process was frozen, so that only its token protects the job."""
        return not any(
            name == run.worker and run.began <= end + 1e-6 and start <= run.ended
            for name, start, end in self.pauses
        )


def run_seed(seed: int) -> tuple[set[str], Counter[str]]:
    """Return the rules that were broken, and how often each kind of event happened."""
    options = {'heartbeat': 0.2, 'snapshot_every': 30, 'write_time': 0.005, 'is_traced': False}
    make_queue = partial(Jobs, max_attempts=None, max_size=(None, 5)[seed % 2])
    with Simulation(make_queue, seed=seed, **options) as simulation:
        simulation.world.checker.compares_states = seed % 5 == 0  # it takes most of the time
        story = Story(simulation)
        return {*story.play()}, story.events


def main() -> bool:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument('--seeds', type=int, default=500)
    parser.add_argument('--first', type=int, default=0)
    arguments = parser.parse_args()
    logging.disable(logging.ERROR)
    failed, total = 0, Counter[str]()
    for seed in range(arguments.first, arguments.first + arguments.seeds):
        try:
            broken, events = run_seed(seed)
        except Exception as error:  # noqa: BLE001 - such as an invariant of the simulator
            broken, events = {repr(error)}, Counter()
        failed, total = failed + bool(broken), total + events
        if broken:
            print(f'seed {seed}: {sorted(broken)}', flush=True)  # noqa: T201
    print(f'{failed} of {arguments.seeds} seeds failed, with {dict(total)}')  # noqa: T201
    return failed > 0


if __name__ == '__main__':
    sys.exit(main())
