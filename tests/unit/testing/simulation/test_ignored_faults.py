"""A fault that gets something other than names has no effect, so it warns.

Warnings are errors in this suite, so each call outside `pytest.warns` is checked to be silent.
"""

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from consensual.testing import LinkConditions, ScheduledFault, Simulation, faults, schedule_faults

Inject = Callable[[Simulation, Any], object]

LOSS = LinkConditions(drop=1)
FAULTS: dict[str, Inject] = {
    'cut': lambda run, name: run.network.cut([(name, 'n2')]),
    'mend': lambda run, name: run.network.mend([('n2', name)]),
    'cut_requests': lambda run, name: run.network.cut_requests((name, 'n2'), 1, is_refusing=True),
    'lose_in_flight': lambda run, name: run.network.lose_in_flight((name, 'n2')),
    'disturb': lambda run, name: run.network.disturb(LOSS, name, 'n2'),
    'disturb without a target': lambda run, name: run.network.disturb(LOSS, name),
    'Crash': lambda run, name: faults.Crash(name, 1).inject(run),
    'CutOneWay': lambda run, name: faults.CutOneWay('n2', name, 1).inject(run),
    'Isolate': lambda run, name: faults.Isolate(name, 1).inject(run),
    'StallDisk': lambda run, name: faults.StallDisk(name, 1).inject(run),
}
each_fault = pytest.mark.parametrize('inject', FAULTS.values(), ids=FAULTS)


@pytest.fixture
def simulation() -> Iterator[Simulation]:
    with Simulation(lambda: {'count': len}) as simulation:
        simulation.start_cluster(2)
        yield simulation


@each_fault
def test_fault_warns_at_the_line_of_the_test_if_it_gets_a_node_or_a_url(
    simulation: Simulation, inject: Inject
) -> None:
    node = simulation['n1']
    for mistake in node, node.url, str(node.url):
        with pytest.warns(RuntimeWarning, match='pass a name') as warnings:
            inject(simulation, mistake)
        assert [warning.filename for warning in warnings] == [__file__]


@each_fault
def test_names_of_later_nodes_and_clients_and_a_missing_leader_are_valid(
    simulation: Simulation, inject: Inject
) -> None:
    for name in 'n9', 'app://w', None:
        inject(simulation, name)


def test_client_may_have_a_name_that_looks_like_a_url(simulation: Simulation) -> None:
    client = simulation.client('app://w')
    assert ('app://w', 'n1') in simulation.isolate('app://w')
    faults.Crash('app://w', 1).inject(simulation)
    assert not client.is_up


def test_partition_warns_of_urls(simulation: Simulation) -> None:
    with pytest.warns(RuntimeWarning, match='pass a name'):
        simulation.partition([str(simulation['n1'].url)], ['n2'])


@pytest.mark.parametrize('method', ['cut', 'mend'])
def test_single_link_instead_of_a_list_warns(simulation: Simulation, method: str) -> None:
    with pytest.warns(RuntimeWarning, match='a list of pairs'):
        getattr(simulation.network, method)(('n1', 'n2'))


def test_scheduled_fault_warns_and_the_run_continues(simulation: Simulation) -> None:
    node: Any = simulation['n1']
    schedule_faults(simulation, [ScheduledFault(0.1, faults.Crash(node, 60))])
    with pytest.warns(RuntimeWarning, match='pass a name') as warnings:
        simulation.run(0.2)
    assert [warning.filename for warning in warnings] == [__file__]
    assert node.enqueue('count', 'a').result() is None
