"""In an outage, a store's `put` fails like its other writes. It still waits for room."""

import asyncio
from math import inf

import pytest

from consensual import NoLeader, with_timeout
from tests.unit.store.simulated import simulate

TIMEOUT = 2


@pytest.fixture
def simulation():
    with simulate() as simulation:
        simulation.start_cluster(1)
        simulation.run(1)
        yield simulation


@pytest.mark.parametrize(
    'put',
    [
        lambda queue, number: queue.put(number),
        lambda queue, number: queue.put(number, key=str(number)),
        lambda queue, number: queue.put_many([number]),
    ],
    ids=['put', 'key', 'put_many'],
)
@pytest.mark.parametrize('situation', ['room', 'full', 'behind a patient put'])
def test_all_puts_raise_within_about_two_timeouts_and_add_nothing(simulation, put, situation):
    node, client = simulation.leader, simulation.client(timeout=TIMEOUT)
    mails = client.queue('mails', int)
    client.call(mails.configure(max_size=1 if situation == 'full' else 100)).result()
    client.call(mails.put(0)).result()
    simulation.run(2)
    if situation != 'full':
        node.crash()
        simulation.run(1)
    is_behind = situation == 'behind a patient put'
    patient = [client.call(with_timeout(mails.put, 300)(0))] if is_behind else []
    calls = [client.call(put(mails, number)) for number in range(10)]
    if situation == 'full':
        simulation.run(5 * TIMEOUT)
        assert not any(call.is_done for call in calls)
        node.crash()
    simulation.run(2.5 * TIMEOUT)
    assert [type(call.error) for call in calls] == [NoLeader] * 10
    node.restart()
    simulation.run(10)
    assert [call.result() for call in patient] == [2] * is_behind
    assert client.call(mails.sizes()).result().ready == 1 + is_behind


def test_put_outlasts_a_short_outage_even_after_a_long_one(simulation):
    node, client = simulation.leader, simulation.client(timeout=20)  # an election takes 10 s
    mails = client.queue('mails', int)
    node.crash()
    with pytest.raises(NoLeader, match=r'mails\.put'):
        client.call(mails.put(1)).result()
    call = client.call(mails.put(2))
    simulation.run(2)
    node.restart()
    assert call.result() == 1


@pytest.mark.parametrize('seed', [1, 2, 3])
def test_lone_put_fails_after_one_timeout_on_a_node_without_a_majority(seed):
    with simulate(seed=seed, heartbeat=0.1) as simulation:
        leader, *followers = simulation.start_cluster(3)
        client = simulation.client(timeout=5)
        client.call(client.keyspace('').set('a', 1)).result()
        for follower in followers:
            follower.crash()
        simulation.run_until(lambda: leader is not simulation.leader)
        began_at = simulation.now
        with pytest.raises(NoLeader):
            client.call(client.queue('mails').put(1)).result()
        assert simulation.now - began_at == pytest.approx(5, abs=0.5)


def test_put_with_an_infinite_timeout_waits_through_an_outage(simulation):
    node, client = simulation.leader, simulation.client(timeout=TIMEOUT)
    node.crash()
    call = client.call(with_timeout(client.queue('mails', int).put, inf)(1))
    simulation.run(10 * TIMEOUT)
    node.restart()
    assert call.result() == 1


def test_put_inside_a_job_waits_through_an_outage(simulation):
    """Its lease limits the wait, and failing would cost the job an attempt."""
    node, client = simulation.leader, simulation.client(timeout=TIMEOUT)
    orders, mails = client.queue('orders', int), client.queue('mails', int)

    async def forward():
        async with orders.take(ttl=100) as order:
            await asyncio.sleep(2)
            return await mails.put(order)

    client.call(orders.put(7)).result()
    call = client.call(forward())
    simulation.run(1)
    node.crash()
    simulation.run(5 * TIMEOUT)
    node.restart()
    assert call.result() == 1
