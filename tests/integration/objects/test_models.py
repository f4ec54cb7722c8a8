"""Pydantic models in arguments, results and attributes."""

from collections import deque
from dataclasses import field, make_dataclass
from datetime import UTC, datetime
from enum import Enum
from functools import cached_property
from typing import Any, Generic, Literal, TypeVar
from uuid import UUID, uuid4

import pydantic
import pytest
from pydantic import BaseModel, Field, PrivateAttr, RootModel

from consensual import ProcessorFailed, command
from consensual.objects.codec.codec import Copier
from consensual.objects.codec.comparison import FEW
from consensual.objects.codec.defaults import default_of
from consensual.objects.machine import ObjectMachine
from consensual.raft import RELEASE
from consensual.raft.errors import InvalidParameters, NotInUse
from consensual.raft.large_state.chunks import SIZE
from consensual.raft.schema.compatibility import find_missing
from tests.support.objects.clusters import one_node, output_of
from tests.support.objects.holders import Replica, check_all_ways, exactly, make_holder
from tests.support.objects.snapshot_lines import read, write

T = TypeVar('T')


class User(BaseModel):
    name: str = Field(alias='userName', min_length=1)
    age: int = 0

    @cached_property
    def title(self) -> str:
        return self.name.title()


class Admin(User):
    rights: list[str] = []


class Person(BaseModel):
    """`User`, renamed and with a new field."""

    name: str
    age: int = 0
    visits: deque[int] = Field(default_factory=deque)


class Doubled(BaseModel):
    number: int

    @pydantic.field_validator('number')
    @classmethod
    def double(cls, number: int) -> int:
        return 2 * number


class Open(BaseModel, extra='allow'):
    _seen: set[int] = PrivateAttr(default_factory=set)
    _late: 'User'


class Names(RootModel[list[str]]):
    _count: int = 0


class Tree(BaseModel, Generic[T]):
    item: T
    children: list['Tree[T]'] = []
    spare: 'deque[Tree[T]] | None' = None


class Early(BaseModel):
    late: 'Late'


class Late(BaseModel, frozen=True):
    kind: Literal['late'] = 'late'


class Contact(BaseModel):
    page: pydantic.HttpUrl
    database: pydantic.PostgresDsn
    address: pydantic.IPvAnyAddress
    data: pydantic.JsonValue = None
    weight: pydantic.PositiveFloat = 1.0


class Ticket(BaseModel):
    id: UUID = Field(default_factory=uuid4)


def opened() -> Open:
    model = Open(colour={'a': [1]})  # type: ignore[call-arg]
    model._seen.add(1)  # noqa: SLF001
    return model


@pytest.mark.parametrize(
    ('type_', 'values'),
    [
        (User, [User(userName='a'), User(userName='a', age=0)]),
        (User | Admin | Late | None, [Admin(userName='a'), User(userName='a'), Late(), None]),
        (Doubled, [Doubled(number=1)]),
        (Open, [opened(), Open()]),
        (Names, [Names(['a'])]),
        (Tree[int], [Tree[int](item=1, children=[Tree[int](item=2)])]),
        (Early, [Early(late=Late())]),
        (dict[Late, int], [{Late(): 1}]),
        (
            Contact,
            [
                Contact.model_validate(
                    {
                        'page': 'http://127.0.0.1',
                        'database': 'postgres://127.0.0.1/a',
                        'address': '::1',
                        'data': {'a': [1.0]},
                    }
                )
            ],
        ),
    ],
    ids=lambda it: '' if isinstance(it, list) else str(it),
)
def test_model_stays_as_it_is(type_: Any, values: list[Any]) -> None:
    check_all_ways(type_, *values)


def test_class_that_only_names_a_check_stands_for_its_values() -> None:
    contact = make_dataclass('Contact', [('address', pydantic.EmailStr | int)])
    check_all_ways(contact, contact('ann@127.0.0.1'), contact(1))
    parsed = pydantic.TypeAdapter(pydantic.AwareDatetime).validate_python('2026-12-18T12:00:00Z')
    replica = Replica(pydantic.AwareDatetime)
    assert replica.add(parsed) == datetime(2026, 12, 18, 12, tzinfo=UTC)
    replica.state.values.append(parsed)
    assert replica.restore(replica.capture()) == [parsed, parsed]


