"""A watch of keys does not continue in a cluster that gave its revisions to other changes."""

import pytest

from consensual.machines import KeyValueStore
from consensual.raft.errors import HistoryCompacted
from consensual.testing import Simulation

PATIENCE = 300


@pytest.fixture
def simulation():
    with Simulation(KeyValueStore, heartbeat=0.5, is_watched=False, is_traced=False) as simulation:
        yield simulation


def put(caller, *keys):
    """Write the keys in turn, and return the last version."""
    for key in keys:
        result = caller.call(caller.execute('put', {'key': key, 'value': 1})).result()
    return result['version']


def step(client, changes):
    async def next_key():
        return (await anext(changes)).key

    return client.call(next_key())


def replace_cluster(simulation, node):
    """Start an empty cluster at the same address, and write more revisions than the old one had."""
    node.restart(with_disk=False)
    simulation.run(0.1)
    node.solo().result()
    return put(simulation.client(), *'uvwxyz')


@pytest.mark.parametrize('is_client_new', [False, True])
def test_waiting_watch_reports_that_its_cluster_was_replaced(simulation, is_client_new):
    (node,) = simulation.start_cluster(1)
    writer = simulation.client()
    revision = put(writer, 'a', 'b')
    client = simulation.client() if is_client_new else writer
    changes = client.watch(since=revision)
    waiting = step(client, changes)
    simulation.run(1)
    replace_cluster(simulation, node)
    with pytest.raises(HistoryCompacted):
        waiting.result(PATIENCE)
    with pytest.raises(HistoryCompacted):
        step(client, changes).result(PATIENCE)


def test_watch_reports_a_replacement_before_its_first_step(simulation):
    (node,) = simulation.start_cluster(1)
    client = simulation.client()
    changes = client.watch(since=put(client, 'a', 'b'))
    replace_cluster(simulation, node)
    with pytest.raises(HistoryCompacted):
        step(client, changes).result(PATIENCE)


def test_watch_without_a_revision_begins_in_the_new_cluster(simulation):
    (node,) = simulation.start_cluster(1)
    client = simulation.client()
    put(client, 'a')
    changes = client.watch()
    replace_cluster(simulation, node)
    waiting = step(client, changes)
    simulation.run(PATIENCE)
    put(client, 'new')
    assert waiting.result() == 'new'


def test_watch_continues_after_a_restart_of_its_cluster(simulation):
    (node,) = simulation.start_cluster(1)
    client = simulation.client()
    waiting = step(client, client.watch(since=put(client, 'a')))
    node.crash()
    simulation.run(PATIENCE)
    node.restart()
    simulation.run(10)
    put(simulation.client(), 'b')
    assert waiting.result(PATIENCE) == 'b'
