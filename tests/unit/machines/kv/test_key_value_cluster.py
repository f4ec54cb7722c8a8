"""`KeyValueStore` in simulated clusters with faults: linearizable, and equal on all nodes."""

from collections.abc import Callable
from itertools import count
from random import Random
from typing import Any

import pytest

from consensual.machines import KeyValueStore
from consensual.testing import (
    ClientRequest,
    Clients,
    History,
    KeyValue,
    Result,
    Returned,
    Simulation,
    Violation,
    check,
    draw_schedule,
    schedule_faults,
)
from consensual.testing.invariants.liveness import check_recovery
from tests.support.disk_losses import keeps_disks
from tests.support.marks import seeds

KEYS = 'a', 'b'
SECONDS = 20.0


class StoreModel(KeyValue):
    """The key-value model of the testing kit, adapted to the results of `KeyValueStore`.

    No value is written twice, so a version identifies a value. The model compares values where the
    store compares versions.
    """

    def allows(self, request: Any, expected: Any, output: Any) -> bool:
        return bool(self.without_versions(request, output) == expected)

    def is_reading(self, request: Any, output: Any) -> bool:
        return super().is_reading(request, self.without_versions(request, output))

    def without_versions(self, request: Any, output: Any) -> Any:
        """Return the result in the form that the model of the testing kit has."""
        match request[0]:
            case 'get':
                return output and output['value']
            case 'put':
                return None
            case 'delete':
                return output['deleted']
        return output['succeeded']


def returned_versions(history: History) -> list[tuple[str, str, int]]:
    """Return key, value and version of each result that has them, in the order of the calls."""
    found = []
    for operation in history:
        match operation.request, operation.outcome:
            case ('get', key), Returned({'value': value, 'version': version}):
                found.append((key, value, version))
            case ('put', key, value), Returned({'version': version}):
                found.append((key, value, version))
            case ('cas', key, _, value), Returned({'succeeded': True, 'version': version}):
                found.append((key, value, version))
    return found


def request_generator(history: History) -> Callable[[Random], ClientRequest]:
    """Return a function that draws requests. Conditions mostly use recently returned values."""
    numbers = count()

    def draw(random: Random) -> ClientRequest:
        key, value = random.choice(KEYS), f'v{next(numbers)}'
        known = [it for it in returned_versions(history) if it[0] == key][-3:]
        # The last three are conditions of a `cas`: an old value, a version, or a missing key.
        action = random.choice(['get', 'get', 'put', 'delete', 'value', 'version', 'new'])
        if action == 'get':
            return ClientRequest('get', {'key': key}, ('get', key), is_query=True)
        if action == 'delete':
            return ClientRequest('delete', {'key': key}, ('delete', key))
        if action == 'put' or not known:
            return ClientRequest('put', {'key': key, 'value': value}, ('put', key, value))
        _, old, version = random.choice(known)
        condition = {
            'value': {'expected': old},
            'version': {'version': version},
            'new': {'expected': None},
        }[action]
        expected = None if action == 'new' else old
        return ClientRequest(
            'cas', {'key': key, 'value': value} | condition, ('cas', key, expected, value)
        )

    return draw


def run_with_faults(seed: int, make_store: Callable[[], KeyValueStore]) -> tuple[History, Result]:
    """Run clients and random faults; return their history, and the result of the check."""
    with Simulation(make_store, seed=seed, snapshot_every=10, is_traced=False) as simulation:
        simulation.start_cluster(3)
        clients = Clients(simulation, request_generator(simulation.history), pause=0.3)
        schedule_faults(simulation, draw_schedule(Random(seed), simulation.names, SECONDS))
        simulation.run(SECONDS)
        clients.stop()
        check_recovery(simulation)
        return simulation.history, check(simulation.history, StoreModel())


@pytest.mark.parametrize('seed', seeds(quick=1, more=6, total=12))
@pytest.mark.more
def test_store_is_linearizable_under_faults(seed: int) -> None:
    """Also, each version has one value, and a later write has a greater version.

    Unlike in `test_store_histories`, the faults also lose disks and change the rates of clocks.
    """
    history, result = run_with_faults(seed, KeyValueStore)
    assert result.is_linearizable, result
    found = returned_versions(history)
    assert found
    assert len({version for _, _, version in found}) == len({value for _, value, _ in found})
    assert len({version for _, _, version in found}) == len({*found})
    writes = [
        (operation.called, operation.returned, operation.outcome.value['version'])
        for operation in history
        if operation.request[0] == 'put' and isinstance(operation.outcome, Returned)
    ]
    for _, returned, version in writes:
        assert all(later > version for called, _, later in writes if called > returned)


class StoreWithoutConditions(KeyValueStore):
    """Faulty store whose `cas` always writes."""

    def __init__(self) -> None:
        super().__init__()
        put = self.processors['put']

        def cas(parameters: Any, *, context: Any) -> Any:
            unconditional = {'key': parameters['key'], 'value': parameters['value']}
            return {'succeeded': True} | put(unconditional, context=context)

        self.processors = {**self.processors, 'cas': cas}


@pytest.mark.more
def test_check_detects_a_store_that_ignores_conditions() -> None:
    """This shows that the test above can fail."""
    _, result = run_with_faults(1, StoreWithoutConditions)
    assert isinstance(result, Violation)


def draw_request_with_ttl(random: Random) -> ClientRequest:
    key = f'k{random.randrange(30)}'
    action = random.choice(['get', 'put', 'put', 'cas', 'delete'])
    if action in {'get', 'delete'}:
        return ClientRequest(action, {'key': key}, is_query=action == 'get')
    parameters = {'key': key, 'value': random.randrange(3), 'ttl': random.choice([0.1, 1, 2.5, 5])}
    return ClientRequest(action, parameters if action == 'put' else parameters | {'expected': None})


@pytest.mark.parametrize('seed', seeds(quick=0, more=3, total=6))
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
        check_recovery(simulation)
        simulation.run(10.0)  # longer than all ttls except the one of `kept`
        members = [node for node in simulation.running if node.status.leader is not None]
        members[0].execute('put', {'key': 'last', 'value': 2}).result()
        for node in members:
            page = node.query('range', {'prefix': ''}).result()
            assert [item['key'] for item in page['items']] == ['kept', 'last']


@pytest.mark.more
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
