"""No write to a new field is acknowledged before its activation, whatever holds the record."""

from collections import OrderedDict, defaultdict, deque
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Any, NamedTuple, NotRequired, TypedDict

import attrs
import msgspec
import pytest

from consensual import (
    Conversion,
    NotInUse,
    OutcomeUnknown,
    ProcessorFailed,
    command,
    context,
    prepare,
    register_type,
)
from tests.unit.objects.deployments import follower_of, running

LONG = 1500  # more records than a node searches after each command


@dataclass
class Old:
    item: str


@dataclass
class New:
    item: str
    refunds: int = 0


def count_refund(orders, amount):
    orders[0].refunds += amount


def shop(annotation, fill, refund=None):
    """Return a class whose command `refund` does nothing, unless that function is given."""

    @dataclass
    class Shop:
        orders: annotation | None = None

        @command
        def fill(self) -> None:
            self.orders = fill()

        @command
        def refund(self, amount: int) -> None:
            if refund and amount:
                refund(self.orders, amount)

        @command
        def browse(self) -> None:
            pass

    return Shop


def listing(record, refund=None, count=1):
    return shop(list[record], lambda: [record(item='tea') for _ in range(count)], refund)


def call(node, name, *arguments):
    return node.call(getattr(node.machine, name)(*arguments)).result()


def hold(simulation, machine):
    """Deploy a version without activating it, and make the first call of each command."""
    call(simulation.leader, 'fill')
    for node in simulation:
        node.stop().result()
        node.restart_with(machine, hold=True)
        simulation.run(3)
    call(node, 'fill')
    call(node, 'refund', 0)
    call(node, 'browse')
    return node


def assert_write_fails(old, new):
    with running(old, 1) as simulation:
        node = hold(simulation, new)
        with pytest.raises(ProcessorFailed, match="it writes to the new field 'refunds'"):
            call(node, 'refund', 1)
        call(node, 'browse')


@dataclass
class Gift:
    giver: str
    refunds: int = 5  # active, although it has the new field's name


@dataclass
class OldTree:
    orders: list[Old]
    branches: list['OldTree']


@dataclass
class NewTree:
    orders: list[New]
    branches: list['NewTree']


HOLDERS = {
    'itself': (lambda it: it, lambda it: it, lambda it: it),
    'dict': (lambda it: dict[str, it], lambda it: {'a': it}, lambda it: it['a']),
    'pairs': (lambda it: dict[tuple[int, int], it], lambda it: {(1, 2): it}, lambda it: it[1, 2]),
    'tuple': (lambda it: tuple[int, it], lambda it: (1, it), lambda it: it[1]),
    'deque': (lambda it: deque[it], lambda it: deque([it]), lambda it: it[0]),
    'ordered': (lambda it: OrderedDict[str, it], lambda it: OrderedDict(a=it), lambda it: it['a']),
    'nested': (
        lambda it: defaultdict[str, list[it | None]],
        lambda it: defaultdict(list, a=[None, it]),
        lambda it: it['a'][1],
    ),
    'union': (lambda it: list[it | Gift], lambda it: [Gift('ann'), it], lambda it: it[1]),
    'wrapped': (lambda it: list[it] | tuple[int, ...], lambda it: [it], lambda it: it[0]),
}


@pytest.mark.parametrize(('annotate', 'wrap', 'unwrap'), HOLDERS.values(), ids=HOLDERS)
def test_write_is_found_in_each_container(annotate, wrap, unwrap):
    def refund(orders, amount):
        unwrap(orders).refunds = amount

    old = shop(annotate(Old), lambda: wrap(Old('tea')))
    assert_write_fails(old, shop(annotate(New), lambda: wrap(New('tea')), refund))


def test_write_is_found_in_a_recursive_type_even_with_a_cycle():
    def refund(tree, amount):
        tree.branches[0].orders[0].refunds = amount
        tree.branches += [tree, tree]

    old = shop(OldTree, lambda: OldTree([], [OldTree([Old('tea')], [])]))
    new = shop(NewTree, lambda: NewTree([], [NewTree([New('tea')], [])]), refund)
    with running(old, 1) as simulation:
        node = hold(simulation, new)
        with pytest.raises(ProcessorFailed, match="field 'refunds'"):
            call(node, 'refund', 1)
        node.crash()


@dataclass
class Checked(New):
    def __post_init__(self):
        assert self.refunds >= 0


@dataclass
class Filled(New):
    def __post_init__(self):
        self.refunds = self.refunds or len(self.item)


@attrs.define
class Converting:
    item: str = attrs.field(converter=str)
    refunds: int = attrs.field(default=0, converter=int)


class Compact(msgspec.Struct):
    item: str
    refunds: int = 0


@dataclass
class Odd(Old):
    refunds: Decimal = 0


@pytest.mark.parametrize('count', [1, LONG])
@pytest.mark.parametrize('record', [New, Checked, Filled, Converting, Compact, Odd])
def test_write_is_found_in_each_kind_of_record(record, count):
    def refund(orders, _amount):
        orders[-1].refunds = Decimal(9) if record is Odd else 9

    assert_write_fails(listing(Old, count=count), listing(record, refund, count))


