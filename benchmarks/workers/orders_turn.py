"""Worker: places the orders of `orders` on one system, with its servers in the working directory.

Arguments: SYSTEM PLAN, where PLAN has `seconds`, `callers` and `forms` as JSON. Times of this
process are compared with those of `orders_jobs`, because `monotonic` is the same for all processes.
"""

import asyncio
import json
import os
import signal
import sys
import threading
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, contextmanager, suppress
from functools import partial
from itertools import count
from random import Random
from time import monotonic, process_time

from benchmarks.host import cpu_time_of_tree
from benchmarks.orders_systems import RECORDS, SYSTEMS, Order, Shop, Totals
from benchmarks.process_memory import children_of
from benchmarks.workers import Worker, operations

TIME_LIMIT = 120
"""Seconds for each phase of a turn, in addition to those in which callers place orders."""

MIN_SLOTS = 16
"""The worker runs as many jobs at a time as there are callers, and at least so many."""

WARM_UP = 0.2
"""The share of a measurement's duration for which its load runs beforehand."""

Placed = dict[int, tuple[float, float]]
"""The times at which each order's call began and returned, by its number."""


class Callers:
    """Places orders for random customers and products, and remembers them all."""

    def __init__(self) -> None:
        self.orders: list[Order] = []
        self._numbers = count()
        self._random = Random(0)

    def _make_orders(self, end: float) -> Iterator[Order]:
        """Yield the orders of one caller: at least one."""
        while True:
            order = Order(next(self._numbers), *self._random.choices(range(RECORDS), k=2))
            self.orders.append(order)
            yield order
            if monotonic() >= end:
                return

    async def run_tasks(
        self, place: Callable[[Order], Awaitable[object]], callers: int, seconds: float
    ) -> Placed:
        placed: Placed = {}
        end = monotonic() + seconds

        async def call() -> None:
            for order in self._make_orders(end):
                began_at = monotonic()
                await place(order)
                placed[order.number] = began_at, monotonic()

        await asyncio.gather(*(call() for _ in range(callers)))
        return placed

    async def run_threads(
        self,
        place: Callable[[Order], object],
        pool: ThreadPoolExecutor,
        callers: int,
        seconds: float,
    ) -> Placed:
        placed: Placed = {}
        end = monotonic() + seconds

        def call() -> None:
            for order in self._make_orders(end):
                began_at = monotonic()
                place(order)
                placed[order.number] = began_at, monotonic()

        await asyncio.gather(*(asyncio.wrap_future(pool.submit(call)) for _ in range(callers)))
        return placed


def check_totals(totals: Totals, orders: list[Order]) -> None:
    """Raise `RuntimeError` unless each order has had each of its effects exactly once."""
    expected = Totals(
        bought=dict(Counter(order.customer for order in orders)),
        sold=dict(Counter(order.product for order in orders)),
        parcels={order.number: 1 for order in orders},
        jobs=0,
    )
    wrong = [name for name in Totals._fields if getattr(totals, name) != getattr(expected, name)]
    if wrong:
        raise RuntimeError(f'an effect was lost or repeated; these are wrong: {", ".join(wrong)}')


def find_percentiles(name: str, seconds: list[float]) -> dict[str, float]:
    ordered = sorted(seconds)
    return {f'{name} p{it} ms': 1000 * ordered[len(ordered) * it // 100] for it in (50, 99)}


async def measure(
    run: Callable[[float], Awaitable[Placed]], seconds: float, worker: Worker, servers: list[int]
) -> dict[str, float]:
    """Place orders, wait for their effects, and return the figures by column."""

    def read_cpu_times() -> dict[str, float]:
        return {
            'callers': process_time(),
            'worker': cpu_time_of_tree(worker.process.pid),
            'servers': sum(map(cpu_time_of_tree, servers)),
        }

    before = read_cpu_times()
    began_at = monotonic()
    placed = await run(seconds)
    effects = await asyncio.to_thread(worker.call, 'collect', count=len(placed))
    used = {role: 1e6 * (it - before[role]) / len(placed) for role, it in read_cpu_times().items()}
    if sorted(number for number, _ in effects) != sorted(placed):
        raise RuntimeError('a job was lost, or was committed twice')
    return {
        'per second': len(placed) / (max(time for _, time in effects) - began_at),
        **find_percentiles('order', [end - begin for begin, end in placed.values()]),
        **find_percentiles('effect', [time - placed[number][0] for number, time in effects]),
        **used,
        'all': sum(used.values()),
    }


async def connect(
    stack: AsyncExitStack, shop: Shop, callers: Callers, form: str, number: int
) -> Callable[[float], Awaitable[Placed]]:
    """Return a function that lets this number of callers place orders for so many seconds."""
    if form == 'async':
        return partial(callers.run_tasks, await stack.enter_async_context(shop.connect()), number)
    place = stack.enter_context(shop.connect_blocking())
    pool = stack.enter_context(ThreadPoolExecutor(number))
    return partial(callers.run_threads, place, pool, number)


@contextmanager
def limited(phase: str, seconds: float = 0) -> Iterator[None]:
    """Name a phase that hangs, and kill this process with its servers.

    A thread does that, because the phase may block the event loop, or ignore a cancellation.
    """

    def give_up() -> None:
        print(
            f'{phase} has not ended within {seconds + TIME_LIMIT:g} s', file=sys.stderr, flush=True
        )
        processes = [os.getpid()]
        for process in processes:  # the list grows
            with suppress(OSError):
                processes += children_of(process)
        for process in reversed(processes):
            with suppress(OSError):
                os.kill(process, signal.SIGKILL)

    timer = threading.Timer(seconds + TIME_LIMIT, give_up)
    timer.start()
    try:
        yield
    finally:
        timer.cancel()


async def main(name: str, plan_text: str) -> None:
    plan = json.loads(plan_text)
    shop = SYSTEMS[name]()
    callers = Callers()
    async with AsyncExitStack() as turn:
        with limited(f'{name}: the start of the servers'):
            servers, description = await shop.start(turn)
        print(json.dumps(description))
        for form, number in ((form, it) for it in plan['callers'] for form in plan['forms']):
            load = f'{number} {form} callers'
            async with AsyncExitStack() as stack:
                worker = Worker('orders_jobs', name, shop.address, form, max(number, MIN_SLOTS))
                stack.callback(worker.kill)
                with limited(f'{name}: the start of {load} and their worker'):
                    run = await connect(stack, shop, callers, form, number)
                    await asyncio.to_thread(worker.call, 'collect', count=0)  # it has started
                for seconds in WARM_UP * plan['seconds'], plan['seconds']:
                    with limited(f'{name}: the run of {load}', seconds):
                        figures = await measure(run, seconds, worker, servers.process_ids)
                with limited(f'{name}: the stop of {load} and their worker'):
                    await asyncio.to_thread(worker.call, 'stop')
                    await stack.aclose()
            print(json.dumps([f'{number} {form}', figures]))
        with limited(f'{name}: the check of the totals'):
            check_totals(await shop.read_totals(), callers.orders)
        with limited(f'{name}: the stop of the servers'):
            await turn.aclose()


if __name__ == '__main__':
    operations.run(main(*sys.argv[1:]))
