"""A store keeps nothing for leases, watches and changes that are gone."""

import asyncio
import gc
from collections.abc import Awaitable, Callable
from types import FunctionType, ModuleType

import pytest

from consensual.machines.kv.history import MAX_LINEAR_SCAN
from tests.support.driven import DrivenMachine, present_store

pytestmark = pytest.mark.asyncio


def count_references(root: object) -> int:
    """Return the number of references in all the data that an object keeps alive."""
    count = 0
    seen = set()
    pending = [root]
    while pending:
        item = pending.pop()
        count += 1
        if id(item) not in seen and not isinstance(item, type | FunctionType | ModuleType):
            seen.add(id(item))
            # For a dict, `get_referents` may leave out the keys.
            pending += [*item, *item.values()] if isinstance(item, dict) else gc.get_referents(item)
    return count


async def growth_by(use: Callable[[DrivenMachine, int], Awaitable[None]]) -> int:
    """Return how many more references a store has after a third use than after the second."""
    store = present_store()
    counts = []
    for number in range(3):
        await use(store, number)
        store.compact(revision=store.put(key='last', value=1)['version'])
        store.expire()  # frees the compacted changes
        counts.append(count_references(store.machine))
    return counts[2] - counts[1]


async def test_lease_that_has_ended_is_freed() -> None:
    async def use(store: DrivenMachine, number: int) -> None:
        lease = store.grant(ttl=5)['id']
        store.transaction(success=[{'op': 'put', 'key': f'{number}', 'lease': lease}])
        store.revoke(id=lease)

    assert await growth_by(use) == 0


async def test_watch_that_has_ended_is_freed() -> None:
    async def use(store: DrivenMachine, number: int) -> None:
        key = 'a' * (number + 1)
        since = store.put(key=key, value=1)['version']
        watching = asyncio.create_task(store.changes(prefix=key, since=since, wait=60))
        await asyncio.sleep(0)
        store.delete(key=key)
        assert len((await watching)['changes']) == 1

    assert await growth_by(use) == 0


async def test_compacted_changes_are_freed_after_a_watcher_has_searched_them() -> None:
    async def use(store: DrivenMachine, number: int) -> None:
        key = f'{number}'
        since = store.put(key=key, value=0)['version']
        for value in range(MAX_LINEAR_SCAN):
            store.put(key=key, value=value)
        store.delete(key=key)
        found = await store.changes(prefix=key, since=since)
        assert len(found['changes']) == MAX_LINEAR_SCAN + 1

    assert await growth_by(use) == 0
