"""The table of long-lived calls. Its functions get `at`, the `Caller` that makes the call."""

import asyncio
import math
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from hashlib import sha256
from typing import Any

from consensual import ClusterError, LeaseLost, LockLost, command, query, with_timeout
from consensual.collections import Barrier, Cron, Group, Queue, Retry, Schedule, Semaphore

TTL = 10.0
"""The default `ttl`, which the calls use unless a fault needs a longer one."""


@dataclass
class Caller:
    """One process, as one row sees it.

    handle: its `Cluster` or `Client`.
    name: the name of the row, for its lock or key.
    part: the row's own part of the replicated object, or the proxy for it.
    has_store: the nodes run the key-value store.
    ttl: for each call that holds something.
    """

    handle: Any
    name: str
    part: Any
    has_store: bool
    ttl: float


async def nothing(*_):
    pass


@dataclass
class Row:
    """A kind of call. Two callers make it. If it holds something, the second one has to wait.

    call: gets `at`, and `body`, which lasts until the fault is over. It then has to end.
    probe: a new caller with the shortest timeout. It has to succeed after the fault.
    part: returns the part of the replicated object that this row uses.
    errors: what the documentation allows the call to raise in a fault.
    before, after: run in another process, before the calls begin and after the fault.
    left: returns something true if the state still has a trace of a caller.
    needs_store: only the key-value store has this call.
    """

    name: str
    call: Callable
    probe: Callable
    part: Callable | None = None
    errors: tuple = ()
    before: Callable = nothing
    after: Callable = nothing
    left: Callable = nothing
    needs_store: bool = False


@dataclass
class Door:
    is_open: bool = False

    @command
    def open(self) -> None:
        self.is_open = True

    @command(when=lambda self: self.is_open)
    def enter(self) -> None:
        pass

    @query
    def get(self) -> bool:
        return self.is_open


async def soon(call, seconds=1.0):
    """Limit a call that has no timeout of its own."""
    async with asyncio.timeout(seconds):
        await call


async def inside(block, body=nothing):
    async with block:
        await body()


async def until_run(start, body=nothing):
    """Make a call that never returns, and cancel it after one run of its job."""
    has_run = asyncio.get_running_loop().create_future()

    async def job(*_):
        await body()
        if not has_run.done():
            has_run.set_result(None)

    call = asyncio.ensure_future(start(job))
    try:
        await asyncio.wait([call, has_run], return_when=asyncio.FIRST_COMPLETED)
        await asyncio.sleep(0.1)  # the call records the run
    finally:
        call.cancel()
    with suppress(asyncio.CancelledError):
        await call


def lock(at, body=nothing, timeout=None):
    return inside(at.handle.lock(at.name, timeout=timeout, ttl=at.ttl), body)


def run_once(at, body=nothing):
    return at.handle.run_exclusively(at.name, lambda _: body(), ttl=at.ttl)


def run_periodically(at, body=nothing):
    return until_run(partial(at.handle.run_exclusively, at.name, every=1, ttl=at.ttl), body)


async def find_lock_keys(at):
    """Only the key-value store has them. Elsewhere a lock ends with its lease."""
    if not at.has_store:
        return []
    own = f'@locks/{at.name}', f'@waiting/{sha256(at.name.encode()).hexdigest()}'
    items = (await at.handle.query('range', {'prefix': '@'}))['items']
    return [each['key'] for each in items if each['key'] == own[0] or own[1] in each['key']]


async def count_held_permits(at):
    return 1 - await at.part.free()


async def fill_barrier(at):
    await asyncio.sleep(TTL + 1)  # the dead have left; the survivors still count
    missing = 3 - await at.part.waiting()
    await asyncio.gather(*(at.part.wait(timeout=3) for _ in range(missing)))


async def put(at, count=1):
    for _ in range(count):
        await at.part.put(1, keep=3600)


async def feed_workers(at):
    """One job at a time. A worker could otherwise take them all before it is cancelled."""
    for _ in range(3):
        await put(at)
        await asyncio.sleep(1)


async def drain(at):
    with suppress(TimeoutError):
        while True:
            await inside(at.part.take(timeout=5))


async def count_taken(at):
    return (await at.part.sizes()).taken


async def put_and_work(at):
    await put(at)
    await soon(until_run(at.part.work))


async def put_and_take(at):
    await put(at)
    await inside(at.part.take(timeout=0))


async def put_and_wait(at, _=None):
    await at.part.wait(await at.part.put(1, keep=3600))


@dataclass(frozen=True)
class SameJob:
    """Equals every other one, so that two callers in one process may share a schedule's name."""

    function: Callable = field(compare=False)

    async def __call__(self, due):
        await self.function(due)


def run_schedule(at, body=nothing):
    retry = Retry(delay=0.1)  # a schedule has one run at a time, so the survivor needs that one
    return until_run(
        lambda job: at.part.run(Schedule('job', '@yearly', SameJob(job), retry=retry), ttl=at.ttl),
        body,
    )


async def add_and_trigger(at):
    """Leave a schedule without an owner, and with a waiting run."""
    with suppress(TimeoutError):
        await soon(run_schedule(at), 0.5)
    await at.part.trigger('job')


