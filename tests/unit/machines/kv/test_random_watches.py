"""Watchers miss nothing and are not left waiting, however their calls and the commands interleave.

The limits of `watches` are tiny here, so that results are cut and watchers are throttled.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator
from contextlib import suppress
from random import Random
from typing import Any

import pytest
import pytest_asyncio

from consensual.machines import KeyChange, KeyValueStore, parse_record, watch
from consensual.machines.kv import history, watches
from consensual.raft.errors import Overloaded
from tests.support.driven import base64, present_store
from tests.support.marks import in_virtual_time, needs_virtual_time, seeds

pytestmark = [*in_virtual_time, needs_virtual_time]

KEYS = 'a', 'a\0', 'ab', 'ac', 'b', 'ba', 'c', '\xff'
"""The last one is not UTF-8, so only clients of etcd see it."""

Written = tuple[int, str, int | None]
"""The revision, the key and the value of a change. A deleted key has the value None."""


@pytest_asyncio.fixture(autouse=True)
async def _tiny_limits_and_no_failed_callbacks(
    monkeypatch: pytest.MonkeyPatch,
) -> AsyncIterator[None]:
    limits = {'CHUNK_SIZE': 60, 'CHUNK_LENGTH': 5, 'BATCH_SIZE': 2, 'FAR': 3, 'STALE': 8}
    for name, value in limits.items():
        monkeypatch.setattr(watches, name, value)
    monkeypatch.setattr(history, 'MAX_LINEAR_SCAN', 4)
    monkeypatch.setattr(history, 'STEP', 7)
    failures: list[Any] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: failures.append(context))
    yield
    assert failures == []


async def settle() -> None:
    """Let everything run that is ready. Virtual time passes only after that."""
    await asyncio.sleep(0.001)


class Replicas:
    """The stores of a leader, and of a follower that lags behind it.

    written: all changes that the leader has made.
    """

    def __init__(self, random: Random) -> None:
        self.leader, self.follower = present_store(), present_store()
        self.written: list[Written] = []
        self._random = random
        self._backlog: deque[tuple[str, Any]] = deque()

    def write(self) -> None:
        """Put or delete some keys in one revision."""
        revision = self.leader.leases()['revision'] + 1
        latest = {key: value for _, key, value in self.written}
        steps = []
        for key in self._random.sample(KEYS, self._random.choice([1, 1, 3])):
            is_deleted = latest.get(key) is not None and self._random.random() < 0.3
            put = {'op': 'put', 'key': base64(key), 'value': base64(str(revision))}
            steps.append({'op': 'delete', 'key': base64(key)} if is_deleted else put)
            self.written.append((revision, key, None if is_deleted else revision))
        self._commit('base64_transaction', {'success': steps})

    def compact(self, *, keep: int) -> None:
        """Drop all but the latest revisions."""
        self._commit('compact', {'revision': max(0, self.leader.leases()['revision'] - keep)})

    def _commit(self, action: str, parameters: Any) -> None:
        self.leader.apply(action, parameters)
        self._backlog.append((action, parameters))

    def send_log(self) -> None:
        """Let the follower apply the commands that it lacks."""
        while self._backlog:
            self.follower.apply(*self._backlog.popleft())

    def send_snapshot(self) -> None:
        """Replace the state of the follower by that of the leader."""
        self._backlog.clear()
        self.follower.machine.restore(self.leader.machine.snapshot())

    def between(self, since: int, until: int, low: str, high: str | None) -> list[Written]:
        """Return the changes of a range of keys after `since`, up to and including `until`."""
        return [
            (revision, key, value)
            for revision, key, value in self.written
            if since < revision <= until and low <= key and (high is None or key < high)
        ]


async def check_call(
    replicas: Replicas, since: int, low: str, high: str | None, *, seconds: float
) -> None:
    """Wait for changes at the follower, and compare them with those that the leader has made."""
    clock = asyncio.get_running_loop().time
    start = clock()
    result = await replicas.follower.events(low=low, high=high, since=since, seconds=seconds)
    assert clock() - start <= seconds + 0.001
    if isinstance(result, int):  # the revision of the compaction
        assert since + 1 < result
        return
    changes, revision = result
    assert revision >= since
    assert [
        (it.revision, it.key, it.after and int(parse_record(it.after).value)) for it in changes
    ] == replicas.between(since, revision, low, high)


@pytest.mark.parametrize('seed', seeds(quick=6, total=20))
async def test_call_returns_exactly_the_changes_of_its_keys_as_soon_as_they_exist(
    seed: int,
) -> None:
    """Or it reports a compaction that has dropped revisions after `since`.

    A watcher that comes from another node can be ahead of this one.
    """
    random = Random(seed)
    replicas = Replicas(random)
    waiting: dict[asyncio.Task[None], tuple[int, str, str | None]] = {}

    async with asyncio.TaskGroup() as group:
        for _ in range(500):
            match random.choices(range(7), [10, 1, 5, 1, 8, 3, 2])[0]:
                case 0:
                    replicas.write()
                case 1:
                    replicas.compact(keep=random.choice([0, 1, 2, 30]))
                case 2:
                    replicas.send_log()
                case 3:
                    replicas.send_snapshot()
                case 4:
                    low = random.choice(['', *KEYS])
                    high = random.choice([None, low + '\0', low + '\0', random.choice(KEYS)])
                    behind = random.choice([0, 0, 0, 1, 2, 3, 6, 20])
                    since = max(0, replicas.leader.leases()['revision'] - behind)
                    call = check_call(replicas, since, low, high, seconds=random.choice([0, 1, 5]))
                    waiting[group.create_task(call)] = since, low, high
                case 5:
                    await asyncio.sleep(0)
                case 6:
                    await asyncio.sleep(random.choice([0.001, 1]))
                    waiting = {task: it for task, it in waiting.items() if not task.done()}
                    revision = replicas.follower.leases()['revision']
                    for since, low, high in waiting.values():
                        assert replicas.between(since, revision, low, high) == []


@pytest.mark.parametrize('seed', seeds(quick=3, total=20))
async def test_watch_yields_each_change_once_wherever_it_is_resumed(seed: int) -> None:
    random = Random(seed)
    replicas = Replicas(random)
    seen: dict[str, list[KeyChange]] = {'': [], 'a': [], 'ba': []}

    def query(name: str, parameters: Any, **_: Any) -> Any:
        return replicas.follower.machine.queries[name](parameters)

    async def follow(prefix: str, changes: list[KeyChange]) -> None:
        while True:
            async for change in watch(query, prefix, since=changes[-1] if changes else 1):
                changes.append(change)
                if random.random() < 0.2:
                    break

    tasks = [asyncio.create_task(follow(*item)) for item in seen.items()]
    for _ in range(30):
        for _ in range(random.choice([1, 2, 9])):
            replicas.write()
        random.choice([replicas.send_log, replicas.send_snapshot])()
        await asyncio.sleep(0)
    await settle()
    for task in tasks:
        task.cancel()
        with suppress(asyncio.CancelledError):
            await task
    for prefix, changes in seen.items():
        assert [(it.version, it.key, it.value, it.is_deleted) for it in changes] == [
            (revision, key, value, value is None)
            for revision, key, value in replicas.written
            if key.startswith(prefix) and key.isascii()
        ]


@pytest.mark.parametrize('seed', seeds(quick=2, total=10))
async def test_watcher_of_quiet_keys_keeps_up_with_compactions(seed: int) -> None:
    """The dropped changes are those of other keys, so it has missed nothing."""
    random = Random(seed)
    replicas = Replicas(random)
    for _ in range(20):
        if random.random() < 0.5:  # the history moves on while nobody watches
            for _ in range(3):
                replicas.write()
            replicas.compact(keep=0)
            replicas.send_snapshot()
        since = replicas.follower.leases()['revision']
        call = asyncio.create_task(
            replicas.follower.events(low='q', high='r', since=since, seconds=1)
        )
        await settle()
        for _ in range(random.randrange(4)):
            for _ in range(random.randrange(6)):
                replicas.write()
            replicas.compact(keep=random.randrange(2))
            replicas.send_log()
            if random.random() < 0.5:
                await settle()
        assert await call == ([], replicas.follower.leases()['revision'])


@pytest.mark.parametrize('later_writes', [0, 1, 2])
async def test_waiting_watcher_gets_an_error_only_if_a_snapshot_lacks_changes_that_it_needs(
    later_writes: int,
) -> None:
    store = present_store()
    call = asyncio.create_task(store.changes(prefix='a', since=1, wait=60))
    for _ in range(2):
        await settle()
        store.put(key='b', value=1)
    await settle()
    leader = store.copy(KeyValueStore())
    versions = [leader.put(key=key, value=1)['version'] for key in ['a', *'b' * later_writes]]
    leader.compact(revision=versions[-1])
    leader.expire()  # frees the dropped changes
    store.machine.restore(leader.machine.snapshot())
    await settle()
    if later_writes:
        assert 'error' in call.result()
    else:
        assert call.result()['changes'] == [{'key': 'a', 'version': versions[0], 'value': 1}]


@pytest.mark.parametrize('since', [1, 2])
@pytest.mark.parametrize('is_change_first', [False, True])
async def test_change_at_the_instant_of_the_timeout_is_returned_unless_it_was_seen(
    since: int, *, is_change_first: bool
) -> None:
    """With `since=2`, the watcher has seen the change at another node."""
    store = present_store()
    call = asyncio.create_task(store.events(low='a', high=None, since=since, seconds=1))
    if not is_change_first:
        await asyncio.sleep(0)  # the call sets its timer
    asyncio.get_running_loop().call_later(1, lambda: store.put(key='a', value=1))
    changes, revision = await call
    await settle()
    assert [change.revision for change in changes] == [*range(since + 1, revision + 1)]
    assert revision >= since


async def test_waiting_watcher_learns_of_a_disaster_recovery_at_once() -> None:
    """Also if no key changes. It may have seen changes that were lost."""
    store = present_store()
    version = store.put(key='a', value=1)['version']
    call = asyncio.create_task(store.changes(since=version, wait=60))
    await settle()
    store.term = 1_000_000
    store.expire()
    await settle()
    assert 'error' in call.result()


async def test_watcher_that_is_ahead_of_a_linearizable_read_must_read_the_keys_again() -> None:
    """Its revision was lost. Otherwise it would miss the changes that use the same numbers."""
    store = present_store()
    version = store.put(key='a', value=1)['version']
    assert 'error' in await store.changes(since=version + 1)


async def test_calls_that_have_ended_do_not_count_towards_the_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(watches, 'WATCH_LIMIT', 3)
    store = present_store()
    for _ in range(3):
        calls = [asyncio.create_task(store.changes(since=1, wait=1)) for _ in range(5)]
        await settle()
        calls[0].cancel()
        _, timed_out, *_, refused = await asyncio.gather(*calls, return_exceptions=True)
        assert timed_out == {'changes': [], 'revision': 1}
        assert isinstance(refused, Overloaded)
