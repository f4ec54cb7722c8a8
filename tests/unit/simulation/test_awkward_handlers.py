"""Under random faults, no linearizable read sees half of a command whose handler suspends.

The handlers change the state before and after an `await`, for a turn of the loop or for longer than
a heartbeat. The queries return the state's own containers.
"""

import asyncio
from collections import Counter
from contextvars import ContextVar
from itertools import count
from random import Random

import pytest

from consensual import ConsensualError
from consensual.testing import Simulation, draw_schedule, schedule_faults
from consensual.testing.invariants.liveness import check_recovery
from tests.support.marks import seeds

SECONDS = 5.0
PAUSES = 0, 0, 0, 0, 0.001, 0.001, 0.02, 0.3
"""Seconds for which a handler suspends. After 5 ms, the applier yields in any case."""

tenant = ContextVar('tenant', default=None)


class Books:
    """Lists each transfer first as a debit, and then as a credit."""

    def __init__(self):
        self.reset()
        self.processors = {'transfer': self.transfer, 'begin at once': self.begin_at_once}
        self.queries = {'plain': self.read, 'async': self.read_async}

    def reset(self):
        self.books = {'debits': [], 'credits': []}

    def snapshot(self):
        return self.books

    def restore(self, value):
        self.books = value

    async def transfer(self, parameters):
        await self.begin_at_once(parameters)

    def begin_at_once(self, parameters):
        """Make the first change before the node has a task that awaits the handler."""
        self.books['debits'].append(parameters['number'])
        return self._credit(**parameters)

    async def _credit(self, number, pause):
        await asyncio.sleep(pause)
        self.books['credits'].append(number)

    def read(self, _):
        return {**self.books, 'tenant': tenant.get()}

    async def read_async(self, _):
        return self.read(None)


class Callers:
    """Send bursts of transfers and reads, through random nodes and a `Client`."""

    def __init__(self, simulation):
        self.acknowledged = set()
        self.wrong = []
        self.reads = Counter()
        self._simulation = simulation
        self._random = simulation.world.random('callers')
        self._client = simulation.client()
        self._numbers = count()

    def send_burst(self):
        if not self._simulation.running:
            return
        random = self._random
        node = random.choice(self._simulation.running)
        for _ in range(random.randint(1, 3)):
            action = random.choice(['transfer', 'begin at once'])
            node.spawn('write', self._write(node.node, action, random.choice(PAUSES)))
        for name in ('plain', 'async'):
            node.spawn('read', self._read(node.node, name, random.choice(PAUSES)))
        name = random.choice(['plain', 'async'])
        self._client.spawn('read', self._read(self._client, name, 0, is_client=True))

    async def _write(self, node, action, pause):
        number = next(self._numbers)
        try:
            await node.execute(action, {'number': number, 'pause': pause})
        except ConsensualError:
            return
        self.acknowledged.add(number)

    async def _read(self, caller, name, delay, *, is_client=False):
        await asyncio.sleep(delay)
        tenant.set(next(self._numbers))
        earlier = {*self.acknowledged}
        try:
            books = await caller.query(name)
        except ConsensualError:
            return
        self.reads['client' if is_client else 'node'] += 1
        if books['debits'] != books['credits']:
            self.wrong.append('half of a command')
        if not earlier <= {*books['credits']}:
            self.wrong.append('an acknowledged command is missing')
        if not is_client and books['tenant'] != tenant.get():
            self.wrong.append('the tenant of another caller')


@pytest.mark.parametrize('seed', seeds(quick=1, more=4, total=40))
def test_reads_see_whole_commands_and_their_own_tenant(seed):
    random = Random(seed)
    with Simulation(Books, seed=seed, snapshot_every=20, is_traced=False) as simulation:
        simulation.start_cluster(3)
        simulation.add('n4')
        callers = Callers(simulation)
        schedule = draw_schedule(random, ['n1', 'n2', 'n3'], SECONDS, spare_nodes=['n4'])
        schedule_faults(simulation, schedule)
        for _ in range(40):
            callers.send_burst()
            simulation.run(random.uniform(0, SECONDS / 20))
        check_recovery(simulation)
        assert Counter(callers.wrong) == {}
        assert callers.reads.keys() == {'node', 'client'}
        books = simulation.leader.query('plain').result()
        assert books['debits'] == books['credits']
        assert len({*books['credits']}) == len(books['credits'])
        assert {*books['credits']} >= callers.acknowledged != set()
