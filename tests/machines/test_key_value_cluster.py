"""`KeyValueStore` is equal on all nodes of a cluster. See also `test_store_histories`."""

from random import Random

import pytest

from consensual.machines import KeyValueStore
from consensual.testing import (
    ClientRequest,
    Clients,
    Simulation,
    draw_schedule,
    schedule_faults,
    settle,
)
from tests.support.disk_losses import keeps_disks
from tests.support.marks import seeds

SECONDS = 20.0


def draw_request_with_ttl(random: Random) -> ClientRequest:
    key = f'k{random.randrange(30)}'
    action = random.choice(['get', 'put', 'put', 'cas', 'delete'])
    if action in {'get', 'delete'}:
        return ClientRequest(action, {'key': key}, is_query=action == 'get')
    parameters = {'key': key, 'value': random.randrange(3), 'ttl': random.choice([0.1, 1, 2.5, 5])}
    return ClientRequest(action, parameters if action == 'put' else parameters | {'expected': None})


@pytest.mark.parametrize('seed', seeds(quick=0, total=6))
def test_keys_expire_equally_on_all_nodes(seed: int) -> None:
    """The faults include changes of leaders and clocks.

    The simulation checks that all nodes have the same results and states.
    """
    with Simulation(KeyValueStore, seed=seed, snapshot_every=10, is_traced=False) as simulation:
        first, *_ = simulation.start_cluster(3)
        first.execute('put', {'key': 'kept', 'value': 1, 'ttl': 1e6}).result()
        clients = Clients(simulation, draw_request_with_ttl, count=5, pause=0.1)
        schedule = draw_schedule(Random(seed), simulation.names, SECONDS)
        schedule_faults(simulation, [each for each in schedule if keeps_disks(each.fault)])
        simulation.run(SECONDS)
        clients.stop()
        settle(simulation)
        simulation.run(10.0)  # longer than all ttls except the one of `kept`
        members = [node for node in simulation.running if node.status.leader is not None]
        members[0].execute('put', {'key': 'last', 'value': 2}).result()
        for node in members:
            page = node.query('range', {'prefix': ''}).result()
            assert [item['key'] for item in page['items']] == ['kept', 'last']


def test_new_and_restarted_nodes_restore_the_store_from_a_snapshot() -> None:
    """The snapshot contains values, versions and expiry times. The log entries were compacted."""
    with Simulation(KeyValueStore, seed=1, snapshot_every=5) as simulation:
        (first,) = simulation.start_cluster(1)
        for number in range(40):
            parameters = {'key': f'{number:02}', 'value': [number]}
            first.execute('put', parameters | ({'ttl': 20} if number % 2 else {})).result()
        second = simulation.add('n2')
        assert first.attach_nodes('n2').result() is None
        first.crash()
        first.restart()
        first.execute('delete', {'key': '00'}).result()
        assert all(node.status.snapshot_index > 30 for node in simulation)
        pages = [node.query('range', {'prefix': ''}).result() for node in simulation]
        assert [item['value'] for item in pages[0]['items']] == [[it] for it in range(1, 40)]
        assert pages[1] == pages[0]
        simulation.run(20.0)  # the odd keys expire; the next command updates the time of reads
        second.execute('delete', {'key': '02'}).result()
        pages = [node.query('range', {'prefix': ''}).result() for node in simulation]
        assert [item['value'] for item in pages[0]['items']] == [[it] for it in range(4, 40, 2)]
        assert pages[1] == pages[0]
