"""Each tool in the tutorial's table finds its mistakes, and accepts the correct code.

Each mistake is planted in a plain object, behind a feature flag, and inside a part, and gets the
fewest calls that can show it. A caller cannot read flags, so it follows a flagged command's result.
"""

import re
import time
from asyncio import to_thread
from contextlib import closing, contextmanager
from dataclasses import dataclass
from functools import partial

import pytest

from consensual.raft.errors import ProcessorFailed
from consensual.testing import (
    History,
    NotDone,
    Raised,
    Simulation,
    check,
    check_commands,
    is_from_fault,
    models,
    outcome_of,
    settle,
)
from consensual.testing.faults import Isolate
from tests.integration.testing import mistakes, six_bugs
from tests.integration.testing.mistakes import BANKS, FLAG
from tests.support.pages import ROOT

pytestmark = pytest.mark.more


@dataclass
class Cell:
    """Where the mistake is, and whether it is made at all."""

    place: str
    is_wrong: bool

    @property
    def when(self):
        if not self.is_wrong:
            return 'never'
        return 'flagged' if self.place == 'flag' else 'always'

    @property
    def changes(self):
        return [FLAG] if self.place == 'flag' else []

    @property
    def prefix(self):
        return 'account.' if self.place == 'part' else ''

    def class_of(self, account):
        return BANKS[account] if self.place == 'part' else account

    def account(self, node):
        return node.machine.account if self.place == 'part' else node.machine

    @contextmanager
    def simulate(self, account, nodes=3):
        """Yield a simulation that n1 leads, and whether its callers make the mistake."""
        simulation = Simulation(self.class_of(account), changes=self.changes, timeout=0.5)
        with closing(simulation):  # with its own `with`, the plugin would help to find mistakes
            node = simulation.start_cluster(nodes)[1]  # this opens the session for `lose_a_reply`
            errs = node.call(self.account(node).plant(self.when)).result()
            simulation.run(0.25)  # until all nodes have applied it
            yield simulation, errs
            settle(simulation)
            simulation.check()


def make_a_call(account, cell, name='add', arguments=(1,)):
    with cell.simulate(account, nodes=2) as (simulation, _):
        node = simulation['n1']
        node.call(getattr(cell.account(node), name)(*arguments)).result()
        simulation.run(0.25)


def check_a_call(account, name, arguments, cell):
    calls = [(f'{cell.prefix}plant', cell.when), (cell.prefix + name, *arguments)]
    check_commands(cell.class_of(account), calls, changes=cell.changes)


def ask_after_a_restart(cell):
    calls = [(f'{cell.prefix}plant', cell.when), f'{cell.prefix}sign', f'{cell.prefix}signature']
    check_commands(cell.class_of(mistakes.ForgetsForAQuery), calls, changes=cell.changes)


def lose_a_reply(simulation):
    """Return a follower whose next command is applied, but times out."""
    Isolate('n2', 0.55, 'in').inject(simulation)
    return simulation['n2']


def handle_a_fault(cell):
    with cell.simulate(mistakes.Account) as (simulation, errs):
        node = lose_a_reply(simulation)
        call = node.call(mistakes.pay_and_log(cell.account(node), errs))
        assert simulation.run_until(lambda: call.is_done)
        assert is_from_fault(call.error), repr(call.error)


class Balance(models.Counter):
    def step(self, balance, request):
        if request[0] == 'add' and balance + request[1] < 0:
            return balance, Raised('overdrawn')
        return super().step(balance, request)

    def allows(self, request, expected, output):
        return type(expected) is type(output) is Raised or super().allows(request, expected, output)


