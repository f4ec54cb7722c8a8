"""An int in a float attribute stays an int, as in Python. An argument becomes a float."""

from collections import deque
from dataclasses import dataclass, field, make_dataclass
from enum import IntEnum
from typing import Annotated, Any, NamedTuple

import pytest
from msgspec import Meta, Struct

from consensual.objects.codec.capture import StateCopier
from consensual.objects.codec.comparison import Comparison
from consensual.objects.codec.rules import INITIAL
from consensual.raft.errors import InvalidParameters
from tests.support.objects.holders import Replica, exactly


@dataclass
class Item:
    price: float = 0


@dataclass
class Checked:
    price: float

    def __post_init__(self) -> None:
        assert self.price >= 0


@dataclass
class Tagged:
    price: float
    tags: set[str]


class Sparse(Struct, omit_defaults=True):
    price: float = 0
    tax: float = 0.0


class Pair(NamedTuple):
    price: float
    sold: int


class Level(IntEnum):
    LOW = 0


class Money(float):
    pass


@pytest.mark.parametrize('count', [1, 300])
@pytest.mark.parametrize(
    ('type_', 'make'),
    [
        (float, lambda: 0),
        (float, lambda: 10**16),
        (float, lambda: True),
        (int, lambda: False),
        (float | str | None, lambda: 3),
        (Annotated[float, Meta(ge=0)], lambda: 3),
        (dict[str, list[float]], lambda: {'a': [1, 1.0, 2.5]}),
        (dict[float, float], lambda: {1: 2, 3.0: 4.0}),
        (set[float], lambda: {1, 2.0}),
        (deque[float], lambda: deque([1, 2.0])),
        (Item, Item),
        (Checked, lambda: Checked(1)),
        (Tagged, lambda: Tagged(1, {*'abcdef'})),
        (tuple[Sparse, Sparse], lambda: (Sparse(), Sparse(0.0, 1))),
        (Pair, lambda: Pair(1, True)),
        (Item | Pair | Checked, lambda: Item(1)),
    ],
    ids=lambda it: '' if getattr(it, '__name__', '') == '<lambda>' else str(it),
)
def test_number_in_the_state_keeps_its_type(type_: Any, make: Any, count: int) -> None:
    replica = Replica(type_)
    replica.state.values += [make() for _ in range(count)]
    assert exactly(Replica(type_).restore(replica.capture())) == exactly([make()] * count)


@pytest.mark.parametrize('count', [1, 300])
@pytest.mark.parametrize(
    ('type_', 'value', 'protocol'),
    [
        (float, 0, 2),
        (float | deque[int], 0, 2),
        (Level | float, 0, 3),
        (Annotated[int, Meta(gt=0)] | float, 0, 3),
        (Annotated[float, Meta(gt=0)], 0, 3),
        (int, 1.0, 3),
        (float, Money(1.5), 3),
    ],
    ids=lambda it: str(it) if hasattr(it, '__origin__') else None,
)
def test_number_that_would_be_read_as_another_one_is_refused(
    type_: Any, value: Any, protocol: int, count: int
) -> None:
    replica = Replica(type_, protocol=protocol)
    replica.state.values += [value] * count
    with pytest.raises(ValueError, match=r'^Holder\.values\[0\] contains'):
        replica.capture()


@pytest.mark.parametrize('type_', [list[float], list[float] | deque[int]], ids=str)
def test_argument_becomes_a_float(type_: Any) -> None:
    replica = Replica(type_)
    assert repr(replica.add([1, Money(2.5)])) == repr(replica.state.values[0]) == '[1.0, 2.5]'
    with pytest.raises(InvalidParameters, match=r'value\[1\] contains 9007199254740993, which'):
        replica.send([1, 2**53 + 1])


def test_initial_state_keeps_its_numbers_in_the_log() -> None:
    copier = StateCopier[Any](list[Item], 'the items')
    assert copier.view([Item(), Item(1.0)], Comparison(), INITIAL) == [{'price': 0}, {'price': 1.0}]
    assert copier.complete('[{"price":1},{}]') == '[{"price":1},{"price":0.0}]'


@pytest.mark.parametrize('has_slots', [False, True])
@pytest.mark.asyncio
async def test_default_that_an_upgrade_adds_is_a_float_before_any_snapshot(has_slots: bool) -> None:
    """Otherwise nodes would differ by when they take one."""
    old = Replica(make_dataclass('Old', [('size', float)]))
    type_ = make_dataclass('New', [('size', float), ('tax', float, 0)], slots=has_slots)
    new = Replica(type_, old.active)
    new.state.values.append(type_(1, 5))
    await new.activate()
    assert repr(new.state.values) == '[New(size=1, tax=0.0)]'


def test_snapshot_does_not_change_a_default_that_is_read_from_the_class() -> None:
    type_ = make_dataclass('Lazy', [('total', float, field(default=0, init=False))])
    replica = Replica(type_)
    replica.state.values.append(type_())
    restored = Replica(type_).restore(replica.capture())
    assert repr(restored) == repr(replica.state.values) == '[Lazy(total=0)]'
