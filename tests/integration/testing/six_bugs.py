"""Six small applications, each in a wrong and a right form, with tests like those of the manual.

`python -m tests.integration.testing.six_bugs` prints how soon Hypothesis finds each bug.
"""

# ruff: noqa: T201 - it prints its findings

import argparse
import asyncio
import logging
import time
from collections.abc import Callable, Coroutine, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from hypothesis import Phase, given, seed, settings
from hypothesis import strategies as st

from consensual import Client, OutcomeUnknown, command, context, query
from consensual.collections import Queue, Retry
from consensual.testing import (
    Call,
    History,
    Simulation,
    check,
    is_from_fault,
    models,
    schedule_faults,
)
from consensual.testing.faults.schedules import Schedule
from consensual.testing.invariants.liveness import check_recovery
from consensual.testing.strategies import schedules

AsyncFunction = Callable[..., Coroutine[Any, Any, Any]]
WORKERS = 'w1', 'w2'


@dataclass
class Account:
    balance: int = 0

    @command
    def add(self, amount: int) -> int:
        self.balance += amount
        return self.balance

    @query
    def get(self) -> int:
        return self.balance


# 1. A payment is repeated after `OutcomeUnknown`.


@dataclass
class Payments(Account):
    paid: list[int] = field(default_factory=list)

    @command
    def pay(self, order: int) -> None:
        if order not in self.paid:
            self.paid.append(order)
            self.balance += 1


async def pay_without_an_id(account: Payments, _: int) -> object:
    while True:
        with suppress(OutcomeUnknown):
            return await account.add(1)


async def pay_with_an_id(account: Payments, order: int) -> object:
    while True:
        with suppress(OutcomeUnknown):
            return await account.pay(order)


# 2. A caller reads, and then writes.


class Points(Account):
    @command
    def set(self, balance: int) -> None:
        self.balance = balance


async def read_then_write(account: Points, _: int) -> None:
    await account.set(await account.get() + 1)


async def add_in_one_command(account: Account, _: int) -> None:
    await account.add(1)


# 3. The holder of a lock numbers invoices in a database outside of the cluster.


class Invoices:
    def __init__(self) -> None:
        self.numbers: list[int] = []
        self.token = 0

    def count(self, token: int) -> int:
        self.token = max(self.token, token)
        return len(self.numbers)

    def add(self, number: int, _: int, /) -> None:
        self.numbers.append(number)


class FencedInvoices(Invoices):
    def add(self, number: int, token: int, /) -> None:
        if token >= self.token:
            self.numbers.append(number)


async def write_invoices(invoices: Invoices, token: int) -> None:
    while True:
        count = await asyncio.to_thread(invoices.count, token)
        await asyncio.to_thread(invoices.add, count + 1, token)


# 4. A job sends a parcel.


async def ship_without_a_key(parcels: list[str], order: str) -> None:
    parcels.append(order)
    await asyncio.sleep(0.5)  # the carrier's response


async def ship_with_a_key(parcels: list[str], order: str) -> None:
    if order not in parcels:
        parcels.append(order)
    await asyncio.sleep(0.5)


# 5. A balance must include all completed payments.


async def read_the_attribute(account: Account) -> int:
    return account.balance


async def read_by_a_query(account: Account) -> int:
    return await account.get()


# 6. A command notes its time.


@dataclass
class WithLocalTime(Account):
    changed_at: float = 0.0

    def now(self) -> float:
        return time.time()

    @command
    def add(self, amount: int) -> int:
        self.changed_at = self.now()
        self.balance += amount
        return self.balance


class WithClusterTime(WithLocalTime):
    def now(self) -> float:
        return context().time


# The tests.


def check_calls(calls: Iterable[Call[Any]], schedule: Schedule) -> None:
    """Only a fault may make a call raise."""
    for call in calls:
        if not (schedule and is_from_fault(call.error)):
            call.result()


def count_effects(cls: type[Account], pay: AsyncFunction, schedule: Schedule) -> None:
    """The pattern of docs/tutorial/replicated-object.md."""
    with Simulation(cls, timeout=0.2) as simulation:
        simulation.start_cluster(3)
        schedule_faults(simulation, schedule)
        calls: list[Any] = []
        for _ in range(4):
            for node in simulation.running:
                calls.append(node.call(pay(node.machine, len(calls))))
            simulation.run(0.3)
        check_recovery(simulation)
        check_calls(calls, schedule)
        served = sum(call.error is None for call in calls)
        balance = max(node.machine.balance for node in simulation)
        assert balance >= served, 'a payment is lost'
        assert balance <= len(calls), 'a payment is repeated'


def check_history(read: AsyncFunction, schedule: Schedule) -> None:
    """The pattern of docs/tutorial/testing.md, with faults from Hypothesis."""
    with Simulation(Account, timeout=0.2) as simulation:
        simulation.start_cluster(3)
        history = History(lambda: simulation.now)
        schedule_faults(simulation, schedule)
        calls: list[Call[Any]] = []
        for _ in range(4):
            for node in simulation.running:
                reading = history.record(node.name, ('get',), read(node.machine))
                adding = history.record(node.name, ('add', 1), node.machine.add(1))
                calls += [node.call(reading), node.call(adding)]
            simulation.run(0.3)
        check_recovery(simulation)
        check_calls(calls, schedule)
        result = check(history, models.Counter())
        assert result.is_linearizable, result


