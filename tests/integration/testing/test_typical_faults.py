"""Each typical fault of a program is found by a documented tool, whose message names the fault."""

import re
from collections.abc import Callable
from functools import partial
from itertools import count
from random import Random
from typing import Any

import pytest

from consensual.testing import (
    History,
    Model,
    NotDone,
    Outcome,
    Raised,
    Simulation,
    check,
    draw_schedule,
    outcome_of,
    schedule_faults,
)
from consensual.testing.faults import Isolate
from consensual.testing.hash_order import find_difference
from consensual.testing.invariants.liveness import check_recovery
from tests.integration.testing import ticket_shop as shop


class Orders(Model[int]):
    """The shop as its customers see it: the number of tickets that are left."""

    def init(self) -> int:
        return shop.Tickets().left

    def step(self, left: int, request: Any) -> tuple[int, Any]:
        match request:
            case ('buy', number) if number > left:
                return left, Raised('sold out')
            case ('buy', number):
                return left - number, left - number
            case ('count',):
                return left, left
        self.refuse(request)

    def allows(self, request: Any, expected: Any, output: Any) -> bool:
        """Errors are equal if they have the same type: their texts contain positions in the log."""
        return type(expected) is type(output) is Raised or super().allows(request, expected, output)


def outcome(error: BaseException) -> Outcome:
    return NotDone(str(error)) if isinstance(error, shop.NotSold) else outcome_of(error)


def sell(make_tickets: type[shop.Tickets], make_client: type[shop.Client], seed: int) -> None:
    """Let customers buy and count tickets on all nodes, during random faults."""
    with Simulation(make_tickets, seed=seed, snapshot_every=10, timeout=0.5) as simulation:
        simulation.start_cluster(3)
        history = History(lambda: simulation.now, outcome_of=outcome)
        random, orders = Random(seed), count()
        schedule_faults(simulation, draw_schedule(random, simulation.names, seconds=10))
        for _ in range(40):
            if nodes := simulation.running:
                node = random.choice(nodes)
                client = make_client(node.cluster)
                number, tickets = next(orders), random.choice((1, 1, 3))
                request, call = random.choice(
                    [
                        (('buy', tickets), partial(client.buy, f'order {number}', tickets)),
                        (('count',), client.count),
                    ]
                )
                node.call(history.record(number, request, call()))
            simulation.run(0.25)
        check_recovery(simulation)
        simulation.check()
        result = check(history, Orders())
        assert result.is_linearizable, result


def sell_without_replies(
    make_tickets: type[shop.Tickets], make_client: type[shop.Client], seed: int
) -> None:
    """An order reaches the leader, but its node hears nothing until the call has timed out.

    The random faults of `sell` bring that about in only one of twenty seeds.
    """
    with Simulation(make_tickets, seed=seed, timeout=0.5) as simulation:
        node = next(each for each in simulation.start_cluster(3) if each is not simulation.leader)
        history = History(lambda: simulation.now, outcome_of=outcome)
        client = make_client(node.cluster)
        node.call(history.record(0, ('buy', 1), client.buy('first', 1))).result()
        simulation.run(0.25)
        Isolate(node.name, 0.55, 'in').inject(simulation)
        node.call(history.record(1, ('buy', 1), client.buy('second', 1))).result()
        result = check(history, Orders())
        assert result.is_linearizable, result


def print_lists(_: type[shop.Tickets], make_client: type[shop.Client], __: int) -> None:
    """A node is paused while it prints a list, and its second page arrives after the next list."""
    delays = iter((0.0, 2.0))
    with Simulation(shop.Tickets) as simulation:
        _, n2, n3 = simulation.start_cluster(3)
        printer = shop.Printer(
            lambda print_page: simulation.timeline.call_later(next(delays, 0.0), print_page)
        )
        n2.call(make_client(n2.cluster).print_list(printer))
        simulation.run(0.3)
        n2.pause(3.0)
        n3.call(make_client(n3.cluster).print_list(printer))
        simulation.run(5.0)
        assert printer.pages == [0, 0, 1, 2]


