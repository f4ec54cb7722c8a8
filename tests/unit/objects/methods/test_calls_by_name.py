"""A call by name respects the condition of its command."""

from dataclasses import dataclass

import pytest

from consensual import BulkFailed, ProcessorFailed, command, context
from consensual._protocol_versions import CHECKED_NAMES
from consensual.raft import CommandHandler
from consensual.testing import Simulation
from tests.support.objects.clusters import use_protocol


@dataclass
class Stock:
    left: int = 1

    @command(when=lambda self: self.left > 0)
    def sell(self) -> int:
        self.left -= 1
        return self.left

    @command
    def sell_later(self) -> None:
        context().call_later(1, 'sell', {})


class PlainStock:
    def __init__(self):
        self.reset()
        self.processors = {'sell': CommandHandler(self.sell, when=lambda _: self.left > 0)}

    def reset(self):
        self.left = 1

    def sell(self, _):
        self.left -= 1
        return self.left


def on_node(_, node):
    return node.execute('sell', {})


def on_client(simulation, _):
    client = simulation.client()
    return client.call(client.execute('sell', {}))


@pytest.mark.parametrize('machine', [Stock, PlainStock])
@pytest.mark.parametrize('sell', [on_node, on_client])
def test_call_by_name_is_applied_only_if_its_condition_holds(machine, sell):
    with Simulation(machine) as simulation:
        (node,) = simulation.start_cluster(1)
        assert sell(simulation, node).result() == 0
        with pytest.raises(ProcessorFailed, match='condition is false'):
            sell(simulation, node).result()
        assert node.machine.left == 0


def test_condition_holds_for_a_call_that_is_made_before_a_restarted_node_has_replayed_its_log():
    with Simulation(PlainStock) as simulation:
        (node,) = simulation.start_cluster(1)
        node.execute('sell').result()
        node.restart()
        with pytest.raises(ProcessorFailed, match='condition is false'):
            node.execute('sell').result()


def test_bulk_call_needs_the_conditional_form():
    async def sell(name):
        return [it.result() async for it in client.execute_many(2 * [(name, {})])]

    with Simulation(Stock) as simulation:
        simulation.start_cluster(1)
        client = simulation.client()
        with pytest.raises(BulkFailed, match=r"send 'sell\?'"):
            client.call(sell('sell')).result()
        assert client.call(sell('sell?')).result() == [[0], None]


def test_timer_cannot_name_a_command_with_a_condition():
    with Simulation(Stock) as simulation:
        (node,) = simulation.start_cluster(1)
        with pytest.raises(ProcessorFailed, match='would skip the condition'):
            node.execute('sell_later', {}).result()


def test_log_of_an_earlier_protocol_version_replays_without_the_condition(monkeypatch):
    use_protocol(monkeypatch, CHECKED_NAMES - 1)
    with Simulation(Stock) as simulation:
        (node,) = simulation.start_cluster(1)
        for name in 'sell', 'sell', 'sell_later':
            node.execute(name, {}).result()
        simulation.run(2)
        monkeypatch.undo()
        node.restart()
        simulation.run(2)
        node.call(node.node.operations.upgrade()).result()
        with pytest.raises(ProcessorFailed, match='condition is false'):
            node.execute('sell', {}).result()
        assert node.machine.left == -2
