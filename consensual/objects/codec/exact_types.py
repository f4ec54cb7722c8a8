"""Shows without a copy that `Comparison` would accept a value: the fast path of snapshots.

Commands wait while a state is read, and most of that time would go into decoding a copy and
comparing it. But if a value has exactly the types of its annotation, and no code of the user runs
when it is decoded, then its copy is exact. So it is enough to check the types, column by column;
see `comparison`. In any other case, the copy is made and compared.
"""

from collections.abc import Callable, Iterable, Iterator
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import partial
from inspect import getattr_static, isdatadescriptor, ismemberdescriptor
from itertools import chain
from math import isfinite
from operator import attrgetter, itemgetter
from types import GenericAlias, NoneType
from typing import Any
from uuid import UUID

import msgspec
from msgspec import inspect

from consensual.objects.codec.comparison import FEW, TEXT_PER_VALUE, are_exact_copies, select
from consensual.objects.codec.inspection import KEYS, LIMITS, ORIGIN, class_of, slots_of
from consensual.objects.codec.records import hooks_of

_ARRAYS: dict[type, type] = {
    inspect.ListType: list,
    inspect.SetType: set,
    inspect.FrozenSetType: frozenset,
    inspect.VarTupleType: tuple,
}
_SETS = inspect.SetType, inspect.FrozenSetType
_INTEGERS = inspect.IntType, inspect.EnumType, inspect.LiteralType
"""The types that take an int before `float` does, in a union."""

_LEAVES: dict[type, type] = {
    inspect.BytesType: bytes,
    inspect.DecimalType: Decimal,
    inspect.UUIDType: UUID,
    inspect.DateTimeType: datetime,
    inspect.DateType: date,
    inspect.TimeType: time,
    inspect.TimeDeltaType: timedelta,
}
"""Types whose values have a text of their own in JSON. A column of them is copied and compared."""

_encode = msgspec.json.Encoder().encode
_flatten = chain.from_iterable


class _Unsure(Exception):
    """The value is large, or its copy may differ."""


class _Survey:
    """What was found in one value.

    objects: its containers and records, in lists of one type each.
    """

    def __init__(self) -> None:
        self.objects: list[list[Any]] = []
        self._size = 0

    def count(self, number: int) -> None:
        """Count nested values as `is_small` does, before they are read."""
        self._size += number
        _require(self._size <= FEW)


Check = Callable[[list[Any], _Survey], None]
"""Takes a column of values of one class. Raises `_Unsure` unless their copies are exact."""

Checks = dict[type, Check]
"""The check for each class that the values of a type can have, as far as there is one."""


class ExactTypes:
    """Checks values against the types of one annotation.

    info: the annotation, as `msgspec.inspect` describes it.
    keeps_numbers: see `forms.Rules`.
    """

    def __init__(self, info: Any, *, keeps_numbers: bool = False) -> None:
        self._keeps_numbers = keeps_numbers
        self._records: dict[Any, list[Checks]] = {}  # by class: the checks of the fields
        self._checks = self._find_checks(info)

    def find_objects(self, value: Any) -> list[list[Any]] | None:
        """Return the containers and records in a value, in lists of one type each, itself first.

        Returns None unless the value is small (see `is_small`), and its copy is certainly exact,
        provided that it can be encoded, and that none of these objects is in two places.
        """
        survey = _Survey()
        try:
            _check(self._checks, [value], survey)
        except (_Unsure, AttributeError, KeyError, RecursionError):  # or a field is missing
            return None
        return survey.objects

    def _find_checks(self, info: Any) -> Checks:
        if any(getattr(info, name, None) is not None for name in LIMITS):
            return {}
        kind = type(info)
        if kind is inspect.Metadata:
            return self._find_checks(info.type)
        if kind is inspect.UnionType:
            return self._find_union_checks(info.types)
        if kind is inspect.AnyType or class_of(info) is object:
            return _JSON
        if kind is inspect.FloatType and self._keeps_numbers:
            return _SCALARS[kind] | _SCALARS[inspect.IntType]
        if kind in _SCALARS:
            return _SCALARS[kind]
        if kind is inspect.LiteralType:
            types = [*map(type, info.values)]
            return {
                cls: partial(_check_members, frozenset(select([*info.values], types, cls)))
                for cls in {*types} & {str, int}
            }
        if kind in _LEAVES or kind is inspect.EnumType:
            cls = _LEAVES.get(kind) or info.cls
            return {cls: partial(_check_copies, msgspec.json.Decoder(GenericAlias(list, cls)))}
        return self._find_container_checks(info)

    def _find_union_checks(self, members: Iterable[Any]) -> Checks:
        members = [each.type if isinstance(each, inspect.Metadata) else each for each in members]
        found = [self._find_checks(each) for each in members]
        if any(each is _JSON for each in found):  # msgspec ignores the other members
            return _JSON
        if any(isinstance(each, (*_INTEGERS, inspect.UnionType)) for each in members):
            found = [
                {float: checks[float]} if isinstance(each, inspect.FloatType) and checks else checks
                for each, checks in zip(members, found, strict=True)
            ]
        return {cls: check for checks in found for cls, check in checks.items()}

    def _find_container_checks(self, info: Any) -> Checks:
        kind = type(info)
        if kind is inspect.DictType:
            keys = self._find_checks(info.key_type) if _is_plain_key(info.key_type) else {}
            if isinstance(info.key_type, inspect.AnyType):
                keys = _SCALARS[inspect.StrType]
            items = self._find_checks(info.value_type)
            return {dict: partial(_check_dicts, keys, items)}
        if kind in _ARRAYS:
            # A set of records or tuples can lose items, depending on how these compare.
            if kind in _SETS and type(info.item_type) not in (
                *_SCALARS,
                *_LEAVES,
                inspect.EnumType,
            ):
                return {}
            return {_ARRAYS[kind]: partial(_check_arrays, self._find_checks(info.item_type))}
        if kind is inspect.TupleType:
            return {tuple: partial(_check_tuples, [*map(self._find_checks, info.item_types)])}
        if kind in (inspect.DataclassType, inspect.StructType) and _is_plain(info):
            if info.cls not in self._records:
                fields = self._records[info.cls] = []  # now, because the class can contain itself
                fields += (self._find_checks(field.type) for field in info.fields)
            names = [field.name for field in info.fields]
            return {class_of(info): partial(_check_records, names, self._records[info.cls])}
        return {}


