"""Callers are not stranded or refused when their calls meet in an unlucky order."""

import asyncio
from contextlib import aclosing
from hashlib import sha256

import pytest

from consensual import LockLost, OutcomeUnknown
from consensual.machines import KeyValueStore, Lock
from tests.unit.handles.locks.scene import Scene, intercept

pytestmark = pytest.mark.simulated


class StoreWithoutEvents(KeyValueStore):
    """Its waiters have to poll."""

    def __init__(self):
        super().__init__()
        self.queries = {name: it for name, it in self.queries.items() if name != 'events'}


def test_free_lock_is_granted_without_waiting_while_the_call_of_another_task_is_slow():
    delays = [1]

    async def delay_first_command(_, apply):
        await asyncio.sleep(delays.pop() if delays else 0)
        return await apply()

    with Scene(KeyValueStore) as scene:
        intercept(scene.operator, delay_first_command)
        slow = scene.ask('slow', client=scene.operator)
        scene.ask('impatient', client=scene.operator, timeout=0).result(0.5)
        slow.result(2)
        assert scene.turns == ['impatient', 'slow']


def test_tasks_do_not_wait_for_each_other_after_a_late_command_has_created_a_place():
    """The place of the first task is behind that of the second, and the first does not know it."""
    late = []

    async def send_later(apply):
        late.append(apply)
        raise OutcomeUnknown('the command is still on its way')

    async def outlast_the_lease(apply):
        await asyncio.sleep(0.6)
        response = await apply()
        assert 'error' in response
        return await asyncio.sleep(0.3, response)

    async def overtake(apply):
        response = await apply()
        await late.pop()()
        return await asyncio.sleep(0.5, response)

    def send(action, apply):
        mishap = mishaps.pop(0) if mishaps and action == 'transaction' else None
        return mishap(apply) if mishap else apply()

    # With a short `ttl`, the second transaction creates the place, with a lease of its own.
    mishaps = [None, send_later, outlast_the_lease, overtake]
    with Scene(KeyValueStore) as scene:
        client = scene.operator
        intercept(client, send)
        scene.ask('holder', 0.3)
        first = scene.ask('first', client=client, ttl=0.5)
        assert scene.simulation.run_until(lambda: mishaps == [overtake], 1)
        scene.run(0.7)
        scene.ask('second', client=client).result(3)
        first.result(1)
        assert (late, scene.turns) == ([], ['holder', 'second', 'first'])


def test_waiter_that_polls_passes_a_dead_waiter_that_made_the_last_change_to_the_store():
    place = {'key': f'@waiting/{sha256(b"x").hexdigest()}/old', 'value': None, 'ttl': 3600}
    with Scene(StoreWithoutEvents) as scene:
        scene.execute('put', place)
        waiter = scene.ask('waiter')
        scene.execute('put', place)
        waiter.result(3)


def test_waiter_that_gives_up_leaves_no_watch_open():
    """Each watch takes one of the limited calls of a client."""
    watches = []

    async def count_watch(*call, **options):
        watches.append(call)
        try:
            async with aclosing(watch(*call, **options)) as results:
                async for result in results:
                    yield result
        finally:
            watches.remove(call)

    with Scene(Lock) as scene:
        client = scene.operator
        watch, client.watch_query = client.watch_query, count_watch
        scene.ask('holder', 100)
        waiter = scene.ask('waiter', client=client, timeout=0.3)
        assert watches
        scene.run(0.5)
        assert isinstance(waiter.error, TimeoutError)
        assert not watches


def test_ttl_that_is_shorter_than_a_round_trip_is_an_error():
    with Scene(Lock) as scene:
        with pytest.raises(LockLost):
            scene.ask('caller', ttl=0.0001).result(3)
        assert scene.turns == []
