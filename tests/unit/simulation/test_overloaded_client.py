"""A client that makes more calls than its connection takes."""

import asyncio
from collections import Counter

import pytest

from consensual.testing import Simulation
from tests.unit.raft.node.test_overload import COST, Workshop, rush


@pytest.mark.more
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
