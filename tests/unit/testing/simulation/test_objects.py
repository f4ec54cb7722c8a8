"""Objects with marked methods run in a `Simulation`, as in a `Cluster`."""

import asyncio
import decimal
import time
from contextlib import closing
from dataclasses import dataclass, field
from itertools import count
from typing import Any

import pytest

from consensual import Cluster, command
from consensual.raft import Node
from consensual.raft.errors import InvalidParameters, ProcessorFailed
from consensual.testing import InvariantsBroken, ProcessCrashed, Simulation, check, faults, settle
from consensual.testing.models import Counter as CounterModel
from tests.unit.testing.simulation.counter import Counter


class Careless(Counter):
    """Its command reads the clock of the node."""

    @command
    def touch(self) -> None:
        self.created_at = time.perf_counter()


@dataclass
class Pair:
    left: Counter
    right: Counter


def test_methods_of_an_object_run_on_all_nodes_and_survive_a_crash_of_the_leader() -> None:
    """All nodes adopt one initial state, so their different `created_at` is not an error."""
    with Simulation(Counter, seed=1, snapshot_every=5) as simulation:
        n1, n2, n3 = simulation.start_cluster(3)
        assert simulation.leader is n1
        assert n1.call(n1.machine.add(40)).result() == 40
        n1.crash()
        for total in range(41, 50):
            assert n2.call(n2.machine.add(1)).result() == total
        assert n3.call(n3.machine.get()).result() == 49
        n1.restart(with_disk=False)  # it needs a snapshot
        settle(simulation)
        assert n1.machine == n2.machine == n3.machine
        assert n1.machine.total == 49
        assert check(simulation.history, CounterModel()).is_linearizable


def test_command_that_differs_between_nodes_is_detected() -> None:
    with closing(Simulation(Careless)) as simulation:
        n1, *_ = simulation.start_cluster(3)
        n1.call(n1.machine.touch()).result()
        simulation.run(1)
        with pytest.raises(InvariantsBroken, match=r'after touch\(\{\}\) .*"total":0'):
            simulation.check()


def test_errors_of_a_call_reach_the_test() -> None:
    with Simulation(Counter) as simulation:
        n1, n2, _ = simulation.start_cluster(3)
        with pytest.raises(ProcessorFailed, match=r'ValueError\(-1\)'):
            n1.call(n1.machine.add(-1)).result()
        call, counter = n2.call(n2.machine.add(1)), n2.machine
        n2.crash()
        with pytest.raises(ProcessCrashed, match='n2: add'):
            call.result()
        with pytest.raises(RuntimeError, match='add'):  # the object of an earlier life
            counter.add(1)


def test_object_can_consist_of_several() -> None:
    """Their commands can also be called by name, as `Clients` does, and snapshots be taken."""
    with Simulation(lambda: Pair(Counter(), Counter())) as simulation:
        n1, n2 = simulation.start_cluster(2)
        n1.call(n1.machine.left.add(1)).result()
        assert n2.execute('right.add', {'amount': 2}).result() == 2
        assert n1.query('right.get').result() == 2
        faults.TakeSnapshot('n1').inject(simulation)
        assert simulation.run_until(lambda: n1.disk.snapshot_index > 0)
        n1.restart()
        settle(simulation)
        assert (n1.machine.left.total, n1.machine.right.total) == (1, 2)


@pytest.mark.asyncio
async def test_methods_can_be_awaited_in_async_tests_and_in_simulated_processes() -> None:
    async def add_both(first: Counter, second: Counter) -> int:
        return await first.add(1) + await second.add(1)

    with Simulation(Counter) as simulation:
        n1, n2 = simulation.start_cluster(2)
        assert await n2.machine.add(1) == 1
        assert await n1.call(add_both(n1.machine, n2.machine)) == 5


def test_object_without_marked_methods_is_refused() -> None:
    with Simulation(object) as simulation, pytest.raises(TypeError, match='decorate the methods'):
        simulation.start_cluster(1)


def test_part_that_is_also_in_another_part_is_refused() -> None:
    @dataclass
    class Sum:
        counter: Counter

        @command
        def add(self, amount: int) -> None:
            self.counter.total += amount

    def make() -> Pair:
        counter = Counter()
        return Pair(counter, Sum(counter))  # type: ignore[arg-type]

    refusal = r'is in Pair\.left and again in Sum\.counter'
    with pytest.raises(ValueError, match=refusal), Simulation(make) as simulation:
        simulation.start_cluster(1)


