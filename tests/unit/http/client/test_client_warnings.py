"""A client logs what its callers cannot see: why no node is usable, and a change of cluster."""

from contextlib import suppress

import pytest

from consensual import Client, Cluster, ClusterError, ConsensualError
from consensual.machines import KeyValueStore
from consensual.testing import Simulation
from consensual.testing.free_ports import free_url
from tests.support.waiting import until

OUTAGE, MOVE = 'the client cannot use any node', 'the client has moved'


@pytest.fixture
def simulation():
    with Simulation(KeyValueStore, heartbeat=0.3, is_watched=False, compares_states=False) as it:
        yield it


def count(caplog, start):
    return sum(message.startswith(start) for message in caplog.messages)


def write(client, attempts=1):
    for _ in range(attempts):
        with suppress(ConsensualError):
            client.call(client.execute('put', {'key': 'a', 'value': 1})).result()


def test_each_outage_is_logged_once(simulation, caplog):
    (node,) = simulation.start_cluster(1)
    client = simulation.client()
    for outages in 1, 2:
        write(client)
        node.crash()
        write(client, attempts=4)
        assert count(caplog, OUTAGE) == outages
        node.restart()


def test_frozen_node_is_logged_within_seconds(simulation, caplog):
    (node,) = simulation.start_cluster(1)
    node.pause()
    client = simulation.client()
    client.call(client.query('get', {'key': 'a'}, timeout=30))
    simulation.run(5)
    assert count(caplog, OUTAGE) == 1


def test_pause_of_a_connecting_client_is_not_an_outage(simulation, caplog):
    (node,) = simulation.start_cluster(1)
    node.pause(5.1)
    client = simulation.client()
    call = client.call(client.query('get', {'key': 'a'}, timeout=30))
    simulation.run(0.1)
    client.pause(4.9)
    call.result()
    assert count(caplog, OUTAGE) == 0


def test_short_restart_and_outage_without_calls_are_not_logged(simulation, caplog):
    (node,) = simulation.start_cluster(1)
    client = simulation.client()
    write(client)
    node.crash()
    call = client.call(client.query('get', {'key': 'a'}))
    simulation.run(0.5)
    node.restart()
    call.result()
    node.crash()
    simulation.run(30)
    assert count(caplog, OUTAGE) == 0


@pytest.mark.parametrize('count_of_nodes', [1, 3])
def test_call_just_after_an_outage_logs_nothing(simulation, caplog, count_of_nodes):
    nodes = simulation.start_cluster(count_of_nodes)
    for node in nodes:
        node.crash()
    client = simulation.client()
    simulation.run(30)
    for node in nodes[:2]:
        node.restart()
    client.call(client.query('get', {'key': 'a'}, timeout=30)).result()
    assert count(caplog, OUTAGE) == 0


@pytest.mark.asyncio
@pytest.mark.more
async def test_script_that_tries_a_lock_once_logs_that_its_token_is_wrong(caplog):
    async def is_refused(client):
        with pytest.raises(ClusterError) as caught:
            await client.query('get', timeout=0.05)
        return 'wrong token' in str(caught.value)

    url, right, wrong = free_url(), 'right-token-0123456789', 'other-token-0123456789'
    async with Cluster(url, peers=[url], data=None, token=right):
        async with Client([url], token=wrong) as client:
            await until(lambda: is_refused(client))
            with pytest.raises(TimeoutError):
                async with client.lock('report', timeout=0):
                    pass
        (warning,) = [message for message in caplog.messages if message.startswith(OUTAGE)]
    assert ('wrong token' in warning, wrong in warning) == (True, False)


def test_move_to_another_cluster_is_logged_once(simulation, caplog):
    survivor, *former = simulation.start_cluster(3)
    for node in former:
        node.crash()
    survivor.solo().result()
    client = simulation.client()
    write(client)
    for node in former:
        node.restart()
    survivor.crash()
    write(client, attempts=6)
    assert count(caplog, MOVE) == 1


def test_return_to_the_same_cluster_is_no_move(simulation, caplog):
    (node,) = simulation.start_cluster(1)
    client = simulation.client()
    write(client)
    node.crash()
    write(client, attempts=3)
    node.restart()
    write(client, attempts=3)
    assert count(caplog, MOVE) == 0