def test_cached_property_is_not_stored() -> None:
    replica = Replica(User)
    replica.add(User(userName='ann'))
    assert replica.state.values[0].title == 'Ann'
    assert vars(replica.restore(replica.capture())[0]) == {'name': 'ann', 'age': 0}


def test_subclass_and_unchecked_assignment_are_refused() -> None:
    replica, user = Replica(list[User]), User(userName='a')
    with pytest.raises(InvalidParameters, match=r'value\[0\] .* must be User, not Admin'):
        replica.send([Admin(userName='a')])
    user.age = 'old'  # type: ignore[assignment]
    with pytest.raises(InvalidParameters, match=r"value\[0\]\.age contains 'old'"):
        replica.send([user])


def test_secret_is_not_written_to_the_log() -> None:
    class Login(BaseModel):
        password: pydantic.SecretStr

    with pytest.raises(TypeError, match=r'in Login\.password, JSON cannot represent .* SecretStr'):
        Copier(Login, 'it')


def test_base_class_of_all_models_is_refused() -> None:
    with pytest.raises(TypeError, match='annotate the model, or a union of models'):
        Copier(BaseModel, 'it')


def test_sender_fills_in_what_a_caller_of_the_rest_api_leaves_out() -> None:
    first, second = Replica(tuple[Person, Ticket]), Replica(tuple[Person, Ticket])
    entry = first.admit('{"value":[{"name":"a","age":3},{}]}')
    assert exactly(first.apply(entry)) == exactly(second.apply(entry))
    assert first.state.values[0][0].model_fields_set == {'name', 'age'}


@pytest.mark.asyncio
async def test_model_can_be_renamed_and_gain_a_field() -> None:
    old = Replica(User)
    new = Replica(Person, old.active)
    assert find_missing(new.machine.shape, old.active) == ''
    for entry in old.send(User(userName='a', age=0)), new.send(Person(name='b')):
        old.apply(entry)
        new.apply(entry)
    with pytest.raises(NotInUse, match='visits'):
        new.send(Person(name='c', visits=deque([1])))
    new.state.values[0].visits = deque([1])  # a command of the new version sets it too early
    assert new.machine.snapshot() == old.machine.snapshot()
    await new.activate()
    assert exactly(new.state.values) == exactly([Person(name='a', age=0), Person(name='b')])


def test_model_is_a_constant_default_if_its_defaults_are() -> None:
    defaults = [default_of(field(default_factory=each)) for each in (Late, Open, Ticket)]
    assert [each and each.is_constant for each in defaults] == [True, True, False]


def test_many_models_are_captured_and_restored_in_steps() -> None:
    users = {number: User(userName='a') for number in range(FEW)}
    lines = write(dict[int, User], users)
    restored, steps = read(dict[int, User], lines)
    assert restored == users
    assert min(len(lines), steps) >= FEW // SIZE


def test_pydantic_is_not_imported_by_the_library() -> None:
    program = 'import sys; from consensual import Cluster; print("pydantic" in sys.modules)'
    assert output_of(program) == 'False\n'


@pytest.mark.parametrize('has_slots', [False, True])
def test_json_can_leave_out_the_defaults_of_a_pydantic_dataclass(has_slots: bool) -> None:
    @pydantic.dataclasses.dataclass(slots=has_slots)
    class Order:
        count: int = Field(gt=0)
        notes: list[str] = Field(default_factory=list)
        price: float = Field(default=2.5)

    replica = Replica(Order)
    assert replica.admit('{"value":{"count":1}}') == '{"value":{"count":1,"notes":[],"price":2.5}}'
    with pytest.raises(ValueError, match='missing required field `count`'):
        replica.admit('{"value":{}}')


@pytest.mark.parametrize('protocol', [3, 4, RELEASE])
def test_model_knows_which_fields_the_json_had(protocol: int) -> None:
    replica = Replica(Person, protocol=protocol)
    text = '{"value":{"name":"a","age":0}}'
    assert replica.apply(replica.admit(text)).model_fields_set == {'name', 'age'}
    assert replica.apply(text).model_fields_set == {'name'}  # an old entry keeps its meaning


