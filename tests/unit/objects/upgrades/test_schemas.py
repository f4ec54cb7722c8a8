"""Which programs contain another one; see `raft.schema.compatibility` and docs/design.md."""

from dataclasses import dataclass, field, make_dataclass
from datetime import date
from decimal import Decimal
from enum import Enum, Flag, auto
from functools import partial
from socket import gethostname
from typing import Annotated, Any, Literal, NamedTuple, NotRequired, Optional, TypedDict, Union
from uuid import UUID, uuid4

import pytest
from msgspec import UNSET, Meta, UnsetType, defstruct

from consensual.objects import command
from consensual.objects.machine import ObjectMachine
from consensual.raft.schema.compatibility import (
    activate_schema,
    add_commands,
    describe_names,
    find_missing,
)
from consensual.raft.schema.types import Schema


def shape_of(type_: Any) -> str:
    """Return the shape of an object with one command, whose parameter has that type."""

    class Thing:
        @command
        def do(self, value: type_) -> None: ...

    return ObjectMachine(Thing()).shape


def record(**fields: Any) -> type:
    """Return a dataclass with fields of these types. A tuple also has the default."""
    described = [
        (name, *value) if isinstance(value, tuple) else (name, value)
        for name, value in fields.items()
    ]
    return make_dataclass('Record', described, kw_only=True)


def holder(inner: type) -> type:
    """Return a record with another one as the default of its field."""
    return record(a=(inner, field(default_factory=partial(inner, a=1))))


def enum(**members: Any) -> Any:
    return Enum('Kind', members)


def typed_dict(**fields: Any) -> Any:
    return TypedDict('Typed', fields)  # type: ignore[operator]


Plain = record(a=int)
OTHER_DEFAULT = "the earlier default of the parameter 'value.b' of 'do', 1"
NO_DEFAULT = "data without the parameter 'value.b' of 'do' (give it a constant default)"
OTHER_TYPE = "the earlier type of the parameter 'value' of 'do'"


class Colour(Flag):
    RED = 1
    BLUE = 2


class MoreColours(Flag):
    RED = 1
    BLUE = 2
    GREEN = 4


class Open(Enum):
    A = 'a'

    @classmethod
    def _missing_(cls, value: object) -> 'Open':  # noqa: ARG003
        return cls.A


class MoreOpen(Enum):
    A = 'a'
    B = 'b'

    @classmethod
    def _missing_(cls, value: object) -> 'MoreOpen':  # noqa: ARG003
        return cls.A


struct = partial(defstruct, 'Record')
A, B = (defstruct(name, [('x', int)], tag=True) for name in 'AB')


@pytest.mark.parametrize(
    ('old', 'new'),
    [
        (int, Optional[int]),
        (int, int | float),
        (float, float | Decimal),
        (str, int | str),
        (list[int], list[int] | int),
        (Plain, record(a=int, b=(int, 1))),
        (Plain, record(a=(int, 1))),
        (Plain, record(a=int | str)),
        (Plain, struct([('a', int), ('b', int, 1)])),
        (Plain, Plain | None),
        (A, A | B),
        (A | B, Union[B, A, None]),
        (dict[str, Plain], dict[str, record(a=int, b=(list[int], field(default_factory=list)))]),
        (tuple[Plain, int], tuple[record(a=int, b=(str, '')), int]),
        (holder(Plain), holder(record(a=int, b=(int, 2)))),
        (
            struct([('a', int)], array_like=True),
            struct([('a', int), ('b', int, 1)], array_like=True),
        ),
        (NamedTuple('Pair', [('a', int)]), struct([('a', int), ('b', int, 1)], array_like=True)),
        (enum(A='a'), enum(A='a', B='b')),
        (Colour, MoreColours),
        (Literal['a'], Literal['b', 'a'] | None),
        (typed_dict(a=int), typed_dict(a=int, b=NotRequired[int])),
        (Plain, struct([('a', int), ('b', int | UnsetType, UNSET)])),
        (Annotated[int, Meta(ge=0)], Annotated[int, Meta(ge=0, title='a number')] | None),
        (
            Annotated[dict[str, Any], Meta(title='anything')],
            Annotated[dict[str, Any], Meta(title='anything')] | None,
        ),
    ],
)
def test_shape_contains_an_earlier_one(old: Any, new: Any) -> None:
    """A later program can have more fields, members and defaults."""
    assert find_missing(shape_of(new), shape_of(old)) == ''
    assert find_missing(shape_of(old), shape_of(new)) != ''


