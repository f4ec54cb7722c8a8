"""The backends, the faults, and what must be true soon after a fault.

All calls share one simulation for each backend and fault. `SOON` seconds after the fault has ended:

- each surviving call has done its work, or has raised an error that its documentation names;
- nothing of a dead caller is left in the state;
- a new caller with the shortest timeout succeeds.

The faults that cancel calls also check that no iterator has missed an item, and that the nodes have
no more tasks than when they were idle.
"""

import asyncio
import gc
from collections import Counter, defaultdict
from contextlib import suppress
from dataclasses import field, make_dataclass
from functools import partial
from random import Random

from consensual import NoLeader, OutcomeUnknown
from consensual.machines import KeyValueStore, Lock
from consensual.testing import Simulation
from tests.unit.simulation.resuming.calls import CALLS, TTL, Caller
from tests.unit.simulation.resuming.iterators import ITERATORS, Reader, draw_patience, read_statuses

HEARTBEAT = 0.3
SOON = TTL + 6  # with this heartbeat, an election takes up to 3 s
LONG_TTL = 600.0  # outlasts the scene, so that no expiry can stand in for a release
CLEANUP_TIME = 2  # seconds; far less than a long poll would stay on its node
VOTERS = ['n1', 'n2', 'n3']

PARTS = {row.name: f'part_{number}' for number, row in enumerate([*CALLS, *ITERATORS]) if row.part}
"""The name of each row's attribute in `World`."""


def _field_of(row):
    part = row.part()
    hint = getattr(part, '__orig_class__', type(part))  # such as `Queue[int]`
    return PARTS[row.name], hint, field(default_factory=row.part)


World = make_dataclass('World', [_field_of(row) for row in [*CALLS, *ITERATORS] if row.part])

BACKENDS = {
    'Cluster': World,
    'replica': World,
    'client of an object': World,
    'client of the store': KeyValueStore,
    'client of Lock': Lock,  # a `Node` has no method `lock`
}


class Scene:
    """One backend in one simulation.

    survivor, other: the processes of the two callers. No fault kills the survivor.
    failures: what a fault has itself found wrong, as pairs of a row's name and a text.
    """

    def __init__(self, simulation, backend, seed):
        self.random = Random(seed)
        self.failures = []
        self.simulation = simulation
        self.backend = backend
        self.machine = BACKENDS[backend]
        self.rows = [row for row in CALLS if self._offers(row)]
        self.iterators = [row for row in ITERATORS if self._offers(row)]
        self.calls = []
        self.gates = []
        self.is_over = False
        self.ttl = TTL

    def _offers(self, row):
        if row.needs_store:
            return self.machine is KeyValueStore
        return row.part is None or self.machine is World

    def start_process(self, name, voter):
        """Return a new process of this backend. With `Cluster`, it is that voter."""
        if self.backend == 'Cluster':
            return voter
        if self.backend == 'replica':
            return self.simulation.add(name, peers=VOTERS, voter=False)
        return self.simulation.client(name)

    def spawn(self, process, row, function, *arguments):
        """Call a function of a row in a process."""
        is_client = self.backend.startswith('client')
        part = None
        if row.part is not None:
            part = getattr(process.object(World) if is_client else process.machine, PARTS[row.name])
        handle = process if is_client else process.cluster

        async def run():
            at = Caller(handle, row.name, part, self.machine is KeyValueStore, self.ttl)
            return await function(at, *arguments)

        return process.spawn(row.name, run())

    def set_up(self):
        simulation = self.simulation
        simulation.start_peers(VOTERS)
        assert simulation.run_until(lambda: simulation.leader is not None)
        simulation.run(2)
        self.leader = simulation.leader
        self.followers = [node for node in simulation if node is not self.leader]
        self.survivor = self.start_process('survivor', self.followers[0])
        self.other = self.start_process('other', self.followers[1])
        simulation.run(3)
        for row in self.rows:
            self.spawn(self.other, row, row.before).result()

    def begin(self, *processes):
        """Make all calls in each process, the first process first."""
        for process in processes:
            for row in self.rows:
                self.calls.append((row, process, self.spawn(process, row, row.call, self._body)))
            self.simulation.run(1)
        assert [call for _, _, call in self.calls if call.is_done] == []  # the fault hits them all

    async def _body(self):
        if not self.is_over:
            self.gates.append(gate := asyncio.get_running_loop().create_future())
            await gate

    def end_bodies(self):
        """End the bodies that are running now."""
        gates, self.gates = self.gates, []
        for gate in gates:
            if not gate.get_loop().is_closed():
                gate.get_loop().call_soon(lambda gate=gate: gate.done() or gate.set_result(None))

    def judge(self):
        """Return what is wrong, by the name of the row. Call this when the fault has ended."""
        simulation = self.simulation
        deadline = simulation.now + SOON
        simulation.run(1)
        self.is_over = True
        self.end_bodies()
        helper = self.start_process('helper', self.survivor)
        simulation.run(3)
        steps = [self.spawn(helper, row, retry, row.after) for row in self.rows]
        simulation.run(deadline - simulation.now)
        found = defaultdict(list)
        for name, failure in [
            *self.failures,
            *self._check_calls(),
            *self._check_state(helper, steps),
        ]:
            found[name].append(failure)
        probes = [self.spawn(helper, row, row.probe) for row in self.rows]
        simulation.run_until(lambda: all(probe.is_done for probe in probes), 10)
        for row, probe in zip(self.rows, probes, strict=True):
            if not probe.is_done or probe.error is not None:
                found[row.name].append(f'a new caller failed: {probe}')
        return dict(found)

    def _check_calls(self):
        for row, process, call in self.calls:
            has_ended_well = call.is_done and isinstance(call.error, (type(None), *row.errors))
            if process.is_up and not has_ended_well:
                yield row.name, f'a surviving call failed: {call}'

    def _check_state(self, helper, steps):
        for step in steps:
            step.cancel()
        for row, call in [(row, self.spawn(helper, row, row.left)) for row in self.rows]:
            if left := call.result():
                yield row.name, f'left in the state: {left}'
        self.simulation.run(1)  # the steps end their own leases
        if count := self._count_leases(helper):
            yield 'all', f'{count} leases are left'

    def _count_leases(self, helper):
        count = self.simulation.leader.node.schedule.lease_count
        if self.machine is KeyValueStore:
            count += len(helper.call(helper.query('leases')).result()['leases'])
        return count


