"""Calls that were written for a `Node` also work on a simulated node."""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest

from consensual.raft.errors import UnknownAction
from consensual.testing import ProcessCrashed, SimulatedNode, Simulation
from tests.support.ledger import Ledger


def test_enqueue_returns_none_or_the_text_of_the_error() -> None:
    with Simulation(Ledger, seed=1) as simulation:
        (node,) = simulation.start_cluster(1)
        assert node.enqueue('add', 7).result() is None
        assert "unknown action 'sub'" in node.enqueue('sub', 7).result()
        assert node.machine.entries == [7]
        interrupted = node.enqueue('add', 8)
        node.crash()
        with pytest.raises(ProcessCrashed):
            interrupted.result()


def test_history_has_the_same_outcomes_for_enqueue_as_for_execute() -> None:
    """A model needs the result, and an error text must not count as one."""
    histories = []
    for send in SimulatedNode.execute, SimulatedNode.enqueue:
        with Simulation(Ledger, seed=1) as simulation:
            (node,) = simulation.start_cluster(1)
            send(node, 'add', 7)
            with suppress(UnknownAction):
                send(node, 'sub', 7).result()
            simulation.run(1)
            histories.append([(it.request, it.outcome) for it in simulation.history])
    assert len(histories[0]) == 2
    assert histories[1] == histories[0]


@pytest.mark.parametrize('seconds', [0, 0.1])
def test_cancelled_enqueue_is_not_sent_later(seconds: float) -> None:
    with Simulation(Ledger, seed=1) as simulation:
        nodes = simulation.start_cluster(2)
        nodes[1].crash()
        simulation.run(3)
        call = nodes[0].enqueue('add', 7, timeout=60)
        if seconds:
            simulation.run(seconds)
        call.cancel()
        nodes[1].restart()
        simulation.run(5)
        assert call.is_cancelled
        assert nodes[0].query('entries').result() == []


@pytest.mark.parametrize(
    'address',
    [
        lambda node: node.name,
        lambda node: node.url,
        lambda node: [node.url],
        lambda node: iter([str(node.url)]),
    ],
    ids=['name', 'URL', 'list of URLs', 'iterator of strings'],
)
def test_members_are_given_by_name_or_by_url(address: Callable[[SimulatedNode], Any]) -> None:
    with Simulation(Ledger, seed=1) as simulation:
        (first,) = simulation.start_cluster(1)
        second = simulation.add('second')
        assert first.attach_nodes(address(second)).result() is None
        first.demote(address(second)).result()
        assert first.status.replicas == (second.url,)
        first.promote(address(second)).result()
        assert first.transfer_leadership(second.url).result() is None
        assert second.detach_nodes(address(first)).result() is None
        assert second.status.voters == (second.url,)


def test_url_outside_the_simulation_is_refused() -> None:
    with Simulation(Ledger, seed=1) as simulation:
        (node,) = simulation.start_cluster(1)
        with pytest.raises(ValueError, match='not the URL of a simulated node'):
            node.attach_nodes(['memory://n1'])
