"""A start waits for a due activation."""

from dataclasses import dataclass, field

import pytest

from consensual import command, context
from consensual.raft.errors import Overloaded
from tests.support.objects.clusters import use_protocol
from tests.unit.objects.deployments import (
    bank,
    call,
    fees,
    follower_of,
    kill_all,
    running,
    stop_all,
)


def shop(addition='', flag=''):
    """addition: what `sell` writes to, too. flag: it does so only behind this one."""

    @dataclass
    class Order:
        number: int
        if addition == 'field':
            is_paid: bool = False

    @dataclass
    class Shop:
        orders: list[Order] = field(default_factory=list)
        if addition == 'attribute':
            sold: int = 0

        @command
        def sell(self) -> None:
            self.orders.append(Order(0))
            if flag and flag not in context().changes:
                return
            if addition == 'attribute':
                self.sold += 1
            elif addition == 'field':
                self.orders[-1].is_paid = True

        @command
        def reserve(self, count: int) -> None:
            self.orders += map(Order, range(count))

        @command
        def sell_later(self, seconds: float) -> None:
            context().call_later(seconds, self.sell)

    return Shop


def restart_all(simulation, cls, **options):
    stop_all(simulation)
    for node in simulation:
        node.restart_with(cls, **options)


def warnings_in(caplog):
    return [text for text in caplog.messages if 'writes to the new' in text]


# The wait.


@pytest.mark.parametrize('nodes', [1, 3])
def test_first_calls_write_to_a_new_attribute_after_its_activation(nodes, caplog):
    with running(shop(), nodes, write_time=0.02) as simulation:
        restart_all(simulation, shop('attribute'))
        for sale in [node.call(node.machine.sell()) for node in simulation]:
            sale.result()
        simulation.run(3)
        assert [node.machine.sold for node in simulation] == [nodes] * nodes
        assert warnings_in(caplog) == []


def test_last_node_of_a_deployment_waits_for_the_activation():
    with running(shop(), write_time=0.02) as simulation:
        *others, last = simulation
        stop_all(simulation)
        for node in others:
            node.restart_with(shop('attribute'))
        assert simulation.run_until(lambda: simulation.leader is not None)
        simulation.run(0.2)
        last.restart_with(shop('attribute'))
        last.call(last.machine.sell()).result()
        simulation.run(3)
        assert [node.machine.sold for node in simulation] == [1, 1, 1]


@pytest.mark.parametrize('seconds', [2.0, 2.3, 2.6])
def test_last_node_of_a_deployment_does_not_wait_for_the_next_poll_of_the_leader(seconds):
    """The leader polls once a second, and the last restart meets different moments of its pause.

    Only a flag is added, because the check of an edited source prompts the leader, too.
    """
    version = shop('attribute', flag='counting')
    with running(version) as simulation:
        first, second, node = simulation
        for each in first, second:
            each.restart_with(version, changes=['counting'])
            simulation.run(5)
        first.call(first.node.operations.transfer_leadership(first.url)).result()
        simulation.run(seconds)
        node.restart_with(version, changes=['counting'])
        node.ensure_linearizable().result()
        started_at = simulation.now
        node.call(node.machine.sell()).result()
        assert simulation.now - started_at < 0.1
        assert node.machine.sold == 1


def test_nodes_that_wait_for_an_activation_do_not_make_each_other_poll_without_a_pause():
    """The last node stays away, so no activation ends the polling."""
    with running(shop()) as simulation:
        before = simulation.network.carried
        simulation.run(5)
        idle = simulation.network.carried - before
        first, second, _ = simulation
        stop_all(simulation)
        first.restart_with(shop('attribute'))
        second.restart_with(shop('attribute'))
        first.call(first.machine.reserve(1)).result()
        before = simulation.network.carried
        simulation.run(5)
        assert simulation.network.carried - before < 2 * idle


def test_first_call_runs_with_a_new_flag():
    with running(bank(), write_time=0.02) as simulation:
        restart_all(simulation, bank(), changes=['dear'])
        for payment in [node.call(node.machine.pay()) for node in simulation]:
            payment.result()
        simulation.run(1)
        assert fees(simulation) == [30, 30, 30]


def test_due_timer_waits_for_the_activation():
    with running(shop(), 1, write_time=0.02) as simulation:
        call(simulation, 'sell_later', 0.03)
        kill_all(simulation, shop('attribute'))
        assert simulation['n1'].machine.sold == 1


@pytest.mark.parametrize('hold', [False, True])
def test_lone_node_does_not_lose_a_second_at_its_start(hold):
    with running(shop(), 1, write_time=0.02) as simulation:
        node = simulation['n1']
        restart_all(simulation, shop('attribute'), hold=hold)
        assert simulation.run_until(lambda: node.status.role == 'leader')
        started_at = simulation.now
        node.call(node.machine.reserve(1)).result()
        assert simulation.now - started_at < 0.5


def test_node_of_a_rolling_deployment_does_not_wait():
    with running(shop()) as simulation:
        node = follower_of(simulation)
        node.restart_with(shop('attribute'))
        started_at = simulation.now
        node.call(node.machine.reserve(1)).result()
        assert simulation.now - started_at < 1


def test_wait_for_an_activation_that_never_comes_ends_and_holds_no_marker():
    with running(shop()) as simulation:
        leader = simulation.leader
        last, unreachable = (node for node in simulation if node is not leader)
        for node in unreachable, leader:
            node.restart_with(shop('attribute'))
            simulation.run(6)
        if simulation.leader is not leader:
            simulation.leader.transfer_leadership(leader.name).result()
        simulation.network.cut([(leader.name, unreachable.name)])
        last.restart_with(shop('attribute'))
        simulation.run(0.6)
        index = leader.status.last_index
        last.call(last.node.operations.verify())
        simulation.run(0.1)
        assert leader.status.last_index == index + 1
        with pytest.raises(Overloaded, match='just started'):
            last.execute('reserve', {'count': 1}, timeout=0.5).result()
        last.execute('reserve', {'count': 1}, timeout=1.5).result()


def test_first_call_on_the_files_of_an_earlier_protocol_is_applied(monkeypatch):
    use_protocol(monkeypatch, 4)
    with running(lambda: {'count': len}, 1, write_time=0.02) as simulation:
        monkeypatch.undo()
        simulation['n1'].restart()
        assert simulation['n1'].execute('count', 'abc').result() == 3


@pytest.mark.parametrize('addition', ['attribute', 'field'])
def test_writes_of_a_replay_alone_give_no_warning(addition, caplog):
    with running(shop(), 1) as simulation:
        node = simulation['n1']
        call(simulation, 'sell')
        node.restart_with(shop(addition), hold=True)
        node.call(node.machine.reserve(1)).result()
        node.call(node.node.operations.upgrade()).result()
        assert warnings_in(caplog) == []
