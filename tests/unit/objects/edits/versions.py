"""Versions of a shop in files of their own, and simulated clusters that run them."""

import sys
from contextlib import contextmanager
from importlib import import_module, invalidate_caches
from itertools import count

import pytest

from consensual.testing import Simulation

SHOP = """
from dataclasses import asdict, dataclass, field

from consensual import command, context, query

from . import taxes
from .discounts import *
from .prices import RATE

RATES = {'card': 1}
RATES.update(cash=1)


def surcharge():
    from .fines import FINE

    return FINE


@dataclass
class Bill:
    amount: int
    tip: int = 0

    def __post_init__(self):
        self.amount += 0

    def describe(self):
        return 'bill'


@dataclass
class Shop:
    fees: int = 0
    padding: str = ''

    @command
    def pay(self, amount: int = 0) -> str:
        fee = 1 * RATE * RATES['cash'] + surcharge() + taxes.vat() + DISCOUNT + self.rounding()
        self.fees += Bill(fee).amount * len(asdict(Bill(0))) // 2
        return 'paid'

    def rounding(self):
        return 0  # cents

    @command
    def pay_later(self, seconds: float) -> None:
        context().call_later(seconds, self.pay)

    @command
    def refund(self) -> None:
        self.fees -= 1

    @command
    def pad(self, size: int) -> None:
        self.padding = 'x' * size

    @query
    def total(self) -> int:
        return self.fees


class Machine:
    def __init__(self):
        self.fee = 1
        self.fees = 0
        self.processors = {'pay': self.pay, 'tip': lambda _: self.pay(1)}

    def pay(self, _):
        self.fees += self.fee

    def reset(self):
        self.fees = 0

    def snapshot(self):
        return self.fees

    def restore(self, value):
        self.fees = value
"""

FILES = {
    '__init__': '',
    'shop': SHOP,
    'routes': 'TITLE = 1',
    'prices': 'RATE = 1',
    'fines': 'FINE = 0',
    'discounts': 'DISCOUNT = 0',
    'taxes': 'def vat():\n    return 0  # per cent',
}

DEARER = 'fee = 1 *', 'fee = 5 *'
REFACTORED = 'fee = 1 *', 'fee = (0 + 1) *'
FLAGGED = 'fee = 1 *', "fee = (5 if 'dear' in context().changes else 1) *"
REWORDED = "'paid'", "'Thank you.'"
COMMENTED = '# cents', '# pence'

_numbers = count()


@pytest.fixture
def version(tmp_path, monkeypatch):
    """Import the shop with some edits, each a pair of the old and the new text."""
    monkeypatch.syspath_prepend(tmp_path)
    prefix = 'edited_shop_'

    def load(*edits):
        package = tmp_path / f'{prefix}{next(_numbers)}'
        package.mkdir()
        files = FILES
        for old, new in edits:
            assert sum(text.count(old) for text in files.values()) == 1
            files = {name: text.replace(old, new) for name, text in files.items()}
        for name, text in files.items():
            (package / f'{name}.py').write_text(text)
        invalidate_caches()
        import_module(f'{package.name}.routes')
        return import_module(f'{package.name}.shop')

    yield load
    for name in [name for name in sys.modules if name.startswith(prefix)]:
        del sys.modules[name]


@contextmanager
def running(machine, size, **options):
    """Not watched, because the simulator would report what the nodes themselves must notice."""
    options |= {'heartbeat': 0.4, 'is_watched': False, 'is_traced': False}
    with Simulation(machine, **options) as simulation:
        simulation.start_cluster(size)
        yield simulation


def call(node, name, *arguments):
    return node.call(getattr(node.machine, name)(*arguments)).result()


def prevent_agreed_snapshots(simulation):
    """Make the state so large that a stop takes no snapshot, and leaves a replay."""
    call(simulation.leader, 'pad', 600_000)


def stop(*nodes):
    for stopping in [node.stop() for node in nodes]:
        stopping.result()


def deploy(simulation, machine, *nodes, **options):
    """Start a version on some nodes, or on all. Those that are still running are killed."""
    for node in nodes or simulation:
        node.restart_with(machine, **options)
    simulation.run(6)


def totals(nodes):
    """Return what each node answers, or the name of the error that has stopped it."""
    return [
        node.status.failure.partition(':')[0] if node.status.failure else call(node, 'total')
        for node in nodes
    ]
