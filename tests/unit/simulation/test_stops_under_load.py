"""Busy nodes stop and start again during faults, and each caller is told the truth.

A result means that the command was applied once. `OutcomeUnknown` means at most once. Any other
error, above all `NodeStopped`, means that it is never applied.
"""

import asyncio
from collections import Counter
from itertools import count
from random import Random

import pytest

from consensual import BulkFailed, ConsensualError, NodeStopped, OutcomeUnknown
from consensual.testing import LinkConditions, Simulation

FAULTS = 'none', 'losses', 'transfer', 'isolation', 'no replies', 'failed replies', 'stalled disk'


class Numbers:
    def __init__(self):
        self.added = []
        self.processors = {'add': self.add, 'list': lambda _: self.snapshot()}

    def add(self, number):
        self.added.append(number)
        return '' if number % 3 else 'x' * 2000  # after a large result, a stop closes the session

    def snapshot(self):
        return [*self.added]

    def restore(self, value):
        self.added = [*value]

    def reset(self):
        self.added = []


class Writers:
    """Adds distinct numbers, and records for each the type of its error, or None."""

    def __init__(self, random):
        self.random = random
        self.numbers = count()
        self.errors = {}
        self.calls = []

    async def write(self, node, size):
        """Make calls with `size` commands each, until the node has stopped."""
        for _ in range(1000):
            numbers = [next(self.numbers) for _ in range(size)]
            self.calls.append(numbers)
            await self.call(node, numbers)
            if self.errors[numbers[-1]] is NodeStopped:
                return
            await asyncio.sleep(self.random.uniform(0, 0.04))

    async def call(self, node, numbers):
        self.errors |= dict.fromkeys(numbers)
        done = 0
        try:
            if len(numbers) == 1:
                await node.execute('add', numbers[0])
            else:
                async for _ in node.execute_many(('add', number) for number in numbers):
                    done += 1
        except ConsensualError as error:
            cause = error.__cause__ if isinstance(error, BulkFailed) else error
            self.errors |= dict.fromkeys(numbers[done:], type(cause))


def begin_fault(simulation, fault, nodes, stopping, random):
    inbound = [(it.name, stopping.name) for it in nodes if it is not stopping]
    match fault:
        case 'losses':
            simulation.network.disturb(LinkConditions(drop=0.2, duplicate=0.3, delay=0.05))
        case 'transfer':
            random.choice(nodes).transfer_leadership()
        case 'isolation':
            simulation.isolate(random.choice(nodes).name)
        case 'no replies':
            simulation.network.cut(inbound)
            simulation.run(random.uniform(0, 1.5))
        case 'failed replies':  # the node keeps resending commands that were already applied
            simulation.network.cut(inbound, is_refusing=True)
            simulation.run(random.uniform(0, 0.2))
        case 'stalled disk':
            random.choice(nodes).disk.stall(random.uniform(0, 0.3))


def run_history(seed):
    """Stop one or two nodes during each fault. Return the writers, and the applied numbers."""
    random = Random(seed)
    writers = Writers(random)
    with Simulation(
        Numbers,
        seed=seed,
        write_time=random.choice([0.002, 0.03]),
        snapshot_every=random.choice([20, 10_000]),
        is_traced=False,
        is_watched=False,
    ) as simulation:
        nodes = simulation.start_cluster(random.choice([1, 2, 3, 3, 5]))
        for fault in random.sample(FAULTS, len(FAULTS)):
            stopping = random.sample(nodes, min(len(nodes), random.choice([1, 1, 2])))
            calls = [it.call(writers.write(it.node, n)) for it in stopping for n in (1, 1, 1, 4)]
            simulation.run(random.uniform(0, 0.2))
            begin_fault(simulation, fault, nodes, stopping[0], random)
            for node in stopping:
                simulation.run(random.uniform(0, 0.02))
                calls.append(node.stop())
            for call in calls:
                call.result()
            simulation.heal()
            for node in stopping:
                node.start().result()
            nodes[0].execute('list', timeout=30).result()
        simulation.run(1)
        return writers, nodes[0].execute('list', timeout=30).result()


def check_history(seed):
    writers, applied = run_history(seed)
    times = Counter(applied)
    allowed = {None: {1}, OutcomeUnknown: {0, 1}}
    for number, error in writers.errors.items():
        assert times[number] in allowed.get(error, {0}), (number, error)
    for numbers in writers.calls:
        found = [number for number in applied if number in numbers]
        assert found == numbers[: len(found)]
    assert {None, NodeStopped} <= {*writers.errors.values()}


@pytest.mark.more
@pytest.mark.parametrize('seed', range(5, 9))
def test_call_that_got_node_stopped_is_never_applied(seed):
    check_history(seed)


@pytest.mark.long
@pytest.mark.parametrize('seed', range(9, 200))
def test_callers_are_told_the_truth_with_further_seeds(seed):
    check_history(seed)
