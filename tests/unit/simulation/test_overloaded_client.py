"""A client that makes more calls than its connection takes."""

import asyncio
from collections import Counter
from unittest.mock import Mock

import pytest

from consensual._net.budgets import Budgets
from consensual.machines import KeyValueStore
from consensual.raft.errors import Overloaded
from consensual.testing import Simulation
from tests.unit.raft.node.overloading import COST, Workshop, rush


@pytest.mark.long
def test_client_with_a_full_window_keeps_its_lease():
    async def use(client):
        await client.execute('work', COST)
        async with client.lease(ttl=3):
            calls = await rush(lambda: client.execute('work', COST), 1500, 6)
            return Counter(await asyncio.gather(*calls))

    with Simulation(Workshop) as simulation:
        simulation.start_cluster(['n1'])
        client = simulation.client()
        outcomes = client.call(use(client)).result()
        assert outcomes.keys() == {'done', 'Overloaded'}
        assert outcomes['done'] == len(simulation['n1'].machine.entries) - 1 >= 6 / COST


def test_large_call_is_repeated_less_often_but_until_its_timeout(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    attempts: list[float] = []

    def refuse(*_: object) -> None:
        attempts.append(asyncio.get_running_loop().time())
        raise Overloaded('no memory')

    monkeypatch.setattr(Budgets, 'claim_call', refuse)
    with Simulation(KeyValueStore, seed=1) as simulation:
        simulation.start_cluster(1)
        client = simulation.client(timeout=30)
        with pytest.raises(Overloaded):
            client.call(client.execute('put', {'key': 'a', 'value': 'x' * 10**6})).result()
    assert len(attempts) < 15  # a small call has about 35
    assert attempts[-1] - attempts[0] > 25


def test_calls_that_wait_behind_an_evicted_session_share_one_new_session(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Each further session would evict that of another client."""
    monkeypatch.setattr('consensual.http.client.calls.WINDOW', 2)

    def put():
        return client.call(client.execute('put', {'key': 'a', 'value': 1}))

    async def evict():
        await asyncio.gather(*(sessions.open_session(30.0).future for _ in range(1024)))

    with Simulation(KeyValueStore, is_watched=False, is_traced=False) as simulation:
        [node] = simulation.start_cluster(1)
        sessions = node.node.client_sessions
        client = simulation.client()
        put().result()
        node.call(evict()).result()
        monkeypatch.setattr(sessions, 'open_session', Mock(wraps=sessions.open_session))
        for call in [put() for _ in range(10)]:
            call.result()
        assert sessions.open_session.call_count == 1
