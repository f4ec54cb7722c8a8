"""`Worker`: callers that retry, are cancelled, swallow a cancellation, or fail in their cleanup."""

import asyncio
import types
from collections.abc import Callable, Coroutine, Generator, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from random import Random
from typing import Any

from msgspec import Struct

from consensual import ClusterError, command, prepare, with_timeout
from consensual._host import timeouts
from consensual.collections import Barrier, Counter, Group, List, Queue, Semaphore
from consensual.raft.calls.holding import CLEANUP_TIME
from tests.soak.journal import Activity, Journal, OnPurpose

PERMITS = 2
TTL = 2.0

CAPACITIES = {'take': 1, 'permit': PERMITS, 'lock': 1, 'join': 1, 'run': 1}
"""The activities that have a body, and how many may be in it at a time. A 'run' is of a job."""

TOPICS = (
    ('put', 'take'),
    ('permit',),
    ('lock',),
    ('join',),
    ('job',),
    ('barrier',),
    ('add', 'get', 'watch'),
    ('append', 'confirm'),
    ('bulk',),
)
"""All kinds of calls. Those of one topic need each other."""


@dataclass
class World:
    """The replicated object."""

    jobs: Queue[str] = field(default_factory=lambda: Queue(max_size=8, max_attempts=None))
    permits: Semaphore = field(default_factory=lambda: Semaphore(PERMITS))
    group: Group[str] = field(default_factory=Group)
    barrier: Barrier = field(default_factory=lambda: Barrier(2))
    counter: Counter = field(default_factory=Counter)
    ledger: List[str] = field(default_factory=List)

    @command(when=lambda self, length: length == 0 or self.ledger.data[length - 1])
    def confirm(self, length: int) -> int:
        """Return `length`. The condition raises on a node whose ledger is shorter."""
        return length


class News(Struct):
    """What workers tell each other outside of the cluster: the ledger has at least this length."""

    length: int = 0


class Calls:
    """Makes the calls that are spelled alike on async and blocking handles.

    handle: a cluster or a client, in either form.
    world: its `World`, or the proxy for that. None with the key-value store, which has only locks.
    bulk_size: the most commands of a bulk call.
    """

    def __init__(
        self, handle: Any, world: Any, journal: Journal, random: Random, news: News, bulk_size: int
    ) -> None:
        self.handle = handle
        self.world = world
        self.journal = journal
        self.random = random
        self.news = news
        self._bulk_size = bulk_size

    def make(self, activity: Activity) -> Any:
        """Return what the method for this activity returns: perhaps a context manager."""
        world = self.world
        choice = self.random.choice
        seconds = choice((0.3, 1.0, 5.0))
        holding = {'ttl': TTL, 'timeout': choice((0.0, 0.5, 4.0, 4.0))}
        methods: dict[str, Callable[[], Any]] = {
            'put': lambda: with_timeout(world.jobs.put, seconds)(
                activity.id, delay=choice((0.0, 0.5))
            ),
            'add': lambda: with_timeout(world.counter.add, seconds)(1),
            'get': lambda: with_timeout(world.counter.get, seconds)(),  # noqa: PLW0108 - may be None
            'append': lambda: with_timeout(world.ledger.append, seconds)(activity.id),
            'confirm': lambda: with_timeout(world.confirm, seconds)(self.news.length),
            'barrier': lambda: world.barrier.wait(ttl=TTL, timeout=seconds),
            'take': lambda: world.jobs.receive(**holding),
            'permit': lambda: world.permits.acquire(**holding),
            'join': lambda: world.group.join('one', activity.id, **holding),
            'lock': lambda: self.handle.lock('one', **holding),
        }
        return methods[activity.kind]()

    @contextmanager
    def bulk(self, activity: Activity) -> Iterator[Any]:
        """Yield a bulk call, and record what it knows in the end."""
        activity.size = activity.unsure = self.random.randint(1, self._bulk_size)
        self.journal.write(activity)
        append = prepare(self.world.ledger.append)
        commands = (append(f'{activity.id}/{number}') for number in range(activity.size))
        call = self.handle.execute_many(commands, timeout=self.random.choice((1.5, 5.0)))
        try:
            yield call
        finally:
            activity.applied, activity.unsure = call.applied, len(call.unknown)

    def sample_work(self) -> float:
        """Return the seconds that a body takes. Some need a renewal of their lease."""
        return self.random.choice((0.02, 0.02, 0.3, 0.3, TTL * 1.2))


