"""An attempt that does not succeed leaves its job's id in the log, and nothing in memory."""

import asyncio
import gc
import weakref

import pytest

from consensual.collections import Queue
from consensual.testing import Simulation
from tests.support.objects.clusters import one_node


def test_worker_names_the_job_that_it_loses_with_its_lease(caplog):
    async def handle(_):
        simulation.isolate('worker')
        await asyncio.Event().wait()

    with Simulation(Queue[int], heartbeat=1, is_watched=False, is_traced=False) as simulation:
        simulation.start_cluster(1)
        client = simulation.client('worker')
        queue = client.object(Queue[int])
        client.call(queue.put(0)).result()
        client.call(queue.work(handle))
        simulation.run(15)
    assert 'job 1 may run again' in caplog.text


class Buffer:
    pass


@pytest.mark.asyncio
async def test_local_variables_of_a_failed_task_group_are_freed_at_once(caplog):
    alive = weakref.WeakSet()
    stop = asyncio.Event()

    async def fail():
        alive.add(_buffer := Buffer())
        error = OSError()  # this variable and the traceback form a cycle
        raise error

    async def handle(_):
        stop.set()
        async with asyncio.TaskGroup() as group:
            group.create_task(fail())

    caplog.set_level('CRITICAL', 'consensual')  # a stored record would keep the traceback
    gc.disable()
    try:
        async with one_node(Queue[int](max_attempts=1)) as cluster:
            await cluster.state.put(0)
            await cluster.state.work(handle, stop=stop)
            assert (await cluster.state.sizes()).failed == 1
            assert not alive
    finally:
        gc.enable()
