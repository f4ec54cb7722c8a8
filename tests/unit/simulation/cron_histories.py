"""Random faults, deployments and skewed clocks for a `Cron`, against a calendar of every minute.

`python -m tests.unit.simulation.cron_histories --seeds 200` runs many of them.
"""

import argparse
import asyncio
import logging
from collections import Counter, defaultdict
from contextlib import suppress
from datetime import UTC, timedelta
from functools import partial
from random import Random

from consensual import ConsensualError
from consensual.collections import Cron, Retry, Schedule, current_delivery
from consensual.testing import LinkConditions, Simulation, settle
from tests.unit.collections.cron.reference import CLOCK_CHANGES, MINUTE, Reference

CLIENTS = 'a', 'b', 'c'
ROUNDS = 10
TTL = 6
RETRY = Retry(delay=1, factor=1, attempts=1000)
SETTINGS = {'heartbeat': 0.5, 'timeout': 1, 'write_time': 0.05, 'snapshot_every': 100}

MAX_SKEW = 140
"""Seconds by which a clock is wrong. Two clocks differ by less than five minutes."""


class History:
    """One run. The schedule 'steady' never changes, and each deployment changes the others.

    jobs: the ids of the jobs that have started, by name and due time.
    """

    def __init__(self, simulation, seed):
        self.simulation = simulation
        self.random = random = Random(seed)
        self.zone, change = random.choice(CLOCK_CHANGES)
        self.origin = change - random.randint(0, 90) * MINUTE  # the true date at virtual time 0
        self.skews = {
            name: random.choice([0, 2, MAX_SKEW]) * random.uniform(-1, 1) for name in CLIENTS
        }
        self.steady = Reference(random.choice([1, 1, 2, (0, 1, 30, 59)]), 1, self.zone)
        self.calendars = defaultdict(set)  # all that each name has had
        self.newest = self.draw_version()
        self.versions = dict.fromkeys(CLIENTS, self.newest)
        self.jobs = defaultdict(set)
        self.running = {}  # the name and the process of each attempt, by its token
        self.paused = set()
        self.has_faults = True
        self.errors = []
        self.counts = Counter()

    def draw_version(self):
        version = {'steady': self.steady, 'moved': Reference.draw(self.random, self.zone)}
        if self.random.random() < 0.5:
            version['optional'] = Reference(1, 1, self.zone)
        for name, calendar in version.items():
            self.calendars[name].add(calendar)
        return version

    # Time.

    def clock(self, skew=0.0):
        return self.origin + timedelta(seconds=self.simulation.now + skew)

    def jump(self, delta):
        self.origin += delta
        self.simulation.set_date(self.clock())
        for name, skew in self.skews.items():
            self.simulation.set_date(self.clock(skew), name)

    def jump_to_a_due_time(self):
        """Go on to a moment just before a whole minute, by the clock of one process."""
        clock = self.clock(self.skews[self.random.choice(CLIENTS)])
        minute = clock.replace(second=0, microsecond=0) + self.random.choice([2, 2, 3, 31]) * MINUTE
        self.jump(minute - clock - timedelta(seconds=2))
        self.simulation.run(2 + self.random.choice([-1, 0, 0]) + self.random.uniform(-0.02, 0.15))

    # The processes.

    async def main(self, process, client):
        schedules = [
            Schedule(name, it.cron, partial(self.job, name, process), timezone=it.zone, retry=RETRY)
            for name, it in self.versions[process].items()
        ]
        await client.object(Cron).run(*schedules, ttl=TTL)

    async def job(self, name, process, due):
        delivery = current_delivery()
        self.check_start(name, due.astimezone(UTC), delivery.id)
        self.running[delivery.token] = name, process
        self.counts['attempts'] += 1
        try:
            if self.has_faults:
                await asyncio.sleep(self.random.choice([0, 0, 1, 15]))
            if self.has_faults and self.random.random() < 0.1:
                raise OSError('the job fails')
        finally:
            del self.running[delivery.token]

    def check_start(self, name, due, job):
        # A paused process outlives its lease, and cannot know.
        if any(it == name and who not in self.paused for it, who in self.running.values()):
            self.errors.append(f'two runs of {name} overlap at {due}')
        if due.microsecond:  # from `trigger`
            return
        self.jobs[name, due].add(job)
        if len(self.jobs[name, due]) > 1:
            self.errors.append(f'{name} has two jobs for {due}')
        if due.second or not any(each.is_due(due) for each in self.calendars[name]):
            self.errors.append(f'{name} is not due at {due}')
        if due > self.clock(max(self.skews.values())):
            self.errors.append(f'{name} runs before {due}')

    async def trigger(self, cron):
        with suppress(ConsensualError, LookupError):
            await cron.trigger('steady')

    # Faults.

    def deploy(self, name):
        """Give the newest version, or a still newer one, to the next start of a process."""
        if self.random.random() < 0.5:
            self.newest = self.draw_version()
        self.versions[name] = self.newest

    def inject(self):
        """Start a fault. Return the processes that it has killed."""
        simulation, random = self.simulation, self.random
        name = random.choice(CLIENTS)
        client = simulation.clients[name]
        leader = simulation.leader or random.choice([*simulation])
        kinds = 'leader', 'outage', 'crash', 'pause', 'cut off', 'split', 'losses', 'deployment'
        kind = random.choice([*kinds, 'deployment', 'trigger'])
        self.counts[kind] += 1
        if kind == 'deployment':
            self.deploy(name)
        match kind:
            case 'leader':
                return [leader]
            case 'outage':
                return [*simulation, *random.sample([*simulation.clients.values()], 2)]
            case 'pause':
                self.paused.add(name)
                client.pause()
            case 'cut off':
                simulation.isolate(name)
            case 'split':
                simulation.isolate(leader.name)
            case 'losses':
                simulation.network.disturb(LinkConditions(drop=0.2, duplicate=0.2, delay=0.5))
            case 'crash' | 'deployment':
                return [client]
            case 'trigger':
                client.call(self.trigger(client.object(Cron)))
        return []

    def play_round(self):
        simulation = self.simulation
        self.jump_to_a_due_time()
        victims = {each.name: each for _ in range(2) for each in self.inject()}.values()
        for each in victims:
            each.crash()
        simulation.run(self.random.uniform(0.5, 2 * TTL))
        simulation.heal()
        for each in victims:
            each.restart()
        for name in self.paused:
            simulation.clients[name].resume()
        simulation.run(0.01)  # they notice their lost leases
        self.paused.clear()
        simulation.run(self.random.uniform(0, 6))

    # The end.

    def has_run_the_latest(self, name):
        """Return a condition: the latest due time by the slowest clock, or a later one, ran."""
        latest = self.newest[name].find_latest(self.clock(min(self.skews.values())))
        return lambda: any(it == name and due >= latest for it, due in self.jobs)

    def play(self):
        simulation = self.simulation
        simulation.start_cluster(3)
        self.jump(timedelta())
        for name in CLIENTS:
            simulation.client(name, main=partial(self.main, name))
        simulation.run(3)
        self.jump(61 * MINUTE)  # 'steady' has been due since its creation
        for _ in range(ROUNDS):
            self.play_round()
        self.has_faults = False
        if not simulation.run_until(self.has_run_the_latest('steady'), 60):
            self.errors.append('the latest due time has not run after the faults')

        for name in CLIENTS:  # the deployment ends
            if self.versions[name] is not self.newest:
                self.versions[name] = self.newest
                simulation.clients[name].restart()
        simulation.run(3 * TTL + 5)
        self.jump(timedelta(days=2))
        for name in self.newest:
            if not simulation.run_until(self.has_run_the_latest(name), 200):
                self.errors.append(f'the newest expression of {name} has not run')
        settle(simulation)
        self.counts['due times'] = len(self.jobs)


def play(seed):
    """Return the history of a seed."""
    with Simulation(Cron, seed=seed, is_traced=False, compares_states=False, **SETTINGS) as it:
        history = History(it, seed)
        history.play()
    return history


def main():
    parser = argparse.ArgumentParser(prog='python -m tests.unit.simulation.cron_histories')
    parser.add_argument('--seeds', type=int, default=200)
    logging.disable()
    counts = Counter()
    for seed in range(parser.parse_args().seeds):
        history = play(seed)
        counts.update(history.counts, seeds=1, errors=len(history.errors))
        print(f'seed {seed}:', '; '.join(history.errors) or 'ok', flush=True)  # noqa: T201
    print(dict(counts))  # noqa: T201
    return bool(counts['errors'])


if __name__ == '__main__':
    raise SystemExit(main())