@dataclass
class Price:
    amount: decimal.Decimal

    def __post_init__(self) -> None:
        if self.amount < 0:
            raise ValueError('a negative price')


class Till:
    @command
    def round(self, price: Price) -> str:
        return str(price.amount.quantize(decimal.Decimal('0.01')))


def test_command_by_name_is_validated_by_the_hook_of_its_argument() -> None:
    with Simulation(Till) as simulation:
        (node,) = simulation.start_cluster(1)
        with pytest.raises(InvalidParameters, match='a negative price'):
            node.execute('round', {'price': {'amount': '-1'}}).result()


def test_all_nodes_use_the_decimal_context_in_which_the_cluster_was_started() -> None:
    with Simulation(Till) as simulation:
        with decimal.localcontext(rounding=decimal.ROUND_HALF_UP):
            n1, n2, _ = simulation.start_cluster(3)
        n2.restart()
        for node in n1, n2:
            assert node.execute('round', {'price': {'amount': '0.125'}}).result() == '0.13'


@pytest.mark.more
def test_lock_of_a_simulated_cluster_is_part_of_snapshots() -> None:
    """A node that lost its data gets the lock by a snapshot, and refuses it to others."""

    async def hold(cluster: Cluster[Counter]) -> int:
        async with cluster.lock('printer') as token:
            await asyncio.sleep(5.0)
            return token

    with Simulation(Counter, seed=1, snapshot_every=3) as simulation:
        n1, n2, n3 = simulation.start_cluster(3)
        first = n1.call(hold(n1.cluster))
        simulation.run(1.0)
        n3.restart(with_disk=False)
        for _ in range(5):
            n2.call(n2.machine.add(1)).result()
        assert simulation.run_until(lambda: n3.status.role == 'follower')
        second = n3.call(hold(n3.cluster))
        simulation.run(1.0)
        assert (first.is_done, second.is_done) == (False, False)
        settle(simulation)
        assert first.result() < second.result()
        assert n3.disk.contents.snapshot is not None


def test_only_a_replicated_object_has_a_cluster() -> None:
    with Simulation(lambda: {'add': sum}) as simulation:
        (node,) = simulation.start_cluster(1)
        with pytest.raises(TypeError, match='only objects and stores have one'):
            _ = node.cluster


def test_cluster_of_a_node_has_the_whole_interface() -> None:
    with Simulation(Counter) as simulation:
        node, *_ = simulation.start_cluster(3)
        cluster = node.cluster
        assert isinstance(cluster, Cluster)
        node.call(cluster.stop()).result()
        assert not node.is_running
        node.call(cluster.start()).result()
        node.call(cluster.ready()).result()
        assert node.call(cluster.object(Counter).add(1)).result() == 1
        assert not node.call(cluster.verify()).result().differing
        assert node.call(cluster.problems()).result() == []


def test_command_that_is_applied_twice_is_found_in_a_spawned_task(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    execute = Node.execute

    async def execute_twice(node: Node, *command: Any, **options: Any) -> Any:
        await execute(node, *command, **options)
        return await execute(node, *command, **options)

    monkeypatch.setattr(Node, 'execute', execute_twice)
    with closing(Simulation(Counter)) as simulation:
        (node,) = simulation.start_cluster(1)
        node.spawn('add', node.cluster.node.execute('add', {'amount': 1})).result()
        assert [each.invariant for each in simulation.broken] == ['applied_as_often_as_submitted']


@dataclass
class Ticket:
    number: int = field(default_factory=count().__next__)


class Office:
    @command
    def file(self, ticket: Ticket) -> int:
        return ticket.number


def test_default_is_filled_in_once_by_the_node_that_sends_the_command() -> None:
    with Simulation(Office) as simulation:
        calls = [node.execute('file', {'ticket': {}}) for node in simulation.start_cluster(3)]
        settle(simulation)
        assert len({call.result() for call in calls}) == 3


@pytest.mark.parametrize('has_started', [False, True])
def test_spawned_task_can_be_cancelled(has_started: bool) -> None:
    async def work(counter: Counter) -> None:
        try:
            await asyncio.Event().wait()
        finally:
            await counter.add(1)

    with Simulation(Counter) as simulation:
        (node,) = simulation.start_cluster(1)
        task = node.spawn('work', work(node.machine))
        if has_started:
            simulation.run(0.1)
        task.cancel()
        settle(simulation)
        assert task.is_cancelled
        assert node.machine.total == has_started
