"""Concurrent membership changes, with a transfer, a cancellation and a fault."""

from random import Random

import pytest

from consensual import MembershipChangeInProgress
from consensual.testing import Simulation
from tests.support.marks import seeds


def request_changes(simulation, random, members, new):
    """Request a change for each of five nodes at once; return the calls by node."""
    calls = {}
    for node in [*random.sample(members, 3), *new]:
        caller = random.choice(members)
        name = 'attach_nodes' if node in new else random.choice(['detach_nodes', 'demote'])
        calls[node] = caller.call(getattr(caller.node.operations, name)([node.url], timeout=6))
        random.choice(members).enqueue('count', '')
        simulation.run(random.choice([0, 0, 0.005]))
    return calls


def inject_fault(simulation, random, node):
    match random.choice(['restart', 'isolate', 'stall', 'lag']):
        case 'restart':
            node.restart()
        case 'isolate':
            simulation.isolate(node.name)
        case 'stall':
            node.disk.stall(0.8)
        case 'lag':  # its own calls still get through
            for other in simulation:
                simulation.network.cut_requests((other.name, node.name), 0.4, is_refusing=False)


@pytest.mark.parametrize('seed', seeds(quick=0, more=10, total=200))
def test_successful_changes_take_effect_and_refused_ones_do_not(seed):
    random = Random(seed)
    write_time = random.choice([0, 0.005, 0.04])
    with Simulation(lambda: {'count': len}, seed=seed, write_time=write_time) as simulation:
        members = simulation.start_cluster(5)
        new = [simulation.add('n6'), simulation.add('n7')]
        simulation.run(0.2)
        calls = request_changes(simulation, random, members, new)
        simulation.run(random.uniform(0, 0.05))
        random.choice(members).transfer_leadership()
        random.choice([*calls.values()]).cancel()
        simulation.run(random.uniform(0, 0.1))
        inject_fault(simulation, random, random.choice(members))
        simulation.run(1)
        simulation.heal()

        assert simulation.run_until(lambda: all(call.is_done for call in calls.values()), 10)
        simulation.run(1)
        assert simulation.run_until(lambda: simulation.leader is not None, 10)
        assert simulation.leader.enqueue('count', '').result() is None
        for node, call in calls.items():
            has_changed = (node.url in simulation.leader.status.voters) == (node in new)
            if call.error is None:
                assert has_changed, node
            elif isinstance(call.error, MembershipChangeInProgress):
                assert not has_changed, node
