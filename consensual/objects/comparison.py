"""`Comparison`: checks that a copy of a value would behave as the value does; see `copying`."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from datetime import datetime, time
from enum import Enum
from functools import cache, partial
from math import isfinite
from typing import Any, Optional

from msgspec import Struct, json, structs

from consensual.objects.columns import are_exact_copies
from consensual.objects.defaults import default_of
from consensual.objects.normal_form import CONSTANTS, SCALARS
from consensual.objects.records import attributes_of, is_cached

MANY = 16
"""If a container has more values than this, they are compared all at once; see `columns`."""

_OBJECT_SIZE = object.__basicsize__
"""No two objects are closer in memory than this many bytes."""

_PAGE_SIZE = (1 << 16) // _OBJECT_SIZE
"""The bytes of `Places` for 64 KiB of memory."""

_MAX_MARK = 255


class Places:
    """The objects that were found in a state, by identity, each with the name of its place.

    It has one byte for each address at which an object can be: in CPython, `id` is the address. A
    dict of millions of ids would block the event loop when it grows, and again when it is freed.

    The objects must stay alive as long as this is used.
    """

    def __init__(self) -> None:
        self._pages: defaultdict[int, bytearray] = defaultdict(partial(bytearray, _PAGE_SIZE))
        self._marks: dict[str, int] = {}  # by name: the byte of its objects, from 1 on

    def add(self, ids: Sequence[int], name: str) -> Optional[tuple[int, str]]:
        """Record objects. Return the id and the earlier place of the first one that is known."""
        mark = self._marks.setdefault(name, min(len(self._marks) + 1, _MAX_MARK))
        pages = self._pages
        for each in ids:
            page, slot = pages[each >> 16], (each & 0xFFFF) // _OBJECT_SIZE
            if found := page[slot]:
                return each, 'the state' if found == _MAX_MARK else [*self._marks][found - 1]
            page[slot] = mark
        return None


class Comparison:
    """Checks that every command would behave the same on a state and on its copy.

    Equality is not enough. 0 is equal to 0.0 but printed differently, and a defaultdict is equal to
    a dict. And if an object is in two places, a copy has two objects: a change of one would not
    change the other.

    owners: for the id of each object that was found already, the name of its place in the state.
    shares_frozen: a frozen record may be in two places even if it is not equal to its copy.
    """

    def __init__(
        self, owners: Optional[Mapping[int, str]] = None, *, shares_frozen: bool = False
    ) -> None:
        self._places = Places()
        for each, name in (owners or {}).items():
            self._places.add([each], name)
        self._shares_frozen = shares_frozen
        self._name = ''

    def check(self, name: str, value: Any, copy: Any) -> None:
        """Raise `ValueError` if the copy could behave differently.

        name: that of the value, for error messages.
        """
        self._name = name
        try:
            self._compare(value, copy)
        except RecursionError as error:
            raise ValueError(f'{name} is nested too deeply') from error

    def check_part(self, name: str, part: Any, copy: Any) -> None:
        """Like `check`, for some items of a large value. `part` is a new dict or list of them."""
        self._name = name
        try:
            self._compare_contents(part, copy)
        except RecursionError as error:
            raise ValueError(f'{name} is nested too deeply') from error

    def check_owners(self, name: str, values: list[Any]) -> None:
        """Record where objects of one type are. Raises `ValueError` if one is in two places."""
        kind: Any = type(values[0])
        if _is_frozen(kind) and (self._shares_frozen or kind.__eq__ is not object.__eq__):
            return
        if found := self._places.add([*map(id, values)], name):
            value = next(each for each in values if id(each) == found[0])
            raise ValueError(
                f'{value!r:.200} is in {found[1]} and again in {name}. In a copy, it would be two '
                'objects: keep it in one place, and refer to it by a key'
            )

    def _compare(self, value: Any, copy: Any) -> None:
        kind = type(value)
        if kind is not type(copy):
            raise self._difference(value, copy)
        if kind in CONSTANTS or issubclass(kind, Enum):
            if value != copy:
                raise self._difference(value, copy)
        elif issubclass(kind, datetime | time):
            if (value, value.tzinfo, value.fold) != (copy, copy.tzinfo, copy.fold):
                raise self._difference(value, copy)
        else:
            self.check_owners(self._name, [value])
            self._compare_contents(value, copy)

    def _compare_contents(self, value: Any, copy: Any) -> None:
        parts, copies = _parts_of(value, copy)
        if len(parts) != len(copies):
            raise self._difference(value, copy)
        objects: list[list[Any]] = []
        if len(parts) > MANY and are_exact_copies(parts, copies, objects):
            for values in objects:
                self.check_owners(self._name, values)
            return
        for part, other in zip(parts, copies, strict=True):
            if type(part) not in SCALARS:
                self._compare(part, other)
            elif type(part) is not type(other) or part != other:
                raise self._difference(part, other)

    def _difference(self, value: Any, copy: Any) -> ValueError:
        if isinstance(value, float) and not isfinite(value):
            return special_number_error(self._name, value)
        return ValueError(
            f'{self._name} contains {value!r:.200}, which would be {copy!r:.200} in a copy: use '
            'exactly the types of the annotations'
        )


def _parts_of(value: Any, copy: Any) -> tuple[list[Any], list[Any]]:
    """Return what a value and its copy contain, in the same order."""
    if isinstance(value, dict):
        return [*value, *value.values()], [*copy, *copy.values()]
    if isinstance(value, set | frozenset):
        copies = {part: part for part in copy}
        return [*value], [copies.get(part) for part in value]
    if isinstance(value, list | tuple):
        return [*value], [*copy]
    attributes, others = attributes_of(value), attributes_of(copy)
    if [*attributes] == [*others]:
        return [*attributes.values()], [*others.values()]
    is_attrs = hasattr(type(value), '__attrs_attrs__')  # the encoder writes all public attributes
    for name in attributes.keys() | others.keys():
        if is_cached(type(value), name) and (name[0] == '_' or not is_attrs):
            attributes.pop(name, None)
            others.pop(name, None)
    if attributes.keys() != others.keys():
        return [sorted(attributes)], [sorted(others)]  # so that the error shows the names
    return [*attributes.values()], [others[name] for name in attributes]


@cache
def _is_frozen(kind: Any) -> bool:
    """Return whether a type of container or record is immutable. Its contents may be mutable."""
    if issubclass(kind, Struct):
        return bool(kind.__struct_config__.frozen)
    if parameters := getattr(kind, '__dataclass_params__', None):
        return bool(parameters.frozen)
    if properties := getattr(kind, '__attrs_props__', None):  # since attrs 25.4
        return bool(properties.is_frozen)
    return issubclass(kind, tuple | frozenset)


@cache
def has_exact_default(struct: Any, name: str) -> bool:
    """Return whether the default of a field of a `Struct` would be the same in a copy.

    With `price: float = 0`, it would be 0.0. So a snapshot leaves it out if `omit_defaults` is set.

    struct: the class; a generic one with its arguments.
    """
    (field,) = (each for each in structs.fields(struct) if each.name == name)
    if (default := default_of(field)) is None:
        return False
    value = default.make()
    try:
        Comparison().check(name, value, json.decode(json.encode(value), type=field.type))
    except (TypeError, ValueError):
        return False
    return True


def special_number_error(name: str, number: float) -> ValueError:
    """Return the error for a value that contains an infinite number or NaN."""
    return ValueError(
        f'{name} contains {number}, which JSON cannot represent: use None instead, with the type '
        'Optional[float]'
    )