def test_write_is_found_in_a_model_with_validators():
    pydantic = pytest.importorskip('pydantic')

    class OldModel(pydantic.BaseModel):
        item: str = pydantic.Field(serialization_alias='Item')

    class NewModel(OldModel):
        refunds: int = 0
        strip = pydantic.field_validator('item')(lambda item: item.strip())
        check = pydantic.model_validator(mode='after')(lambda self: self)

    assert_write_fails(listing(OldModel), listing(NewModel, count_refund))


class OldRow(NamedTuple):
    item: str


class NewRow(NamedTuple):
    item: str
    refunds: int = 0


class OldDict(TypedDict):
    item: str


class NewDict(OldDict):
    refunds: NotRequired[int]


@pytest.mark.parametrize(('old', 'new'), [(OldRow, NewRow), (OldDict, NewDict), (Old, Checked)])
def test_new_record_with_a_value_is_a_write(old, new):
    def refund(orders, amount):
        orders.append(new(item='rum', refunds=amount))

    assert_write_fails(listing(old), listing(new, refund))


@dataclass
class History:
    amounts: list[int] = field(default_factory=list, compare=False)


@dataclass
class WithHistory(Old):
    refunds: History = field(default_factory=History)


def test_write_inside_a_default_is_found_although_it_stays_equal():
    new = listing(WithHistory, lambda orders, amount: orders[0].refunds.amounts.append(amount))
    assert_write_fails(listing(Old), new)


def test_first_upgraded_node_stops_at_a_later_write_in_a_long_list():
    with running(listing(Old, count=LONG)) as simulation:
        node = follower_of(simulation)
        call(node, 'fill')
        node.stop().result()
        node.restart_with(listing(New, count_refund, LONG))
        simulation.run(3)
        call(node, 'refund', 0)
        with pytest.raises(OutcomeUnknown, match="'refund' writes to the new field 'refunds'"):
            call(node, 'refund', 1)


@pytest.mark.parametrize('is_client', [False, True])
def test_calls_that_share_a_search_all_count_as_writers_until_the_activation(is_client):
    new = listing(New, count_refund, LONG)
    with running(listing(Old, count=LONG), 1) as simulation:
        node = hold(simulation, new)
        caller = simulation.client() if is_client else node
        state = caller.object(new) if is_client else node.machine
        caller.call(state.browse()).result()
        for each in [caller.call(state.refund(1)), caller.call(state.browse())]:
            with pytest.raises(ProcessorFailed, match='or a command applied with it'):
                each.result()
        with pytest.raises(NotInUse, match="field 'refunds' in 'orders', to which it may write"):
            call(node, 'refund', 1)
        call(node, 'fill')
        node.call(node.node.operations.upgrade()).result()
        call(node, 'refund', 7)
        assert node.machine.orders[0].refunds == 7


def test_bulk_call_waits_for_a_deferred_search():
    async def refund_in_bulk(node):
        commands = [prepare(node.machine.refund)(amount) for amount in (0, 1)]
        return [type(it.error) async for it in node.cluster.execute_many(commands)]

    with running(listing(Old, count=LONG), 1) as simulation:
        node = hold(simulation, listing(New, count_refund, LONG))
        assert node.call(refund_in_bulk(node)).result()[1] is ProcessorFailed


# Correct programs.


def rename(orders, _amount):
    orders[0].item += '!'
    orders.append(type(orders[0])(item='rum'))
    orders[-1].item += '!'


class Custom:
    def __init__(self, item):
        self.item = item


def registered(stored, dump):
    cls = type('Custom', (Custom,), {})
    register_type(cls, Conversion(stored, dump=dump, load=lambda it: cls(it.item)))
    return cls


@dataclass(init=False)
class Initialised(New):
    def __init__(self, item: str):
        self.item, self.refunds = item, len(item)


@dataclass
class Loose(Old):
    ratio: float = float('nan')
    tags: list[str] = ()
    extra: Any = None


CORRECT = {
    'hook': (Old, Filled),
    'own __init__': (Old, Initialised),
    'odd defaults': (Old, Loose),
    'conversion': (
        registered(Old, lambda it: Old(it.item)),
        registered(New, lambda it: New(it.item, len(it.item))),
    ),
}


@pytest.mark.parametrize('count', [1, LONG])
@pytest.mark.parametrize(('old', 'new'), CORRECT.values(), ids=CORRECT)
def test_value_that_comes_from_the_class_is_not_a_write(old, new, count):
    with running(listing(old, rename, count), 1) as simulation:
        node = hold(simulation, listing(new, rename, count))
        for _ in range(2):
            call(node, 'refund', 1)
        assert node.machine.orders[0].item == 'tea!!'


def test_hook_that_the_search_runs_cannot_reach_the_command():
    """It could set a timer, which only this node would have."""
    reached = []

    @dataclass
    class Curious(New):
        def __post_init__(self):
            self.refunds = 1
            reached.append(context().index)

    with running(listing(Old), 1) as simulation:
        hold(simulation, listing(Curious))
        assert len(reached) == 1  # in `fill`