async def retry(at, step):
    """The cluster may still be electing its leader."""
    for _ in range(2):
        with suppress(NoLeader, OutcomeUnknown):
            return await step(at)
    return await step(at)


# The faults. Each is over when its function returns.


def kill_holder(scene):
    scene.set_up()
    scene.begin(scene.other, scene.survivor)
    scene.other.crash()


def kill_waiter(scene):
    scene.set_up()
    scene.begin(scene.survivor, scene.other)
    scene.other.crash()


def kill_in_hand_over(scene):
    scene.set_up()
    scene.begin(scene.survivor, scene.other)
    scene.end_bodies()
    scene.simulation.run(0.015)
    scene.other.crash()


def lose_majority(scene, seconds):
    scene.set_up()
    scene.begin(scene.survivor, scene.survivor)
    scene.simulation.run(2)
    _stop_majority(scene, seconds)


def _stop_majority(scene, seconds):
    away = [scene.leader, scene.followers[1]]
    for node in away:
        node.crash()
    scene.simulation.run(seconds)
    for node in away:
        node.restart()


def cut_off_caller(scene):
    scene.set_up()
    scene.begin(scene.survivor, scene.survivor)
    scene.simulation.isolate(scene.survivor.name)
    scene.simulation.run(60)
    scene.simulation.heal()


def release_without_majority(scene):
    scene.ttl = LONG_TTL
    scene.set_up()
    scene.begin(scene.survivor, scene.survivor)
    scene.end_bodies()
    _stop_majority(scene, 20)


def release_while_cut_off(scene):
    scene.ttl = LONG_TTL
    scene.set_up()
    scene.begin(scene.other, scene.survivor)
    scene.end_bodies()
    scene.simulation.isolate(scene.other.name)
    scene.simulation.run(20)
    scene.simulation.heal()


def start_early(scene):
    first, *others = scene.simulation.start_peers(VOTERS)
    away = others if scene.backend == 'Cluster' else [first, *others]
    for node in away:
        node.crash()
    scene.survivor = scene.start_process('survivor', first)
    scene.begin(scene.survivor, scene.survivor)
    scene.simulation.run(120)
    for node in away:
        node.restart()