@pytest.mark.parametrize(
    ('old', 'new', 'missing'),
    [
        (int, str, OTHER_TYPE),
        (int, float, OTHER_TYPE),
        (float, int | float, f'{OTHER_TYPE} (numbers would be read in another way)'),
        (Decimal, Decimal | float, f'{OTHER_TYPE} (numbers would be read in another way)'),
        (str, date, OTHER_TYPE),
        (list[int], set[int], OTHER_TYPE),
        (list[int], tuple[int, ...], OTHER_TYPE),
        (tuple[int], tuple[int, int], OTHER_TYPE),
        (Plain, A, OTHER_TYPE),
        (A, B, OTHER_TYPE),
        (Literal['a'], enum(a='a'), OTHER_TYPE),
        (Annotated[int, Meta(ge=0)], int, OTHER_TYPE),
        (Annotated[int, Meta(ge=0)], Annotated[int, Meta(ge=1)], OTHER_TYPE),
        (Plain, record(b=(int, 1)), "the parameter 'value.a' of 'do'"),
        (Plain, struct([('a', int)], rename='upper'), "the parameter 'value.a' of 'do'"),
        (Plain, record(a=int, b=int), NO_DEFAULT),
        (Plain, record(a=int, b=(UUID, field(default_factory=uuid4))), NO_DEFAULT),
        (Plain, record(a=int, b=(date, field(default_factory=date.today))), NO_DEFAULT),
        (
            Plain,
            record(a=int, b=(str, field(default_factory=lambda: gethostname().upper()))),
            NO_DEFAULT,
        ),
        (record(b=(int, 1)), record(b=(int, 2)), OTHER_DEFAULT),
        (record(b=(int, 1)), record(b=int), OTHER_DEFAULT),
        (
            struct([('a', int), ('b', int)], array_like=True),
            struct([('b', int), ('a', int)], array_like=True),
            "the earlier order of fields in the parameter 'value' of 'do'",
        ),
        (enum(A='a', B='b'), enum(A='a'), "the value 'b' of the parameter 'value' of 'do'"),
        (
            Enum('Kind', [(name, auto()) for name in 'AB']),
            Enum('Kind', [(name, auto()) for name in 'AXB']),
            "the earlier value of B in the parameter 'value' of 'do', 2",
        ),
        (
            Open,
            MoreOpen,
            "the earlier values of the parameter 'value' of 'do' (its class accepts others, too)",
        ),
        (
            typed_dict(a=int),
            typed_dict(a=NotRequired[int]),
            "the earlier type of the parameter 'value.a' of 'do' (only one can be left out)",
        ),
    ],
)
def test_shape_must_read_old_values_as_before(old: Any, new: Any, missing: str) -> None:
    """The message says what the cluster uses, and the new program does not have."""
    assert find_missing(shape_of(new), shape_of(old)) == missing


@dataclass
class Tree:
    children: 'dict[str, Tree]' = field(default_factory=dict)
    kind: str | int | None = None


@dataclass
class Branch:
    kind: int | str | None = None
    children: 'dict[str, Branch]' = field(default_factory=dict)


@dataclass
class Trunk:
    kind: str | int | None = None
    children: dict[str, Branch] = field(default_factory=dict)


def test_names_of_classes_and_the_order_of_definitions_do_not_matter() -> None:
    """Otherwise, a program that was only tidied up could not take part."""
    assert shape_of(Tree) == shape_of(Branch)
    assert find_missing(shape_of(Tree), shape_of(Trunk)) == ''
    assert find_missing(shape_of(Trunk), shape_of(Tree)) == ''
    assert activate_schema(shape_of(Trunk), used := activate_schema(shape_of(Tree), '')) == used


def test_record_is_described_once() -> None:
    places = record(**{f'place{number}': Plain for number in range(30)})
    assert shape_of(places).count('["a","int",""]') == 1