def _is_plain_key(info: Any) -> bool:
    """Return whether the copy of a key is that of the same value, although each key is a string.

    With `Literal['404', 500]`, the decoder cannot tell '404' from a number.
    """
    if isinstance(info, inspect.LiteralType):
        return {*map(type, info.values)} in ({str}, {int})
    return isinstance(info, KEYS)


def _is_plain(info: Any) -> bool:
    """Return whether a class of records only stores its fields, and all of them are encoded."""
    cls = class_of(info)
    if hooks_of(cls) or cls.__getattribute__ is not object.__getattribute__:
        return False
    if isinstance(info, inspect.StructType):
        return not (cls.__struct_config__.omit_defaults or cls.__dictoffset__)
    # Neither an attrs class, whose private fields are not encoded, nor a subclass of `list`, say.
    if not hasattr(cls, '__dataclass_fields__') or cls.__new__ is not object.__new__:
        return False
    names = {field.name for field in info.fields}
    attributes = [getattr_static(cls, name, None) for name in names]
    if cls.__dictoffset__:
        return not slots_of(cls) and not any(map(isdatadescriptor, attributes))
    return {*slots_of(cls)} == names and all(map(ismemberdescriptor, attributes))


def _require(condition: object) -> None:
    if not condition:
        raise _Unsure


def _check(checks: Checks, column: Iterable[Any], survey: _Survey) -> None:
    values = [*column]
    kinds = {*map(type, values)}
    _require(kinds <= checks.keys())
    if len(kinds) == 1:
        return checks[kinds.pop()](values, survey)
    types = [*map(type, values)]
    for kind in kinds:
        checks[kind](select(values, types, kind), survey)
    return None


def _check_strings(values: list[str], survey: _Survey) -> None:
    survey.count(sum(map(len, values)) // TEXT_PER_VALUE)


def _check_integers(values: list[int], _: _Survey) -> None:
    _require(min(values) >= -(1 << 63) and max(values) < 1 << 64)


def _check_floats(values: list[float], _: _Survey) -> None:
    _require(isfinite(sum(values)))


def _check_members(members: frozenset[Any], values: list[Any], _: _Survey) -> None:
    _require(members.issuperset(values))


def _check_copies(decoder: msgspec.json.Decoder[Any], values: list[Any], survey: _Survey) -> None:
    if type(values[0]) is bytes:
        _check_strings(values, survey)
    try:
        copies = decoder.decode(_encode(values))
    except (TypeError, ValueError, OverflowError) as error:
        raise _Unsure from error
    _require(are_exact_copies(values, copies, []))


def _check_dicts(keys: Checks, items: Checks, values: list[Any], survey: _Survey) -> None:
    survey.count(sum(map(len, values)))
    survey.objects.append(values)
    _check(keys, _flatten(values), survey)
    _check(items, _flatten(map(dict.values, values)), survey)


def _check_arrays(items: Checks, values: list[Any], survey: _Survey) -> None:
    survey.count(sum(map(len, values)))
    survey.objects.append(values)
    _check(items, _flatten(values), survey)


def _check_tuples(items: list[Checks], values: list[Any], survey: _Survey) -> None:
    _require({*map(len, values)} == {len(items)})
    survey.count(len(values) * len(items))
    survey.objects.append(values)
    for checks, column in zip(items, zip(*values, strict=True), strict=True):
        _check(checks, column, survey)


def _check_records(
    names: list[str], fields: list[Checks], values: list[Any], survey: _Survey
) -> None:
    survey.count(len(values) * len(names))
    survey.objects.append(values)
    columns: Iterator[Iterable[Any]] = (map(attrgetter(name), values) for name in names)
    if type(values[0]).__dictoffset__:  # read only the own attributes, and not those of the class
        own = [*map(vars, values)]
        others = sum(map(len, own)) - len(values) * len(names)
        _require(not others or others == sum(ORIGIN in each for each in own))
        columns = (map(itemgetter(name), own) for name in names)
    for checks, column in zip(fields, columns, strict=True):
        _check(checks, column, survey)


_SCALARS: dict[type, Checks] = {
    inspect.NoneType: {NoneType: lambda *_: None},
    inspect.BoolType: {bool: lambda *_: None},
    inspect.IntType: {int: _check_integers},
    inspect.FloatType: {float: _check_floats},
    inspect.StrType: {str: _check_strings},
}

_JSON: Checks = {cls: check for checks in _SCALARS.values() for cls, check in checks.items()}
_JSON[list] = partial(_check_arrays, _JSON)
_JSON[dict] = partial(_check_dicts, _SCALARS[inspect.StrType], _JSON)