@contextmanager
def checked_history(cell, account):
    """Yield also a function that starts a recorded call. Read the balance, and check all calls."""

    def outcome(error):
        return NotDone('not paid') if isinstance(error, mistakes.NotPaid) else outcome_of(error)

    def record(node, request, coroutine):
        return node.call(history.record(node.name, request, coroutine))

    with cell.simulate(account) as (simulation, errs):
        history = History(lambda: simulation.now, outcome_of=outcome)
        yield simulation, errs, record
        settle(simulation)
        record(simulation['n1'], ('get',), cell.account(simulation['n1']).get()).result()
        result = check(history, Balance())
        assert result.is_linearizable, result


def overdraw(cell):
    with checked_history(cell, mistakes.ChecksLate) as (simulation, _, record):
        record(simulation['n1'], ('add', -1), cell.account(simulation['n1']).add(-1))


def pay_without_a_reply(pay, cell):
    with checked_history(cell, mistakes.Payments) as (simulation, errs, record):
        node = lose_a_reply(simulation)
        record(node, ('add', 1), pay(cell.account(node), errs))
        simulation.run(1)


def overlap_two_calls(cell):
    with checked_history(cell, mistakes.Payments) as (simulation, errs, record):
        for node in simulation['n2'], simulation['n3']:
            record(node, ('add', 1), mistakes.increment(cell.account(node), errs))


async def read_attribute(cell, node):
    return cell.account(node).balance


async def read_locally(cell, node):
    return await node.node.query(f'{cell.prefix}get', {}, consistency='local')


def read_behind(read, cell):
    with checked_history(cell, mistakes.Account) as (simulation, errs, record):
        leader, _, follower = simulation
        simulation.isolate(follower.name)
        record(leader, ('add', 1), cell.account(leader).add(1)).result()
        simulation.run(0.01)
        record(follower, ('get',), read(cell, follower) if errs else cell.account(follower).get())
        simulation.run(0.01)


def pause_a_holder(cell):
    with cell.simulate(mistakes.Office) as (simulation, errs):
        invoices = six_bugs.Invoices() if errs else six_bugs.FencedInvoices()

        async def write_invoice(node):
            if cell.place == 'part':
                lock = cell.account(node).printer.acquire(ttl=0.5)
            else:
                lock = node.cluster.lock('printer', ttl=0.5)
            async with lock as token:
                count = invoices.count(token)
                if node is paused:
                    node.pause(2)
                await to_thread(invoices.add, count + 1, token)

        _, paused, other = simulation
        paused.call(write_invoice(paused))
        simulation.run(0.2)
        other.call(write_invoice(other)).result()
        settle(simulation)
        assert invoices.numbers == [1], f'numbers {invoices.numbers}'


def start_worker(cell, node, handler):
    return node.spawn('worker', cell.account(node).parcels.work(handler, ttl=0.5))


def run_a_job(cell):
    with cell.simulate(mistakes.Office) as (simulation, errs):
        shipped = []

        async def ship(order):
            shipped.append(order.uper() if errs else order.upper())

        node = simulation['n1']
        worker = start_worker(cell, node, ship)
        node.call(cell.account(node).parcels.put('a')).result()
        simulation.run(0.25)
        worker.cancel()
        assert errs or shipped == ['A']


def kill_a_worker(cell):
    with cell.simulate(mistakes.Office) as (simulation, errs):
        parcels = []
        ship = partial(six_bugs.ship_without_a_key if errs else six_bugs.ship_with_a_key, parcels)
        node, killed, _ = simulation
        start_worker(cell, killed, ship)
        job = node.call(cell.account(node).parcels.put('a')).result()
        assert simulation.run_until(lambda: bool(parcels))
        killed.crash()
        worker = start_worker(cell, node, ship)
        node.call(cell.account(node).parcels.wait(job)).result()
        worker.cancel()
        assert parcels == ['a'], f'parcels {parcels}'


def upgrade(cell):
    with cell.simulate(mistakes.Account) as (simulation, _):
        for node in simulation:
            changes = [*cell.changes, 'fee']
            node.restart_with(cell.class_of(mistakes.Edited), changes=changes).result()
            simulation.run(2)
            call = node.call(cell.account(node).add(1))
            assert simulation.run_until(lambda call=call: call.is_done)
            simulation.check()  # first, because a node whose state differs gives no result
            call.result()


