"""A client that outlives its cluster: when it moves to the successor, and which leases it keeps."""

import asyncio

import pytest

from consensual import LeaseLost, LockLost, NoLeader, OutcomeUnknown
from consensual.collections import Counter
from consensual.testing import Simulation
from tests.support.work import count_calls

TTL = 60
TIMEOUT = 5


@pytest.fixture
def simulation():
    with Simulation(
        Counter, heartbeat=0.5, timeout=TIMEOUT, is_watched=False, is_traced=False
    ) as simulation:
        yield simulation


def hold(simulation, client, block):
    """Enter a lock or a lease, and return the call that stays in it for two `TTL`."""

    async def stay():
        async with block:
            await asyncio.sleep(2 * TTL)
        return 'kept'

    call = client.call(stay())
    simulation.run(1)
    return call


def back_up(node):
    return node.call(node.node.operations.back_up()).result()


def restore(simulation, node, backup):
    node.restart(with_disk=False)
    simulation.run(0.1)
    node.call(node.node.operations.restore(backup)).result()


def add(client):
    return client.object(Counter).add(1)


def get(client):
    return client.object(Counter).get()


def is_served_within_a_second(client, request):
    try:
        client.call(asyncio.wait_for(request(client), 1)).result()
    except TimeoutError:
        return False
    return True


def test_client_gives_up_its_leases_after_a_restore(simulation):
    """The restored cluster would renew the group of the older lease, but it lacks the lock."""
    (node,) = simulation.start_cluster(1)
    client = simulation.client()
    lease = hold(simulation, client, client.lease(ttl=TTL))
    backup = back_up(node)
    lock = hold(simulation, client, client.lock('report', ttl=TTL))
    restore(simulation, node, backup)
    with pytest.raises(LockLost):
        lock.result(3 * TTL)
    with pytest.raises(LeaseLost, match='another cluster'):
        lease.result()
    assert hold(simulation, client, client.lock('report', ttl=TTL)).result(3 * TTL) == 'kept'


def test_holder_gets_no_result_from_the_restored_cluster(simulation):
    (node,) = simulation.start_cluster(1)
    client = simulation.client()
    backup = back_up(node)
    client.call(add(client)).result()
    seen = set()

    async def read_under_lock():
        async with client.lock('report', ttl=TTL):
            for _ in range(TTL):
                try:
                    seen.add(await get(client))
                except NoLeader:
                    continue
                await asyncio.sleep(1)

    call = client.call(read_under_lock())
    simulation.run(1)
    restore(simulation, node, backup)
    with pytest.raises(LockLost):
        call.result(TTL)
    assert seen == {1}


def test_lock_whose_release_the_survivor_has_missed_expires(simulation):
    *lost, survivor = simulation.start_cluster(3)
    client = simulation.client()
    hold(simulation, client, client.lease(ttl=TTL))
    lock = hold(simulation, client, client.lock('report', ttl=TTL))
    simulation.isolate(survivor.name)
    lock.cancel()
    simulation.run(1)
    for node in lost:
        node.crash()
    simulation.heal()
    survivor.solo().result()
    again = hold(simulation, client, client.lock('report', ttl=TTL, timeout=1.5 * TTL))
    assert again.result(4 * TTL) == 'kept'


def test_client_keeps_its_leases_through_an_outage(simulation):
    (node,) = simulation.start_cluster(1)
    client = simulation.client()
    lock = hold(simulation, client, client.lock('report', ttl=TTL))
    node.crash()
    for _ in range(3):  # after these timeouts, the client would accept any cluster
        with pytest.raises(NoLeader):
            client.call(get(client)).result()
    node.restart()
    assert lock.result(3 * TTL) == 'kept'


@pytest.mark.parametrize('times', [1, 2])
def test_client_keeps_its_leases_through_the_solo_of_the_only_voter(simulation, times):
    (node,) = simulation.start_cluster(1)
    client = simulation.client()
    lock = hold(simulation, client, client.lock('report', ttl=TTL))
    cluster_id = node.status.cluster_id
    for _ in range(times):
        node.solo().result()
    assert node.status.cluster_id != cluster_id
    assert lock.result(3 * TTL) == 'kept'


@pytest.mark.parametrize('request_', [add, get])
def test_cancelled_calls_let_the_client_move_but_only_after_its_timeout(simulation, request_):
    (node,) = simulation.start_cluster(1)
    client = simulation.client()
    client.call(add(client)).result()
    restore(simulation, node, back_up(node))
    served = [is_served_within_a_second(client, request_) for _ in range(3 * TIMEOUT)]
    assert not any(served[: TIMEOUT - 1])
    assert all(served[2 * TIMEOUT :])


def test_cancelled_calls_do_not_move_a_client_that_waits_for_an_outcome(simulation):
    """Only the cluster that has received a command knows its outcome."""
    (node,) = simulation.start_cluster(1)
    client = simulation.client()
    client.call(add(client)).result()
    backup = back_up(node)
    node.disk.stall(1)
    sent = client.call(client.execute('add', {'amount': 1}, timeout=4 * TIMEOUT))
    simulation.run(0.5)
    restore(simulation, node, backup)
    assert not any(is_served_within_a_second(client, get) for _ in range(3 * TIMEOUT))
    with pytest.raises(OutcomeUnknown):
        sent.result()
    assert client.call(get(client)).result() == 1


def test_cost_of_cancelling_calls_in_an_outage_is_linear(simulation):
    """A command with an unknown outcome, behind the cancelled reads, keeps the client in place."""
    (node,) = simulation.start_cluster(1)
    client = simulation.client()
    client.call(add(client)).result()
    node.pause()
    reads = [client.call(client.query('get', {}, timeout=TTL)) for _ in range(300)]
    client.call(client.execute('add', {}, timeout=TTL))
    simulation.run(0.5)
    node.crash()
    simulation.run(2 * TIMEOUT)

    def cost_of_cancelling(calls):
        with count_calls() as count:
            for call in calls:
                call.cancel()
            simulation.run(0.001)
        return count[0]

    assert cost_of_cancelling(reads[:200]) < 2.5 * cost_of_cancelling(reads[200:])
