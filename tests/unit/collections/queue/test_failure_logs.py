"""A job's last attempt is an error in the log, and the earlier ones are warnings."""

import asyncio

import pytest

from consensual import LeaseLost
from consensual.collections import FailJob, Queue, Retry, current_delivery
from consensual.testing import Simulation
from tests.support.objects.shelf import in_virtual_time
from tests.support.objects.workers import Audited, one_node, pause_majority, working


@pytest.mark.parametrize('cls', [Queue[int], Audited])
@pytest.mark.parametrize(
    ('error', 'attempts', 'warnings'), [(KeyError, None, 2), (KeyError, 2, 1), (FailJob, None, 0)]
)
@in_virtual_time
async def test_only_the_last_attempt_is_an_error(cls, error, attempts, warnings, caplog):
    async def broken(_):
        if current_delivery().attempt == 2:
            await cluster.state.configure(max_attempts=3)
        raise error

    retry = Retry(delay=0, attempts=attempts)
    async with (
        one_node(cls(max_attempts=None)) as cluster,
        working(cluster.state, broken, retry=retry),
    ):
        await cluster.state.wait(await cluster.state.put(1))
    assert [each.levelname for each in caplog.records] == ['WARNING'] * warnings + ['ERROR']
    assert all('in broken' in each.exc_text for each in caplog.records)


@pytest.mark.more
@pytest.mark.parametrize(('seconds', 'error'), [(3, KeyError), (15, LeaseLost)])
@pytest.mark.parametrize('limit', [1, 2])
def test_attempt_that_ends_in_an_outage_is_an_error_if_it_is_the_last(
    seconds, error, limit, caplog
):
    async def handle(_):
        if current_delivery().attempt == 1:
            await asyncio.sleep(seconds)
            raise KeyError

    with Simulation(Queue[int], is_watched=False, is_traced=False) as simulation:
        nodes = simulation.start_cluster(3)
        client = simulation.client()
        queue = client.object(Queue[int])
        client.call(queue.configure(max_attempts=limit)).result()
        client.call(queue.put(1)).result()
        client.call(queue.work(handle))
        pause_majority(simulation, nodes, 20)
        failed = client.call(queue.sizes()).result().failed
    errors = [each.exc_info[0] for each in caplog.records if each.levelname == 'ERROR']
    assert (failed, errors) == ((1, [error]) if limit == 1 else (0, []))