class Worker(Calls):
    """The callers of one process with an event loop."""

    async def run(self, kinds: Sequence[str], goes_on: Callable[[], bool], pause: float) -> None:
        """Repeat each kind of call while `goes_on()`, with up to `pause` seconds in between."""
        if 'watch' in kinds:
            self._counts = self.handle.watch(self.world.counter.get)

        async def repeat(kind: str) -> None:
            while goes_on():
                task = asyncio.create_task(self._call(kind))
                if kind == 'job':  # it never returns, so shut it down as the guide says
                    await asyncio.wait([task], timeout=self.random.uniform(1.0, 20.0))
                    task.cancel()
                await asyncio.wait([task])
                retries = not task.cancelled() and task.result().status in ('lost', 'unknown')
                await asyncio.sleep(0.05 if retries else self.random.random() * pause)

        await asyncio.gather(*map(repeat, kinds))

    async def _call(self, kind: str) -> Activity:
        with self.journal.call(kind) as activity:
            if kind != 'job' and self.random.random() < 0.15:
                await _cancel_somewhere(self._act(activity, is_cancelled=True), self.random)
            else:
                await self._act(activity, is_cancelled=False)
        return activity

    async def _act(self, activity: Activity, *, is_cancelled: bool) -> None:
        match activity.kind:
            case 'job':
                await self.handle.run_exclusively(
                    'job', self._run_job, every=0.5, ttl=TTL, grace=CLEANUP_TIME
                )
            case 'bulk':
                with self.bulk(activity) as call:
                    async for outcome in call:
                        activity.results += (outcome.result(),)
            case 'watch':
                async with timeouts.timeout(3.0):
                    activity.value = await anext(self._counts)
            case 'append':
                try:
                    activity.value = await self.make(activity)
                except ClusterError:  # nothing was done, so the same item may be sent again
                    activity.value = await self.make(activity)
                self.news.length = max(self.news.length, activity.value + 1)
            case kind if kind in CAPACITIES:
                async with self.make(activity) as held:
                    with self.journal.body(activity, held):
                        await self._work(activity, may_hang=not is_cancelled)
            case _:
                activity.value = await self.make(activity)

    async def _run_job(self, token: int) -> None:
        activity = self.journal.begin('run')
        with self.journal.body(activity, token):
            await self._work(activity, may_hang=True)

    async def _work(self, activity: Activity, *, may_hang: bool) -> None:
        """Take some time, and react to a cancellation in any of the ways that real code does.

        may_hang: a cancellation comes from the library, which has to repeat it.
        """
        try:
            await asyncio.sleep(self.sample_work())
        except asyncio.CancelledError:
            activity.cancelled = self.journal.clock()
            match self.random.choice(('end', 'clean up', 'raise', 'return', 'return', 'hang')):
                case 'clean up':
                    await asyncio.sleep(0.1)
                case 'raise':
                    raise OnPurpose from None
                case 'return':
                    return
                case 'hang' if may_hang:
                    await asyncio.sleep(3 * CLEANUP_TIME)
            raise
        if self.random.random() < 0.05:
            raise OnPurpose


@types.coroutine
def _cancel_somewhere(
    work: Coroutine[Any, Any, None], random: Random
) -> Generator[Any, None, None]:
    """Run `work`, and cancel the task at a random one of its `await`s.

    A timer would miss those that take no time, and the moment in which a result is ready.
    """
    task: Any = asyncio.current_task()
    remaining = random.choice((1, random.randint(1, 10)))
    error: BaseException | None = None
    while True:
        try:
            future = work.send(None) if error is None else work.throw(error)
        except StopIteration:
            return
        remaining = remaining - 1
        error = None
        if remaining == 0:
            if future is not None and random.random() < 0.5:
                future.add_done_callback(lambda _: task.cancel())  # runs before the task wakes
            else:
                task.get_loop().call_soon(task.cancel)
        try:
            yield future
        except BaseException as thrown:  # noqa: BLE001 - passed on to `work`
            error = thrown


class FinalState(Struct, frozen=True):
    """The state after all callers have ended. `held` names what has not become free."""

    counter: int
    ledger: list[str]
    held: list[str]


async def read_final_state(client: Any, journal: Journal) -> FinalState:
    """Finish the remaining jobs, and read the state. The workers' handles must still be open."""
    world: World = client.object(World)
    deadline = journal.clock() + 60.0
    while (held := await _find_held(client, world)) and journal.clock() < deadline:
        with journal.call('take') as activity:
            async with world.jobs.receive(timeout=0.5) as delivery:
                with journal.body(activity, delivery):
                    pass
    ledger: list[str] = []
    while page := await world.ledger.copy(len(ledger), len(ledger) + 20_000):
        ledger += page
    return FinalState(await world.counter.get(), ledger, held)


async def _find_held(client: Any, world: World) -> list[str]:
    sizes = await world.jobs.sizes()
    if sizes.ready or sizes.delayed or sizes.taken:
        return [repr(sizes)]
    is_held = {
        'permits': await world.permits.free() != PERMITS,
        'barrier': await world.barrier.waiting() > 0,
        'group': bool(await world.group.members()),
    }
    return [name for name in is_held if is_held[name]] + await _find_held_locks(client, 1.0)


async def read_final_store(client: Any) -> FinalState:
    """Read a key-value store. Within `TTL`, nothing must be left of the callers, even dead ones."""
    await asyncio.sleep(TTL + 1.0)
    held = [each['key'] for each in (await client.query('range', {'prefix': ''}))['items']]
    held += [f'lease {each}' for each in (await client.query('leases'))['leases']]
    return FinalState(0, [], held + await _find_held_locks(client, 0.0))


async def _find_held_locks(client: Any, timeout: float) -> list[str]:
    held = []
    for name in 'one', 'job':
        try:
            async with client.lock(name, timeout=timeout):
                pass
        except TimeoutError:
            held.append(f'lock {name}')
    return held