def test_attributes_need_constant_defaults_when_they_are_new() -> None:
    """Each node adds them to old data."""

    @dataclass
    class Counter:
        count: int = 0

        @command
        def add(self) -> int: ...

    @dataclass
    class Named(Counter):
        names: list[str] = field(default_factory=list)

    @dataclass
    class Numbered(Counter):
        number: UUID = field(default_factory=uuid4)

    @dataclass
    class Two:
        first: Any
        second: Any

    counter, named, numbered = (ObjectMachine(each()).shape for each in (Counter, Named, Numbered))
    assert find_missing(named, counter) == ''
    assert find_missing(counter, named) == "the attribute 'names'"
    assert find_missing(numbered, counter) == (
        "data without the attribute 'number' (give it a constant default)"
    )
    assert (
        find_missing(ObjectMachine(Two(Counter(), Named())).shape, counter) == "the command 'add'"
    )


def test_only_fields_that_are_new_in_old_records_keep_their_defaults() -> None:
    """The sender of a command fills in the others. So they may differ between nodes, or change."""
    first, changed = record(a=(float, 1.0)), record(a=(float, 2.0))
    used = activate_schema(shape_of(first), '')
    assert find_missing(shape_of(changed), used) == ''
    assert activate_schema(shape_of(changed), used) == used

    later = activate_schema(shape_of(record(a=(float, 3.0), b=(int, 1))), used)
    assert find_missing(shape_of(record(a=(float, 4.0), b=(int, 1))), later) == ''
    assert find_missing(shape_of(record(a=(float, 3.0), b=(int, 2))), later) == OTHER_DEFAULT
    last = activate_schema(shape_of(record(a=(float, 4.0), b=(int, 1), c=(int, 1))), later)
    assert find_missing(shape_of(record(a=(float, 3.0), b=(int, 2), c=(int, 1))), last)


def test_other_state_machines_have_only_names() -> None:
    used = describe_names(['set', 'add'])
    assert used == describe_names(['add', 'set'])
    assert find_missing(describe_names(['add']), used) == "the command 'set'"
    assert find_missing('', used) == "the command 'add'"
    assert find_missing(used, '') == ''


@dataclass
class Everything:
    """A program as of the release that first described programs. Never change it."""

    tree: Tree = field(default_factory=Tree)
    union: A | B | int | None = None
    colours: dict[str, Colour] = field(default_factory=dict)
    size: Annotated[int, Meta(ge=0)] = 1
    name: Literal['b', 'a'] | None = 'a'
    ids: set[UUID] = field(default_factory=set)
    day: date = field(default_factory=date.today)

    @command
    def do(self, value: tuple[int, float], *, price: float = 0) -> list[Decimal]: ...


EXPECTED = (
    '{"commands":{"do":[0,["list","decimal"]]},"state":{"":1},"types":[["record",[["price","f'
    'loat","0.0"],["value",["tuple","int","float"],""]],false,null],["record",[["colours",["d'
    'ict","str",2],"{}"],["day","date","?"],["ids",["set","uuid"],"[]"],["name",["union","nul'
    'l",3],"\\"a\\""],["size",["limited","int","ge=0"],"1"],["tree",4,"{\\"children\\":{},\\"kind\\'
    '":null}"],["union",["union","int","null",5,6],"null"]],false,null],["enum",[["BLUE",2],['
    '"RED",1]],"flag"],["enum",[["a","a"],["b","b"]],"literal"],["record",[["children",["dict'
    '","str",4],"{}"],["kind",["union","int","null","str"],"null"]],false,null],["record",[["'
    'x","int",""]],false,["type","A"]],["record",[["x","int",""]],false,["type","B"]]]}'
)


def test_program_is_always_described_in_the_same_way() -> None:
    """The log contains the text, so all releases and all versions of Python must agree."""
    assert ObjectMachine(Everything()).shape == EXPECTED


def test_added_command_keeps_its_types_beside_those_of_the_other_shape() -> None:
    """Both shapes number their records from 0."""

    class Other:
        @command
        def undo(self, value: record(b=str, c=enum(x=1))) -> None: ...

    used, own = (
        shape_of(list[record(a=Optional[Plain], k=enum(y='y'))]),
        ObjectMachine(Other()).shape,
    )
    both = add_commands(own, used)
    assert (find_missing(both, used), find_missing(both, own)) == ('', '')
    changed = shape_of(list[record(a=Optional[record(a=str)], k=enum(y='y'))])
    assert "the earlier type of the parameter 'value.a.a'" in find_missing(changed, both)


def test_removed_part_with_its_own_snapshots_is_missing() -> None:
    old = Schema({}, {'kept.': None, 'removed.': None}).encode()
    new = Schema({}, {'kept.': None}).encode()
    assert find_missing(new, old) == "the attribute 'removed'"