def change_leader(scene):
    scene.set_up()
    scene.begin(scene.survivor, scene.other)
    scene.leader.crash()
    assert scene.simulation.run_until(lambda: scene.simulation.leader is not None)
    scene.leader.restart()


def cancel_repeatedly(scene, outage):
    """Cancel calls and steps after random times. Then make the calls once more, for `judge`."""
    scene.set_up()
    simulation, survivor = scene.simulation, scene.survivor
    idle_tasks = _count_tasks(simulation)
    readers = {row.name: Reader(scene.random) for row in scene.iterators}
    calls = [
        scene.spawn(survivor, row, _read_and_drop, row, readers[row.name])
        for row in scene.iterators
    ]
    observer = scene.followers[0]
    readers['Node.watch'] = Reader(scene.random)
    calls.append(observer.spawn('Node.watch', read_statuses(observer.node, readers['Node.watch'])))
    for _ in range(2):  # a holder and a waiter
        calls += [
            scene.spawn(survivor, row, _call_impatiently, row, scene.random) for row in scene.rows
        ]

    def write(number):
        for row in scene.iterators:
            scene.spawn(survivor, row, row.write, number).result()
            readers[row.name].expected.append(number)
        simulation.run(2)  # a watch of a query may skip a result that does not last

    simulation.run(1)
    write(1)
    if outage:
        _stop_majority(scene, outage)
        simulation.run(5)
    write(2)
    write(3)
    for call in calls:
        if call.is_done:
            scene.failures.append(('all', f'an impatient caller has ended: {call}'))
        call.cancel()
    scene.failures += [
        (name, f'it yielded {reader.seen}, not {reader.expected}')
        for name, reader in readers.items()
        if reader.seen != reader.expected
    ]
    if outage:  # its errors form cycles with their futures, and their tracebacks hold the watches
        simulation.run(0.01)
        gc.collect()
    simulation.run(CLEANUP_TIME)
    if left := _count_leaked_tasks(simulation, idle_tasks):
        scene.failures.append(('all', f'tasks are left on the nodes: {dict(left)}'))
    scene.begin(survivor, scene.other)


async def _read_and_drop(at, row, reader):
    # A polled watch runs until it is dropped. A cancelled `Call` would keep it in its traceback.
    with suppress(asyncio.CancelledError):
        await row.read(at, reader)


async def _call_impatiently(at, row, random):
    body = partial(asyncio.sleep, 1)  # not endless: a cancelled worker lets its job finish
    while True:
        with suppress(TimeoutError, *row.errors):
            async with asyncio.timeout(draw_patience(random)):
                await row.call(at, body)
        await asyncio.sleep(random.uniform(0, 0.5))


def _count_leaked_tasks(simulation, idle_tasks):
    if _count_tasks(simulation) - idle_tasks:
        simulation.run(0.01)  # a message in flight has a task too, until its reply arrives
    return _count_tasks(simulation) - idle_tasks


def _count_tasks(simulation):
    """Count the tasks of all nodes, by coroutine. Each request that waits on a node has a task."""
    tasks = [task for node in simulation for task in asyncio.all_tasks(node.node.loop)]
    names = [task.get_coro().__qualname__ for task in tasks]
    # These two services each start one permanent task when a node first needs them.
    return Counter(name for name in names if not name.startswith(('ClientServer.', 'Divergence.')))


FAULTS = {
    'killed while it holds': kill_holder,
    'killed while it waits': kill_waiter,
    'killed as its turn comes': kill_in_hand_over,
    'outage of 4 s': partial(lose_majority, seconds=4),
    'outage of 60 s': partial(lose_majority, seconds=60),
    'outage of 20 min': partial(lose_majority, seconds=1200),
    'cut off for 60 s': cut_off_caller,
    'outage during the release': release_without_majority,
    'cut off during the release': release_while_cut_off,
    'started 2 min before the cluster': start_early,
    'leader changes': change_leader,
    'cancelled again and again': partial(cancel_repeatedly, outage=0),
    'cancelled again and again in an outage': partial(cancel_repeatedly, outage=6),
}


def find_failures(backend, fault, seed):
    """Run all calls of a backend through a fault. Return what is wrong afterwards, by call."""
    options = {'heartbeat': HEARTBEAT, 'is_watched': False, 'is_traced': False}
    with Simulation(BACKENDS[backend], seed=seed, **options) as simulation:
        scene = Scene(simulation, backend, seed)
        FAULTS[fault](scene)
        return scene.judge()
