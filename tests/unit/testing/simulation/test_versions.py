"""A simulation judges another version of a class as a real cluster does."""

from collections.abc import Iterator
from dataclasses import dataclass, field

import pytest

from consensual import command, context
from consensual.raft.errors import NotInUse, ProcessorFailed, ProgramOutdated, UnknownAction
from consensual.testing import Simulation, settle
from tests.unit.simulation.ledger import broken_invariants


@dataclass
class First:
    total: int = 0

    @command
    def add(self, amount: int) -> int:
        if amount < 0:
            raise ValueError('negative')
        self.total += amount
        return self.total


@dataclass
class Second:
    total: int = 0
    amounts: list[int] = field(default_factory=list)

    @command
    def add(self, amount: int, times: int = 1) -> int:
        if amount < 0:
            raise ValueError('the amount is negative')
        if times != 1:  # no caller can pass that before the activation
            self.amounts.append(amount)
        self.total += amount * times
        return self.total


class OtherType(First):
    @command
    def add(self, amount: str) -> int:
        return len(amount)


class OtherMeaning(First):
    @command
    def add(self, amount: int) -> int:
        self.total += 2 * amount
        return self.total


class Flagged(First):
    @command
    def add(self, amount: int) -> int:
        self.total += 2 * amount if 'double' in context().changes else amount
        return self.total


class Clearable(First):
    @command
    def clear(self) -> None:
        self.total = 0


@pytest.fixture(name='simulation', params=[1, 10_000], ids=['snapshots', 'log'])
def start_first_version(request: pytest.FixtureRequest) -> Iterator[Simulation]:
    with Simulation(lambda: First(10), seed=1, snapshot_every=request.param) as simulation:
        n1, *_ = simulation.start_cluster(3)
        n1.call(n1.machine.add(1)).result()
        simulation.run(0.5)
        yield simulation


def upgrade(simulation: Simulation, version: type, *changes: str, hold: bool = False) -> None:
    for node in simulation:
        node.restart_with(version, changes=changes, hold=hold).result()
        simulation.run(1)  # a voter that is still running confirms the replay
    simulation.run(3)


@pytest.mark.more
def test_new_parameter_needs_its_default_until_all_nodes_have_it(simulation: Simulation) -> None:
    node = simulation['n3']
    node.restart_with(Second).result()
    assert node.call(node.machine.add(1)).result() == 12
    with pytest.raises(NotInUse, match='n1, n2'):
        node.call(node.machine.add(1, times=5)).result()
    upgrade(simulation, Second)
    assert node.call(node.machine.add(2, times=5)).result() == 22
    simulation['n1'].restart(with_disk=False)
    settle(simulation)
    assert [each.machine for each in simulation] == 3 * [Second(22, [2])]


def test_activation_may_be_the_last_change_before_a_snapshot(simulation: Simulation) -> None:
    upgrade(simulation, Second)
    simulation['n1'].take_snapshot().result()
    simulation['n1'].restart()
    settle(simulation)
    assert simulation['n1'].machine == Second(11, [])


def test_versions_may_word_an_error_differently(simulation: Simulation) -> None:
    node = simulation['n3']
    node.restart_with(Second)
    with pytest.raises(ProcessorFailed, match='the amount is negative'):
        node.call(node.machine.add(-1)).result()
    settle(simulation)


def test_incompatible_version_does_not_start_and_can_be_rolled_back(simulation: Simulation) -> None:
    node = simulation['n3']
    with pytest.raises(ProgramOutdated, match='amount'):
        node.restart_with(OtherType).result()
    node.restart_with(First).result()
    settle(simulation)
    assert node.machine.total == 11


@pytest.mark.parametrize(
    ('version', 'invariant'),
    [(OtherType, 'no_node_fails'), (OtherMeaning, 'applied_is_the_same_everywhere')],
)
def test_wrong_upgrade_fails_the_test(
    simulation: Simulation, version: type, invariant: str
) -> None:
    simulation['n3'].restart_with(version)
    simulation.run(1)
    simulation['n1'].execute('add', {'amount': 1}).result()
    settle(simulation)
    assert invariant in broken_invariants(simulation)
    simulation.broken.clear()


@pytest.mark.more
def test_changed_meaning_is_the_same_after_a_restart(simulation: Simulation) -> None:
    upgrade(simulation, Flagged, 'double')
    simulation['n3'].take_snapshot().result()
    assert simulation['n1'].execute('add', {'amount': 1}).result() == 13
    simulation['n3'].restart()
    settle(simulation)
    assert simulation['n3'].machine.total == 13


@pytest.mark.more
def test_rollback_of_an_attribute_is_possible_only_before_activation(
    simulation: Simulation,
) -> None:
    upgrade(simulation, Second, hold=True)
    simulation['n3'].restart_with(First).result()
    upgrade(simulation, Second)
    with pytest.raises(ProgramOutdated):
        simulation['n3'].restart_with(First).result()


@pytest.mark.more
def test_command_is_refused_after_a_rollback_that_lacks_it(simulation: Simulation) -> None:
    upgrade(simulation, Clearable)
    simulation['n3'].restart_with(First).result()
    simulation.run(3)
    with pytest.raises(UnknownAction, match='would stop n3'):
        simulation['n1'].execute('clear').result()
    settle(simulation)


@pytest.mark.more
def test_clients_of_both_versions_work_during_a_rolling_upgrade(simulation: Simulation) -> None:
    clients = {First: simulation.client(), Second: simulation.client()}
    for node in simulation:
        for version, client in clients.items():
            client.call(client.object(version).add(1)).result()
        node.restart_with(Second)
    settle(simulation)
    assert simulation['n1'].machine.total == 17


def test_peers_with_two_versions_start_with_what_both_have() -> None:
    with Simulation(lambda: Second(10)) as simulation:
        n1, n2, _ = simulation.start_peers(3)
        n2.restart_with(First)
        simulation.run(3)
        assert n1.call(n1.machine.add(1)).result() == 11
        settle(simulation)
        assert n2.machine == First(11)
