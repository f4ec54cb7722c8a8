"""A replicated object whose program has more than is in use; see docs/design.md."""

import asyncio
import json
from dataclasses import dataclass, field
from enum import Enum
from typing import Any, Optional
from uuid import UUID, uuid4

import msgspec
import pytest

from consensual.objects import command
from consensual.objects.machine import SET_INITIAL_STATE, ObjectMachine
from consensual.raft.commands.handlers import text_for_log
from consensual.raft.core.versions import Program
from consensual.raft.errors import InvalidParameters, NotInUse
from consensual.raft.schema.compatibility import activate_schema, describe_names
from tests.unit.objects.upgrades.versioned_log import apply, log


class Kind(Enum):
    SMALL = 'small'


class NewKind(Enum):
    SMALL = 'small'
    LARGE = 'large'


@dataclass(frozen=True)
class Item:
    name: str


@dataclass(frozen=True)
class NewItem:
    name: str
    price: float = 0.0
    kind: NewKind = NewKind.SMALL


@dataclass
class Shop:
    items: set[Item] = field(default_factory=set)
    kind: Kind = Kind.SMALL

    @command
    def add(self, item: Item) -> Item:
        self.items.add(item)
        return item

    @command
    def label(self, kinds: dict[str, Kind]) -> None: ...


@dataclass
class NewShop:
    """It writes new fields and attributes before they are in use."""

    items: set[NewItem] = field(default_factory=set)
    kind: NewKind = NewKind.SMALL
    added: int = 0

    @command
    def add(self, item: NewItem, count: int = 1) -> NewItem:
        self.added += count
        self.items |= {item, NewItem(item.name, 5.0 + self.added)}
        return NewItem(item.name, float(self.added))

    @command
    def label(self, kinds: dict[str, NewKind]) -> None: ...

    @command
    def clear(self) -> None:
        self.items.clear()


def begin(*states: Any, used: str) -> list[ObjectMachine]:
    """Return machines with the initial state of the first one. `used` is in use."""
    machines = [ObjectMachine(state) for state in states]
    text = log(machines[0], SET_INITIAL_STATE, machines[0].initial, used)
    for machine in machines:
        assert machine.use(Program(shape=used)) is None
        apply(machine, SET_INITIAL_STATE, text)
    return machines


OLD = activate_schema(ObjectMachine(Shop()).shape, '')
NEW = activate_schema(ObjectMachine(NewShop()).shape, OLD)


@pytest.mark.asyncio
async def test_new_fields_begin_with_their_defaults_on_all_nodes() -> None:
    """Whatever an early program has written there: other nodes did not have the fields."""
    old, new = begin(Shop(), NewShop(), used=OLD)
    for name in 'tea', 'milk':
        text = log(new, 'add', {'item': {'name': name, 'price': 0}, 'count': 1}, OLD)
        assert json.loads(text) == {'item': {'name': name}}
        assert apply(old, 'add', text) == apply(new, 'add', text) == {'name': name}
    assert new.snapshot() == old.snapshot()
    assert new.snapshot()['parts'] == {
        '': {'items': [{'name': 'milk'}, {'name': 'tea'}], 'kind': 'small'}
    }

    restored = ObjectMachine(state := NewShop())
    restored.use(Program(shape=OLD), is_restoring=True)
    restored.restore(old.snapshot())
    for machine in new, restored:
        if waiting := machine.use(Program(shape=NEW)):
            await waiting
    assert new.snapshot() == restored.snapshot()
    assert state == NewShop({NewItem('tea'), NewItem('milk')})


def test_command_with_something_new_waits_until_it_is_in_use() -> None:
    machine = ObjectMachine(NewShop())
    item = {'name': 'tea'}
    for action, parameters, missing in [
        ('clear', None, "the command 'clear'"),
        ('add', {'item': item, 'count': 2}, "the parameter 'count'"),
        ('add', {'item': {**item, 'price': 1}}, "the parameter 'item.price'"),
        ('label', {'kinds': {'tea': 'large'}}, "'large' as the parameter 'kinds'"),
    ]:
        with pytest.raises(NotInUse) as caught:
            log(machine, action, parameters, OLD)
        assert str(caught.value) == missing
        assert log(machine, action, parameters, NEW)


def test_sender_fills_in_what_a_client_left_out() -> None:
    """Otherwise, each node makes its own default."""

    @dataclass
    class Order:
        name: str = 'tea'
        id: UUID = field(default_factory=uuid4)

    @dataclass
    class Orders:
        last: Optional[Order] = None

        @command
        def add(self, order: Order, price: float = 0) -> float:
            self.last = order
            return price

    used = activate_schema(ObjectMachine(Orders()).shape, '')
    machines = begin(Orders(), Orders(), used=used)
    text = log(machines[0], 'add', {'order': {}}, used)
    assert json.loads(text).keys() == {'order', 'price'}
    assert '"price":0.0' in text, 'as if the client had sent it'
    for machine in machines:
        apply(machine, 'add', text)
    first, second = (machine.snapshot()['parts'][''] for machine in machines)
    assert first == second
    assert first['last'].keys() == {'name', 'id'}