async def keep_triggering(at):
    while True:
        with suppress(LookupError):
            await at.part.trigger('job')
        await asyncio.sleep(0.5)


async def own_and_run(at):
    async def until_owned():
        while await find_owner(at) is None:  # noqa: ASYNC110
            await asyncio.sleep(0.05)

    await at.part.trigger('job')
    await soon(run_schedule(at, until_owned))


async def find_owner(at):
    return (await at.part.schedules())['job'].host


async def find_owner_or_worker(at):
    return await find_owner(at) or (await at.part.runs.sizes()).taken


async def until_true(results):
    async for result in results:
        if result:
            return
    raise AssertionError('the watch has ended')


def watch_door(at, _=None, timeout=None):
    return until_true(at.handle.watch(with_timeout(at.part.get, timeout)))


def watch_key(at, _=None, timeout=None):
    return until_true(at.handle.watch_query('get', {'key': at.name}, timeout=timeout))


async def write_key(at):
    for _ in range(5):  # a watch that has not reached the cluster yet begins "from now on"
        await at.handle.execute('put', {'key': at.name, 'value': True})
        await asyncio.sleep(1)


try_lock = partial(lock, timeout=0)

CALLS = [
    Row('lock', lock, try_lock, errors=(LockLost,), left=find_lock_keys),
    Row(
        'lock(timeout=5)',
        partial(lock, timeout=5),
        try_lock,
        errors=(LockLost, TimeoutError),
        left=find_lock_keys,
    ),
    Row('run_exclusively', run_once, lambda at: soon(run_once(at)), left=find_lock_keys),
    Row(
        'run_exclusively(every=1)',
        run_periodically,
        lambda at: soon(run_periodically(at), 1.5),
        left=find_lock_keys,
    ),
    Row(
        'lease',
        lambda at, body: inside(at.handle.lease(ttl=at.ttl), body),
        lambda at: soon(inside(at.handle.lease())),
        errors=(LeaseLost,),
    ),
    Row(
        'Semaphore.acquire',
        lambda at, body: inside(at.part.acquire(ttl=at.ttl), body),
        lambda at: inside(at.part.acquire(timeout=0)),
        part=lambda: Semaphore(1),
        errors=(LeaseLost,),
        left=count_held_permits,
    ),
    Row(
        'Group.join',
        lambda at, body: inside(at.part.join('member', 1, ttl=at.ttl), body),
        lambda at: inside(at.part.join('member', 1, timeout=0)),
        part=Group[int],
        errors=(LeaseLost,),
        left=lambda at: at.part.members(),
    ),
    Row(
        'Barrier.wait',
        lambda at, _: at.part.wait(ttl=at.ttl),
        lambda at: asyncio.gather(*(at.part.wait(timeout=1) for _ in range(3))),
        part=lambda: Barrier(3),
        errors=(LeaseLost,),
        after=fill_barrier,
        left=lambda at: at.part.waiting(),
    ),
    Row(
        'Queue.work',
        lambda at, body: until_run(partial(at.part.work, ttl=at.ttl), body),
        put_and_work,
        part=Queue[int],
        before=put,
        after=feed_workers,
        left=count_taken,
    ),
    Row(
        'Queue.take',
        lambda at, body: inside(at.part.take(ttl=at.ttl), body),
        put_and_take,
        part=Queue[int],
        errors=(LeaseLost,),
        before=put,
        after=partial(put, count=3),
        left=count_taken,
    ),
    Row(
        'Queue.wait',
        put_and_wait,
        lambda at: soon(asyncio.gather(put_and_wait(at), inside(at.part.take()))),
        part=Queue[int],
        after=drain,
    ),
    Row(
        'Queue.put',
        lambda at, _: put(at, 2),
        lambda at: with_timeout(at.part.put, 0)(1),
        part=lambda: Queue[int](max_size=1),
        after=drain,
    ),
    Row(
        'Cron.run',
        run_schedule,
        own_and_run,
        part=Cron,
        before=add_and_trigger,
        after=keep_triggering,
        left=find_owner_or_worker,
    ),
    Row(
        'conditional command',
        lambda at, _: at.part.enter(),
        lambda at: with_timeout(at.part.enter, 0)(),
        part=Door,
        after=lambda at: at.part.open(),
    ),
    *(
        Row(
            f'watch(with_timeout(query, {timeout}))',
            partial(watch_door, timeout=timeout),
            lambda at: soon(watch_door(at)),
            part=Door,
            errors=(ClusterError,) if timeout is None else (),
            after=lambda at: at.part.open(),
        )
        for timeout in (None, 3600, math.inf)
    ),
    Row(
        'watch_query(timeout=3600)',
        partial(watch_key, timeout=3600),
        lambda at: soon(watch_key(at)),
        after=write_key,
        needs_store=True,
    ),
    Row(
        'watch(prefix)',
        lambda at, _: until_true(at.handle.watch(at.name)),
        lambda at: soon(until_true(at.handle.watch(at.name, since=1))),
        after=write_key,
        needs_store=True,
    ),
]
