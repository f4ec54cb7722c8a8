"""Simulates `Queue.work` on clients, under random faults and deployments.

    python -m tests.unit.simulation.queue_workers --seeds 500

The checks of jobs use only what callers and handlers have seen.
"""

import argparse
import asyncio
import logging
import sys
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import combinations
from math import inf
from typing import Any

from consensual import ClusterError, OutcomeUnknown, with_timeout
from consensual.collections import Delivery, FailJob, Queue, Retry, current_delivery
from consensual.testing import Simulation, faults, schedule_faults
from consensual.testing.faults.schedules import draw_schedule
from consensual.testing.invariants.liveness import check_recovery

WORKERS = 'w1', 'w2'
SECONDS, TTL = 5.0, 2.0
RETRY = Retry(delay=0.05, factor=2, max_delay=0.4)


@dataclass
class Run:
    """One call of the handler."""

    worker: str
    delivery: Delivery[str]
    began: float
    ended: float = inf
    outcome: str = ''


class Story:
    """One seed. The item of a job is its key, or ''."""

    def __init__(self, simulation: Simulation[Queue[str]]) -> None:
        self.simulation, self.random = simulation, simulation.world.random('workers')
        self.runs: list[Run] = []
        self.accepted: dict[int, tuple[str, float]] = {}  # the key, and when that was first known
        self.cancelled: dict[int, float] = {}  # when that was known; inf if the outcome is not
        self.pauses: list[tuple[str, float, float]] = []
        self.errors: list[Exception] = []

    def play(self) -> Iterator[str]:
        """Yield the rules that were broken."""
        simulation, random = self.simulation, self.random
        simulation.start_cluster(3)
        self.until = simulation.now + SECONDS
        for name in WORKERS:
            simulation.client(name, main=self.deploy)
        producer = simulation.client('producer')
        calls = [producer.call(self.produce(producer.object(Queue[str]))) for _ in range(3)]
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
        simulation.run(moment := random.uniform(0, SECONDS - TTL))
        faults.Isolate(random.choice(WORKERS), TTL * random.uniform(0.7, 1.6)).inject(simulation)
        simulation.run(SECONDS - moment)
        check_recovery(simulation)
        for call in calls:
            call.result()
        for _ in range(120):
            simulation.run(0.5)
            if self.is_drained():
                break
        else:
            yield 'every_job_ends'
        yield from self.judge_end()
        yield from self.judge_runs()

    def is_drained(self) -> bool:
        leader = self.simulation.leader
        return leader is not None and not leader.machine.jobs

    async def produce(self, queue: Queue[str]) -> None:
        random = self.random
        while self.simulation.now < self.until:
            key, delay = random.choice(('', '', 'a', 'b')), random.choice((0, 0, 0.3))
            with suppress(ClusterError, OutcomeUnknown, TimeoutError):
                put = with_timeout(queue.put, 2)
                number = await put(key, key=key or None, delay=delay, keep=random.choice((0, 0, 1)))
                self.accepted.setdefault(number, (key, self.simulation.now))
                if random.random() < 0.3:
                    await self.cancel(queue, random.choice([*self.accepted][-4:]))
            await asyncio.sleep(random.choice((0, 0.05, 1.0)))

    async def cancel(self, queue: Queue[str], number: int) -> None:
        try:
            if await queue.cancel(number):
                self.cancelled[number] = self.simulation.now
        except OutcomeUnknown:
            self.cancelled.setdefault(number, inf)

    async def deploy(self, client: Any) -> None:
        """Run one worker after another, each until a clean stop."""

        async def handle(_: str) -> int:
            self.runs.append(run := Run(client.name, current_delivery(), self.simulation.now))
            try:
                await asyncio.sleep(self.random.choice((0, 0, 0.1, 0.1, 0.5, TTL * 1.2)))
            finally:
                run.ended = self.simulation.now
            run.outcome = self.random.choice(['done'] * 7 + ['error'] * 2 + ['hopeless'])
            if run.outcome != 'done':
                raise FailJob if run.outcome == 'hopeless' else OSError
            return 1

        try:
            while True:
                with suppress(TimeoutError):
                    async with asyncio.timeout(self.random.uniform(1, 8)):
                        queue = client.object(Queue[str])
                        await queue.work(handle, 3, retry=RETRY, grace=0.2, ttl=TTL)
        except Exception as error:  # noqa: BLE001 - `judge_end` reports it
            self.errors.append(error)

    def judge_end(self) -> Iterator[str]:
        queue = self.simulation.leader.machine
        done = {run.delivery.id for run in self.runs if run.outcome == 'done'}
        hopeless = {run.delivery.id for run in self.runs if run.outcome == 'hopeless'}
        if self.accepted.keys() - done - (hopeless & queue.failed.keys()) - self.cancelled.keys():
            yield 'no_job_is_lost'
        ledger = queue.consensual_ledger
        size = sum(
            each.size for each in (*queue.failed.values(), *queue.consensual_results.kept.values())
        )
        suspects = ledger.suspects or ledger.next_suspects
        if ledger.keys or suspects or ledger.ready_since or size != queue.consensual_size:
            yield 'nothing_is_left_over'
        yield from (f'workers_go_on: {error!r}' for error in self.errors)

    def judge_runs(self) -> Iterator[str]:
        if len({run.delivery.token for run in self.runs}) < len(self.runs):
            yield 'tokens_grow'
        runs = [*filter(self.is_punctual, self.runs)]
        for first, second in combinations(runs, 2):
            if first.delivery.id == second.delivery.id:
                if second.began < first.ended:
                    yield 'no_job_is_held_twice'
                if second.delivery.token <= first.delivery.token:
                    yield 'tokens_grow'
        for run in runs:
            if run.ended > self.cancelled.get(run.delivery.id, inf):
                yield 'no_job_runs_after_its_cancellation'
            for number, (key, time) in self.accepted.items():
                if run.delivery.item == key != '' and number > run.delivery.id and time < run.ended:
                    yield 'a_key_has_one_job'

    def is_punctual(self, run: Run) -> bool:
        """Return False if the process was frozen, so that only its token protects the job."""
        return not any(
            name == run.worker and run.began <= end + 1e-6 and start <= run.ended
            for name, start, end in self.pauses
        )


def run_seed(seed: int) -> tuple[set[str], int]:
    """Return the rules that were broken, and the number of deliveries."""
    options = {'heartbeat': 0.2, 'snapshot_every': 100, 'write_time': 0.005, 'is_traced': False}
    with Simulation(lambda: Queue[str](max_attempts=None), seed=seed, **options) as simulation:
        simulation.world.checker.compares_states = seed % 10 == 0  # it takes most of the time
        story = Story(simulation)
        return {*story.play()}, len(story.runs)


def main() -> bool:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument('--seeds', type=int, default=500)
    parser.add_argument('--first', type=int, default=0)
    arguments = parser.parse_args()
    logging.disable(logging.ERROR)
    failed = deliveries = 0
    for seed in range(arguments.first, arguments.first + arguments.seeds):
        try:
            broken, count = run_seed(seed)
        except Exception as error:  # noqa: BLE001 - such as an invariant of the simulator
            broken, count = {repr(error)}, 0
        failed, deliveries = failed + bool(broken), deliveries + count
        if broken:
            print(f'seed {seed}: {sorted(broken)}', flush=True)  # noqa: T201
    print(f'{failed} of {arguments.seeds} seeds failed, with {deliveries} deliveries')  # noqa: T201
    return failed > 0


if __name__ == '__main__':
    sys.exit(main())