def test_new_attributes_of_the_initial_state_are_left_out() -> None:
    """The cluster begins with the smallest program, and any node can send the initial state."""
    old, new = ObjectMachine(Shop()), ObjectMachine(state := NewShop(added=5))
    for machine in old, new:
        machine.use(Program(shape=OLD))
    text = log(new, SET_INITIAL_STATE, new.initial, OLD)
    assert json.loads(text) == {'': {'items': [], 'kind': 'small'}}
    for machine in old, new:
        apply(machine, SET_INITIAL_STATE, text)
    assert old.snapshot() == new.snapshot()
    assert state.added == 0


@dataclass(frozen=True)
class Booking:
    """It checks the day when it is made, and has the number of that moment."""

    day: int
    number: int = field(init=False)

    def __post_init__(self) -> None:
        if self.day < Clock.day:
            raise ValueError('too late')
        object.__setattr__(self, 'number', Clock.day)


class Clock:
    day = 1


@dataclass
class Calendar:
    bookings: dict[str, list[Booking | int]] = field(default_factory=dict)

    @command
    def book(self, name: str, booking: Booking) -> Booking:
        self.bookings[name] = [booking, 1]
        return booking


def test_all_nodes_get_what_one_has_made(monkeypatch: pytest.MonkeyPatch) -> None:
    """`__post_init__` runs again on each node, perhaps much later, when the node is restarted."""
    used = activate_schema(ObjectMachine(Calendar()).shape, '')
    first, second = begin(Calendar(), Calendar(), used=used)
    text = log(first, 'book', {'name': 'ann', 'booking': {'day': 3, 'number': 1}}, used)
    result = apply(first, 'book', text)
    snapshot = first.snapshot()

    monkeypatch.setattr(Clock, 'day', 5)
    assert apply(second, 'book', text) == result == {'day': 3, 'number': 1}
    assert second.snapshot() == first.snapshot() == snapshot
    second.restore(snapshot)
    assert second.snapshot() == snapshot
    with pytest.raises(InvalidParameters, match='too late'):
        text_for_log('book', text, first.processors['book'])


def test_without_a_program_everything_is_written_as_before() -> None:
    """A node of the first release may be a member, and it refuses unknown fields."""
    machine = ObjectMachine(state := NewShop())
    apply(machine, SET_INITIAL_STATE, log(machine, SET_INITIAL_STATE, machine.initial, None))
    apply(machine, 'add', json.dumps({'item': {'name': 'tea'}}))
    assert state.added == 1
    assert machine.snapshot()['parts']['']['added'] == 1
    machine.use(Program(shape=NEW))
    machine.reset()
    assert not machine.has_active_version


@pytest.mark.parametrize('omits', [False, True])
def test_all_fields_are_stored(omits: bool) -> None:
    """A later program can have other defaults for fields that the record had from the start."""
    point_type = msgspec.defstruct('Point', [('x', int, 1), ('y', int, 5)], omit_defaults=omits)

    class Points:
        points: list[point_type] = []  # type: ignore[valid-type]  # noqa: RUF012

        def __init__(self) -> None:
            self.points = []

        @command
        def add(self, point: point_type) -> None:  # type: ignore[valid-type]
            self.points.append(point)

    used = activate_schema(ObjectMachine(Points()).shape, '')
    [machine] = begin(Points(), used=used)
    text = log(machine, 'add', {'point': {'y': 3}}, used)
    assert json.loads(text) == {'point': {'x': 1, 'y': 3}}
    apply(machine, 'add', text)
    assert machine.snapshot()['parts'] == {'': {'points': [{'x': 1, 'y': 3}]}}


@pytest.mark.asyncio
async def test_large_state_is_converted_in_slices_or_not_at_all() -> None:
    """Meanwhile, the node sends heartbeats. It can also be stopped."""
    [machine] = begin(state := NewShop(), used=OLD)
    state.items = {NewItem(str(number), 1.0) for number in range(3000)}
    before = set(state.items)

    waiting = asyncio.ensure_future(machine.use(Program(shape=NEW)))  # type: ignore[arg-type]
    for _ in range(5):
        await asyncio.sleep(0)
    assert not waiting.done()
    waiting.cancel()
    await asyncio.wait([waiting])
    assert state.items == before

    await machine.use(Program(shape=NEW))  # type: ignore[misc]
    assert state.items == {NewItem(str(number)) for number in range(3000)}


def test_state_is_kept_if_only_names_of_commands_are_in_use() -> None:
    """Nothing must be lost if another kind of state machine determined the program."""
    [machine] = begin(state := NewShop(added=5), used=describe_names(['add']))
    before = machine.snapshot()
    assert before['parts']['']['added'] == 5
    assert machine.use(Program(shape=NEW)) is None
    assert state.added == 5
