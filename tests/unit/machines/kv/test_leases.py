"""`KeyValueStore`: leases, whose keys are deleted when they end."""

from typing import Any

import pytest

from consensual.machines import KeyValueStore
from consensual.raft import RELEASE
from consensual.testing import Simulation
from tests.support.driven import DrivenMachine
from tests.support.marks import seeds


@pytest.fixture(name='store', params=[1, RELEASE])
def make_store(request: pytest.FixtureRequest) -> DrivenMachine:
    store = DrivenMachine(KeyValueStore(), protocol=request.param)
    store.expire()
    return store


def put(store: DrivenMachine, key: str, lease: int) -> None:
    """Write a key with a lease."""
    store.transaction(success=[{'op': 'put', 'key': key, 'lease': lease}])


def keys(store: DrivenMachine) -> list[str]:
    """Return all keys after a command that changes nothing itself."""
    store.expire()
    return [item['key'] for item in store.range(prefix='')['items']]


def test_keys_are_deleted_when_their_lease_ends(store: DrivenMachine) -> None:
    """All in one revision."""
    lease = store.grant(ttl=5)['id']
    for key in 'b', 'a':
        put(store, key, lease)
    store.put(key='c', value=1)
    store.wait(4.999)
    assert keys(store) == ['a', 'b', 'c']
    store.wait(0.001)
    assert keys(store) == ['c']
    assert store.machine.snapshot()['revision'] == 5


def test_lease_that_is_kept_alive_starts_anew(store: DrivenMachine) -> None:
    put(store, 'a', store.grant(ttl=5, id=7)['id'])
    for _ in range(3):
        store.wait(4.0)
        assert store.keep_alive(id=7)['ttl'] == 5
    assert keys(store) == ['a']
    store.wait(5.0)
    assert store.keep_alive(id=7)['ttl'] is None
    assert keys(store) == []


def test_lease_counts_down_while_no_command_is_applied(store: DrivenMachine) -> None:
    """Otherwise its holder would be told of time that it no longer has."""
    store.grant(ttl=5, id=7)
    assert [store.lease(id=7, time=time)['remaining'] for time in (0, 2, 9)] == [5, 3, 0]


def test_key_belongs_to_the_lease_of_its_latest_write(store: DrivenMachine) -> None:
    """A write without a lease removes the earlier one, also that of a `ttl`."""
    store.grant(ttl=5, id=1)
    store.grant(ttl=50, id=2)
    for key in 'moved', 'freed', 'deleted', 'kept':
        put(store, key, 1)
    put(store, 'moved', 2)
    store.put(key='freed', value=1)
    store.delete(key='deleted')
    store.put(key='deleted', value=2)
    store.put(key='had a ttl', value=1, ttl=5)
    put(store, 'had a ttl', 2)
    assert store.lease(id=1)['keys'] == ['kept']
    store.wait(5.0)
    assert keys(store) == ['deleted', 'freed', 'had a ttl', 'moved']
    store.revoke(id=2)
    assert keys(store) == ['deleted', 'freed']


def test_lease_that_does_not_exist_cannot_be_used(store: DrivenMachine) -> None:
    store.grant(ttl=5, id=1)
    assert store.grant(ttl=5, id=1) == {'error': 'lease already exists'}
    assert store.revoke(id=2) == {'error': 'requested lease not found'}
    assert store.lease(id=2)['ttl'] is None
    assert store.leases()['leases'] == [1]


def test_restored_store_has_the_same_leases(store: DrivenMachine) -> None:
    store.grant(ttl=5, id=1)
    put(store, 'a', 1)
    store.wait(2.0)
    copy = store.copy(KeyValueStore())
    assert copy.lease(id=1) == store.lease(id=1)
    copy.wait(3.0)
    assert keys(copy) == []


def call(node: Any, action: str, **parameters: Any) -> Any:
    """Apply a command on a simulated node, and return its result."""
    return node.execute(action, parameters).result()


def local_keys(nodes: Any) -> list[list[str]]:
    """Return the keys on each running node, as the node itself knows them."""
    reads = [
        node.spawn('read', node.node.query('range', {'prefix': ''}, consistency='local'))
        for node in nodes
        if node.is_running
    ]
    return [[item['key'] for item in read.result()['items']] for read in reads]


def test_leader_ends_leases_and_keys_though_no_program_writes() -> None:
    """On all nodes, within a second of their time."""
    with Simulation(KeyValueStore, seed=1, is_traced=False) as simulation:
        nodes = simulation.start_cluster(3)
        lease = call(nodes[0], 'grant', ttl=5)['id']
        call(nodes[1], 'transaction', success=[{'op': 'put', 'key': 'a', 'lease': lease}])
        call(nodes[2], 'put', key='b', value=1, ttl=5)
        simulation.run(4.5)
        assert local_keys(nodes) == [['a', 'b']] * 3
        simulation.run(1.5)
        assert local_keys(nodes) == [[]] * 3


@pytest.mark.more
def test_leader_sends_commands_until_everything_is_deleted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """It does not pause as long as between expiries at different times."""
    monkeypatch.setattr('consensual.machines.kv.store.EXPIRY_LIMIT', 1)
    with Simulation(KeyValueStore, seed=1, is_traced=False) as simulation:
        nodes = simulation.start_cluster(3)
        begin = simulation.now
        for number in range(100):
            call(nodes[0], 'put', key=f'{number}', value=1, ttl=10 - simulation.now + begin)
        simulation.run(9.8 - simulation.now + begin)
        assert [len(keys) for keys in local_keys(nodes)] == [100] * 3
        simulation.run(2.5)
        assert local_keys(nodes) == [[]] * 3


def test_key_that_is_deleted_before_its_lease_is_kept_has_none(store: DrivenMachine) -> None:
    """Then a node that has restored a snapshot gets the same results as the others."""
    put(store, 'a', 0)
    keep = {'op': 'put', 'key': 'a', 'lease': None}
    store.transaction(success=[{'op': 'delete', 'key': 'a'}, keep])
    others = store.copy(KeyValueStore())
    assert store.put(key='a', value=1) == others.put(key='a', value=1) == {'version': 4}
    assert store.machine.snapshot() == others.machine.snapshot()


@pytest.mark.more
@pytest.mark.parametrize('seed', seeds(quick=1, total=5))
def test_new_leader_does_not_shorten_a_lease_and_extends_it_by_an_election(seed: int) -> None:
    """Also if nothing was written for a long time, so that the latest entry is old."""
    with Simulation(KeyValueStore, seed=seed, is_traced=False) as simulation:
        nodes = simulation.start_cluster(3)
        call(nodes[0], 'put', key='a', value=1, ttl=30)
        simulation.run(20.0)
        next(node for node in nodes if node.node.status.role == 'leader').crash()
        simulation.run(9.5)
        assert local_keys(nodes) == [['a']] * 2
        simulation.run(2.5)
        assert local_keys(nodes) == [[]] * 2


def test_expiry_waits_while_too_many_commands_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    """The leader goes on, and sends the command when there is room for it."""
    limit = 'consensual.raft.driver.requests.commands.MAX_WAITING_SIZE'
    with Simulation(KeyValueStore, seed=1, is_traced=False) as simulation:
        (node,) = simulation.start_cluster(1)
        call(node, 'put', key='a', value=1, ttl=5)
        with monkeypatch.context() as patch:
            patch.setattr(limit, 0)
            simulation.run(6.0)
            assert local_keys([node]) == [['a']]
        simulation.run(1.0)
        assert local_keys([node]) == [[]]