DIFFERS = 'is not deterministic'
CLOCK = r'It calls time\(\)'
HISTORY = 'Not linearizable'

TABLE = {
    'A command stores the time': {
        'time': (partial(make_a_call, mistakes.StoresTime), DIFFERS),
        'random': (partial(make_a_call, mistakes.StoresRandom), DIFFERS),
        'global': (partial(make_a_call, mistakes.UsesGlobal), DIFFERS),
    },
    'A command compares or rounds the time': {
        'compared time': (
            partial(check_a_call, mistakes.ComparesTime, 'expire', [time.time() + 1e6, 0.0]),
            CLOCK,
        ),
        'rounded time': (partial(check_a_call, mistakes.RoundsTime, 'add', [1]), CLOCK),
        'set': (
            partial(check_a_call, mistakes.UsesSetOrder, 'choose', ['alice', 'bob']),
            r"(, |account\.)note is '\w+' on one node.* order of a set",
        ),
    },
    'A call, a timer or a job has a typo': {
        'name': (partial(make_a_call, mistakes.Misspells), 'ballance'),
        'except': (handle_a_fault, 'arsg'),
        'timer': (partial(make_a_call, mistakes.HasFailingTimer), 'ballance'),
        'job': (run_a_job, 'uper'),
    },
    '`snapshot()` forgets a field': {
        'snapshot': (
            partial(make_a_call, mistakes.Forgets, name='greet', arguments=()),
            'restored_is_what_was_taken',
        ),
        'snapshot without a result': (
            partial(make_a_call, mistakes.ForgetsSilently, name='welcome', arguments=()),
            'restored_is_what_was_taken.* the same commands lead to the state',
        ),
        'snapshot for a query': (ask_after_a_restart, r'`snapshot\(\)`, it must return all data'),
    },
    'A command changes the object, and then raises': {'half a change': (overdraw, HISTORY)},
    'A command without an id is retried': {
        'retry': (partial(pay_without_a_reply, mistakes.pay_until_known), HISTORY),
        'unknown': (partial(pay_without_a_reply, mistakes.pay_or_give_up), HISTORY),
    },
    'A caller reads a value, and writes': {'race': (overlap_two_calls, HISTORY)},
    'A caller reads an attribute': {
        'attribute': (partial(read_behind, read_attribute), HISTORY),
        'local': (partial(read_behind, read_locally), HISTORY),
    },
    "A lock's fencing token is not checked": {'token': (pause_a_holder, r'numbers \[1, 1\]')},
    'A job is not idempotent': {'twice': (kill_a_worker, r"parcels \['a', 'a'\]")},
    'A new version of the class': {'version': (upgrade, 'applied_is_the_same_everywhere')},
}
"""By the start of a row: for each of its mistakes, the test and a part of its failure's text."""

MISTAKES = {name: mistake for row in TABLE.values() for name, mistake in row.items()}


def test_each_row_of_the_table_is_tested():
    page = (ROOT / 'docs' / 'tutorial' / 'testing.md').read_text(encoding='utf-8')
    rows = re.findall(r'^\| (.+?) \|', page.partition('| mistake | found by |')[2], re.MULTILINE)
    assert [row[: len(start)] for row, start in zip(rows, TABLE, strict=True)] == [*TABLE]


@pytest.mark.parametrize('place', ['plain', 'flag', 'part'])
@pytest.mark.parametrize('name', MISTAKES)
def test_mistake_is_found_and_its_correct_twin_passes(name, place):
    test, message = MISTAKES[name]
    test(Cell(place, is_wrong=False))
    with pytest.raises((AssertionError, AttributeError, ProcessorFailed), match=message):
        test(Cell(place, is_wrong=True))