def follow_orders(_: type[shop.Tickets], make_client: type[shop.Client], seed: int) -> None:
    """A board follows the orders, through changing nodes."""
    board: list[str] = []
    with Simulation(shop.Tickets, seed=seed) as simulation:
        simulation.start_cluster(3)
        for number in range(10):
            node = simulation.running[number % 3]
            node.call(make_client(node.cluster).buy(f'order {number}', 1)).result()
            if number % 3 != 1:
                node.call(make_client(node.cluster).show(board)).result()
        missed = [f'order {number}' for number in range(10) if f'order {number}' not in board]
        assert not missed, f'the board missed {missed}'


def find_order_of_set(make_tickets: type[shop.Tickets], *_: Any) -> None:
    """Do what the pytest plugin does after a test."""
    sell(make_tickets, shop.Client, seed=0)
    difference = find_difference()
    assert difference is None, difference


QUICK = shop.WallClock, shop.StaleRead, shop.NoToken, shop.MissedChange
"""Faults that are looked for in each run. Together, the others take longer."""

SEEDS = 20
"""With a busy processor, this number of runs takes less than a minute."""

FAULTS = [
    (sell, shop.WallClock, r'not deterministic.* calls time\(\) in ticket_shop.py, line \d+'),
    (sell, shop.RandomValue, r'not deterministic.* calls Random\.\w+\(\) in ticket_shop.py, line'),
    (sell, shop.GlobalVariable, r'not deterministic.* uses the global variable [\w.]*\.SOLD'),
    (sell, shop.ForgottenField, r'does snapshot\(\) return the whole state'),
    (sell, shop.HalfChange, r'raised ValueError: sold out, but had already changed the state'),
    (
        sell_without_replies,
        shop.Unprotected,
        r'took effect too often \(\d extra\)\. Does the application repeat',
    ),
    (
        sell,
        shop.UnknownIsFailure,
        r'recorded as not done\. Does the application treat OutcomeUnknown',
    ),
    (sell, shop.StaleRead, r'a stale read: .* Attributes of a replicated object'),
    (sell, shop.LocalRead, r"a stale read: .* queries with consistency='local'"),
    (print_lists, shop.NoToken, r"n2 was still .* lock 'printer' .* must reject any token lower"),
    (follow_orders, shop.MissedChange, r"the board missed \['order 1'"),
    (find_order_of_set, shop.OrderOfSet, r'Does it use the order of a set\?'),
]
"""A test of the program, a wrong variant, and what the error says about it."""


@pytest.mark.parametrize(
    ('test', 'variant', 'message'),
    [
        pytest.param(*row, id=row[1].__name__, marks=() if row[1] in QUICK else pytest.mark.more)
        for row in FAULTS
    ],
)
def test_fault_is_found_and_named(
    test: Callable[[Any, Any, int], None], variant: type, message: str
) -> None:
    is_object = issubclass(variant, shop.Tickets)
    parts = (variant, shop.Client) if is_object else (shop.Tickets, variant)
    with pytest.raises(AssertionError) as caught:  # noqa: PT012 - the first seed that finds it
        for seed in range(SEEDS):
            test(*parts, seed)
    text = '\n'.join([str(caught.value), *getattr(caught.value, '__notes__', ())])
    assert re.search(message, text), text


@pytest.mark.parametrize(
    'test', [sell_without_replies, print_lists, follow_orders, find_order_of_set]
)
def test_program_without_faults_passes(test: Callable[[Any, Any, int], None]) -> None:
    """`find_order_of_set` includes `sell`."""
    test(shop.Tickets, shop.Client, 0)


@pytest.mark.more
@pytest.mark.parametrize('seed', range(1, SEEDS))
def test_program_without_faults_passes_with_all_seeds(seed: int) -> None:
    sell(shop.Tickets, shop.Client, seed)