class Rated(BaseModel):
    def model_post_init(self, _: Any) -> None:
        self._rate = 5


class Hashable(BaseModel):
    count: int = 0

    def __hash__(self) -> int:
        return 0


@pytest.mark.parametrize('count', [2, 300])
@pytest.mark.parametrize(('cls', 'reason'), [(Rated, "'_rate'"), (Hashable, 'and again in')])
def test_what_a_snapshot_would_lose_is_noticed(cls: Any, reason: str, count: int) -> None:
    replica, holder = Replica(cls), make_holder(cls)
    replica.state.values = holder.values = [cls() for _ in range(count)]
    if cls is Hashable:
        holder.values[-1] = holder.values[0]
    with pytest.raises(ValueError, match=reason):
        replica.capture()
    with pytest.raises(ValueError, match=reason):
        ObjectMachine(holder)
    assert len(holder.values) == count


def test_argument_with_an_undeclared_attribute_is_refused() -> None:
    with pytest.raises(InvalidParameters, match="Rated with the attribute '_rate'"):
        Replica(list[Rated]).send([Rated()])


class DeclaredRate(Rated):
    _rate: int


class RestoredRate(Rated):
    def __setstate__(self, state: Any) -> None:
        super().__setstate__(state)
        self.model_post_init(None)


class Row(BaseModel):
    def model_post_init(self, _: Any) -> None:
        self._sa_instance_state = object()  # as in a SQLModel with `table=True`


@pytest.mark.parametrize('cls', [DeclaredRate, RestoredRate, Row])
def test_argument_that_loses_no_data_is_accepted(cls: Any) -> None:
    value = cls()
    assert getattr(Replica(cls).add(value), '_rate', None) == getattr(value, '_rate', None)


class Rates:
    @command
    def add(self, value: Rated) -> None: ...

    @command
    def add_default(self) -> None:
        self.add(Rated())


@pytest.mark.asyncio
async def test_undeclared_attribute_does_not_change_the_error_of_a_command() -> None:
    async with one_node(rates := Rates()):
        with pytest.raises(ProcessorFailed, match='WaitingInsideProcessor'):
            await rates.add_default()


class Colour(Enum):
    RED = 'red'


class Palette(BaseModel, use_enum_values=True):
    colours: list[Colour]


@pytest.mark.parametrize(('count', 'size'), [(1, 1), (300, 1), (1, FEW)])
def test_command_can_add_a_member_to_the_values_of_an_enum(count: int, size: int) -> None:
    replica = Replica(Palette)
    replica.state.values += [Palette(colours=[Colour.RED] * size) for _ in range(count)]
    replica.state.values[0].colours.append(Colour.RED)
    assert exactly(Replica(Palette).restore(replica.capture())) == exactly(replica.state.values)


def test_json_gives_the_values_of_an_enum_but_old_data_keeps_its_members() -> None:
    for protocol, colour in (3, Colour.RED), (4, 'red'):
        replica = Replica(Palette, protocol=protocol)
        replica.apply(replica.admit('{"value":{"colours":["red"]}}'))
        assert Replica(Palette).restore(replica.capture())[0].colours == [colour]


@pydantic.dataclasses.dataclass(config={'use_enum_values': True})
class Paint:
    colour: Colour


def test_dataclass_that_asks_for_the_values_of_enums_gets_them_from_any_caller() -> None:
    replica = Replica(Paint)
    replica.apply(replica.admit('{"value":{"colour":"red"}}'))
    replica.add(Paint(Colour.RED))
    assert [each.colour for each in replica.state.values] == ['red', 'red']


class Scores(BaseModel, extra='allow'):
    __pydantic_extra__: dict[str, int] = Field(init=False)
    name: str = ''


class ClosedScores(Scores, extra='ignore'):
    pass


@pytest.mark.parametrize('count', [1, SIZE + 1])
@pytest.mark.parametrize('cls', [Scores, ClosedScores])
def test_model_with_typed_extra_fields_stays_as_it_is(cls: Any, count: int) -> None:
    check_all_ways(cls, *(cls(name='ann', chess=number) for number in range(count)))