def pause_a_holder(cls: type[Invoices], schedule: Schedule, moment: float) -> None:
    """The pattern of docs/guides/random-tests.md."""
    invoices = cls()

    async def main(client: Client) -> None:
        await client.run_exclusively('invoices', partial(write_invoices, invoices), ttl=0.5)

    with Simulation(Account, timeout=0.2) as simulation:
        simulation.start_cluster(3)
        workers = [simulation.client(name, main=main) for name in WORKERS]
        schedule_faults(simulation, schedule)
        simulation.run(moment)
        for worker in workers:
            worker.pause(1)
            simulation.run(1)
        check_recovery(simulation)
        assert simulation.handler_errors == []
        assert simulation.run_until(lambda: bool(invoices.numbers))
        assert len(invoices.numbers) == len({*invoices.numbers}), 'a number is used twice'


def kill_a_worker(ship: AsyncFunction, schedule: Schedule) -> None:
    """The pattern of docs/tutorial/service.md."""
    parcels: list[str] = []

    async def main(client: Client) -> None:
        await client.object(Queue[str]).work(partial(ship, parcels), ttl=1, retry=Retry(delay=0.1))

    with Simulation(Queue[str], timeout=0.2) as simulation:
        simulation.start_cluster(3)
        for name in WORKERS:
            simulation.client(name, main=main)
        api = simulation.client('api')
        queue = api.object(Queue[str])
        schedule_faults(simulation, schedule)
        calls = {}
        for order in 'abc':
            calls[order] = api.call(queue.put(order))
            simulation.run(0.2)
        simulation.clients['w1'].crash()
        check_recovery(simulation)
        simulation.run(2)  # the killed worker's jobs return to the queue
        check_calls(calls.values(), schedule)
        assert simulation.handler_errors == []
        accepted = {order for order, call in calls.items() if call.error is None}
        assert simulation.run_until(lambda: accepted <= {*parcels})
        assert len(parcels) == len({*parcels}), 'a parcel is sent twice'


@dataclass(frozen=True)
class Bug:
    """The tests of both forms, a part of the failure's text, and the strategies for the tests."""

    wrong: Callable[..., None]
    right: Callable[..., None]
    message: str
    strategies: tuple[st.SearchStrategy[Any], ...] = (schedules(seconds=1),)


BUGS = {
    'repeat': Bug(
        partial(count_effects, Payments, pay_without_an_id),
        partial(count_effects, Payments, pay_with_an_id),
        'a payment is repeated',
    ),
    'read-then-write': Bug(
        partial(count_effects, Points, read_then_write),
        partial(count_effects, Points, add_in_one_command),
        'a payment is lost',
    ),
    'no-fencing': Bug(
        partial(pause_a_holder, Invoices),
        partial(pause_a_holder, FencedInvoices),
        'a number is used twice',
        (schedules(seconds=2, most=4), st.floats(0, 1)),
    ),
    'unsafe-job': Bug(
        partial(kill_a_worker, ship_without_a_key),
        partial(kill_a_worker, ship_with_a_key),
        'a parcel is sent twice',
        (schedules(clients=WORKERS, seconds=0.6, most=4),),
    ),
    'stale-read': Bug(
        partial(check_history, read_the_attribute),
        partial(check_history, read_by_a_query),
        'Not linearizable',
    ),
    'not-deterministic': Bug(
        partial(count_effects, WithLocalTime, add_in_one_command),
        partial(count_effects, WithClusterTime, add_in_one_command),
        'is not deterministic',
    ),
}


@dataclass
class Search:
    """The number of examples that passed before the first failure, and the simplest failure."""

    passed: int = 0
    error: AssertionError | None = None
    example: tuple[Any, ...] = ()


def search(
    bug: Bug, *, is_right: bool, number: int, examples: int, shrinks: bool = False
) -> Search:
    """Let Hypothesis test one form of an application, with `number` as its seed."""
    found = Search()
    test = bug.right if is_right else bug.wrong

    @seed(number)
    @settings(
        max_examples=examples,
        phases=[Phase.generate, Phase.shrink] if shrinks else [Phase.generate],
        report_multiple_bugs=False,
        database=None,
        deadline=None,
    )
    @given(st.tuples(*bug.strategies))
    def run(example: tuple[Any, ...]) -> None:
        try:
            test(*example)
        except AssertionError as error:
            found.error, found.example = error, example  # the simplest example runs last
            raise
        if found.error is None:
            found.passed += 1

    try:
        run()
    except AssertionError as error:
        found.error = error
    return found


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument('--only', nargs='+', choices=BUGS, default=BUGS)
    parser.add_argument('--seeds', type=int, default=5)
    parser.add_argument('--examples', type=int, default=200)
    parser.add_argument('--right', action='store_true', help='test the right forms')
    parser.add_argument('--shrink', action='store_true', help='print the simplest examples')
    options = parser.parse_args()
    logging.disable()  # the workers report each fault
    run = partial(search, is_right=options.right, examples=options.examples, shrinks=options.shrink)
    for name in options.only:
        for number in range(options.seeds):
            start = time.process_time()
            found = run(BUGS[name], number=number)
            outcome = f'{found.passed} examples pass'
            if found.error is not None:
                outcome = f'example {found.passed + 1} fails: {str(found.error)[:100]!r}'
            print(f'{name}, seed {number}, {time.process_time() - start:.1f} CPU s: {outcome}')
            if found.error is not None and options.shrink:
                print('   ', *found.example)


if __name__ == '__main__':
    main()
