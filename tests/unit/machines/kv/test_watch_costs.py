"""The cost of a watch does not grow with the changes of other keys, or with other watches."""

import asyncio
from collections import Counter
from typing import Any

import pytest

from consensual.machines import KeyValueStore
from consensual.machines.kv.history import HISTORY_LENGTH
from tests.support.driven import DrivenMachine
from tests.support.work import count_calls

pytestmark = pytest.mark.asyncio


@pytest.fixture(name='store')
def make_store() -> DrivenMachine:
    store = DrivenMachine(KeyValueStore())
    store.expire()  # from now on the store counts revisions
    return store


def changes(store: DrivenMachine, **parameters: Any) -> Any:
    """Return the call of the query `changes`, which can wait."""
    return store.machine.queries['changes'](parameters)


async def finish_in_turns(calls: list[Any]) -> list[int]:
    """Return how many of the calls finish in each turn of the event loop, without empty turns."""
    finished: Counter[int] = Counter()
    turn = 0

    async def run(call: Any) -> None:
        await call
        finished[turn] += 1

    tasks = [asyncio.create_task(run(call)) for call in calls]
    while not all(task.done() for task in tasks):
        await asyncio.sleep(0)
        turn += 1
    return [*finished.values()]


async def test_change_finds_its_watches_among_many(store: DrivenMachine) -> None:
    """The others are not asked whether it is a change of their keys."""

    async def count_for(watches: int) -> int:
        """Return the number of calls that one change causes with so many watches of other keys."""
        revision = store.put(key='a', value=1)['version']
        calls = [changes(store, prefix=f'{i:04}', since=revision, wait=60) for i in range(watches)]
        others = [asyncio.create_task(call) for call in calls]
        watching = asyncio.create_task(changes(store, prefix='own', since=revision, wait=60))
        await asyncio.sleep(0)
        with count_calls() as counts:
            store.put(key='own', value=1)
            found = await watching
        assert [change['key'] for change in found['changes']] == ['own']
        for task in others:
            task.cancel()
        await asyncio.gather(*others, return_exceptions=True)
        return counts[0]

    few = await count_for(10)
    assert await count_for(1000) < 2 * few


async def test_watch_that_goes_on_does_not_look_at_the_changes_of_other_keys(
    store: DrivenMachine,
) -> None:
    """After a failover, each client asks for the changes since the last one that it has seen."""
    store.put(key='quiet', value=1)
    for number in range(2000):
        store.put(key=f'busy{number}', value=number)
    store.put(key='quiet', value=2)

    async def count_for(since: int) -> int:
        with count_calls() as counts:
            found = await changes(store, prefix='quiet', since=since)
        assert [change['value'] for change in found['changes']] == [2]
        return counts[0]

    await count_for(2)  # the first one makes the index, for all of them
    assert await count_for(2) < 1.2 * await count_for(902)


async def test_watches_that_are_far_behind_go_on_one_after_the_other(store: DrivenMachine) -> None:
    """After a failover, all of them come to the next node at once. It has other work to do, too."""
    for number in range(1500):
        store.put(key='a', value=number)
    behind = [changes(store, prefix='a', since=1) for _ in range(20)]
    assert await finish_in_turns(behind) == [1] * 20


async def test_watches_of_one_key_go_on_in_several_turns(store: DrivenMachine) -> None:
    """A change that many wait for does not keep the event loop from its other work."""

    async def put() -> None:
        store.put(key='a', value=1)

    watching = [changes(store, prefix='a', since=1, wait=60) for _ in range(250)]
    assert await finish_in_turns([*watching, put()]) == [1, 100, 100, 50]


async def test_quiet_watches_that_are_far_behind_share_their_turns(store: DrivenMachine) -> None:
    """One by one, they would wait until a busy store has dropped the changes that they need."""
    for number in range(1500):
        store.put(key='busy', value=number)
    store.put(key='quiet', value=1)
    behind = [changes(store, prefix='quiet', since=1) for _ in range(150)]
    assert await finish_in_turns(behind) == [100, 50]


async def test_quiet_watcher_learns_the_revision_before_the_history_ends(
    store: DrivenMachine,
) -> None:
    """With its old revision, it could not go on at another node after a failover."""
    since = store.put(key='quiet', value=1)['version']
    waiting = asyncio.ensure_future(changes(store, prefix='quiet', since=since, wait=60))
    for number in range(HISTORY_LENGTH * 6 // 10):
        store.put(key='busy', value=number)
        if not number % 100:
            await asyncio.sleep(0)
    assert waiting.done()
    assert waiting.result()['changes'] == []
    assert waiting.result()['revision'] > since + HISTORY_LENGTH // 4
