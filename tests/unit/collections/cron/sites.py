"""`Site`: a simulated node with a `Cron`, and clients that run schedules."""

import asyncio
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta

from consensual import Problem
from consensual.collections import Cron, Schedule, current_delivery
from consensual.testing import Simulation


def at(day, hour, minute=0, second=0):
    return datetime(2027, 1, day, hour, minute, tzinfo=UTC) + timedelta(seconds=second)


class Site:
    """runs: the name, the due time and the attempt of each job that has started."""

    def __init__(self, simulation):
        self.simulation = simulation
        (self.node,) = simulation.start_cluster(1)
        self.cron = self.node.machine
        self.runs = []
        simulation.set_date(at(4, 8))

    def schedule(self, name='job', cron='0 9 * * *', *, seconds=0, error=None, **options):
        async def job(due):
            self.runs.append((name, due, current_delivery().attempt))
            await asyncio.sleep(seconds)
            if error is not None:
                raise error

        return Schedule(name, cron, job, **options)

    def start(self, name, *schedules, **options):
        async def main(client):
            await client.object(Cron).run(*schedules, **options)

        client = self.simulation.client(name, main=main)
        self.simulation.run(1)
        return client

    def visit(self, moment, seconds=2):
        self.simulation.set_date(moment)
        self.simulation.run(seconds)

    def call(self, coroutine):
        return self.node.call(coroutine).result()

    def status(self, name='job'):
        return self.call(self.cron.schedules())[name]

    def measure(self, kind):
        return [each for each in self.node.node.measure_parts() if isinstance(each, kind)]

    def problems(self):
        return [(each.kind, f'{each.text} {each.advice}') for each in self.measure(Problem)]


@contextmanager
def open_site(**options):
    settings = {'heartbeat': 2, 'is_traced': False, 'compares_states': False}
    with Simulation(Cron, **settings | options) as simulation:
        yield Site(simulation)
