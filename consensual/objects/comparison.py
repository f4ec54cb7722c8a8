"""`Comparison`: checks that a copy of a value would behave as the value does; see `copying`."""

from collections.abc import Callable, Iterator, Mapping
from datetime import datetime, time
from enum import Enum
from functools import cache, cached_property
from math import isfinite
from sys import getrefcount
from typing import Any, Optional

from msgspec import json, structs

from consensual.objects.columns import are_exact_copies, is_constant
from consensual.objects.defaults import default_of
from consensual.objects.normal_form import CONSTANTS, SCALARS
from consensual.objects.records import attributes_of

type_of: Callable[[object], Any] = type
"""`type`, but typed to return `Any`: mypy rejects `type(value)` as an argument of `is_constant`."""


MANY = 16
"""If a container has more values than this, they are compared all at once; see `columns`."""


def _pair(parts: list[Any], copies: list[Any]) -> Iterator[tuple[Any, Any, int]]:
    """Return an iterator of each part, its copy, and the number of references to the part."""
    return zip(parts, copies, map(getrefcount, parts), strict=True)


_sample: list[Any] = [[]]
_ONE_REFERENCE = next(_pair([*_sample], [None]))[2]
"""What `_pair` counts for an object that is only in its container."""


class Comparison:
    """Checks that every command would behave the same on a state and on its copy.

    Equality is not enough. 0 is equal to 0.0 but printed differently, and a defaultdict is equal to
    a dict. And if an object is in two places, a copy has two objects: a change of one would not
    change the other.

    owners: for the id of each object that was found already, the name of its place in the state.
    variables: for the id of each object in a variable outside of the state, the variable's name.
    identity: the name of a method that compares objects by `is`, or ''. With such a method, a
        frozen record must not be in two places either.
    """

    def __init__(
        self,
        owners: Optional[Mapping[int, str]] = None,
        variables: Optional[Mapping[int, str]] = None,
        identity: str = '',
    ) -> None:
        self._owners = {**(owners or {})}
        self._variables = variables or {}
        self._identity = identity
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
            self._compare_contents(part, copy, other_references=1)
        except RecursionError as error:
            raise ValueError(f'{name} is nested too deeply') from error

    def check_owner(self, name: str, value: Any) -> None:
        """Record where an object is. Raises `ValueError` if it must not be in two places but is."""
        self._name = name
        if not self._can_share(type_of(value)):
            self._check_owner(value)

    def _can_share(self, kind: Any) -> bool:
        return is_constant(kind) and (not self._identity or issubclass(kind, tuple | frozenset))

    def _compare(self, value: Any, copy: Any, *, is_alone: bool = False) -> None:
        """Compare two values. `is_alone`: the value can be reached in only one way."""
        kind = type_of(value)
        if kind is not type_of(copy):
            raise self._difference(value, copy)
        if kind in CONSTANTS or issubclass(kind, Enum):
            if value != copy:
                raise self._difference(value, copy)
        elif issubclass(kind, datetime | time):
            if (value, value.tzinfo, value.fold) != (copy, copy.tzinfo, copy.fold):
                raise self._difference(value, copy)
        elif is_alone:
            self._compare_contents(value, copy)
        elif self._can_share(kind):
            # An immutable value may be in two places. A list in it is then shared, too, although
            # the list has only one reference.
            self._compare_contents(value, copy, is_shared=True)
        else:
            self._check_owner(value)
            self._compare_contents(value, copy)

    def _compare_contents(
        self, value: Any, copy: Any, *, other_references: int = 0, is_shared: bool = False
    ) -> None:
        """Compare what two values contain.

        other_references: 1 if `value` is a temporary container, which also refers to the items.
        is_shared: `value` may be in two places.
        """
        parts, copies = _parts_of(value, copy)
        if len(parts) != len(copies):
            raise self._difference(value, copy)
        others = None if is_shared else other_references
        if len(parts) > MANY and are_exact_copies(
            parts, copies, others, can_share=not self._identity
        ):
            return
        # The reference count of a part that is only in `value`. 0 matches no part.
        alone = 0 if is_shared else _ONE_REFERENCE + other_references
        for part, other, references in _pair(parts, copies):
            if type(part) not in SCALARS:
                self._compare(part, other, is_alone=references == alone)
            elif type(part) is not type(other) or part != other:
                raise self._difference(part, other)

    def _check_owner(self, value: Any) -> None:
        owner = self._owners.get(id(value)) or self._variables.get(id(value))
        if owner is not None:
            if is_constant(type_of(value)):
                advice = f'compare it by `==` in {self._identity}(), and not by `is`'
            elif id(value) in self._variables:
                advice = 'let the command store a copy of the variable, as `copy.deepcopy` makes it'
            else:
                advice = 'keep it in one place, and refer to it by a key'
            raise ValueError(
                f'{value!r:.200} is in {owner} and again in {self._name}. In a copy, it would be '
                f'two objects: {advice}'
            )
        self._owners[id(value)] = self._name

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
    if attributes.keys() != others.keys():
        cached = [name for name in attributes if _is_cached(type(value), name)]
        if cached and not is_constant(type_of(value)):
            raise ValueError(
                f'{type(value).__name__}.{cached[0]} is a cached_property, which keeps its value '
                'when a command changes the object. In a copy, it would be computed again: use a '
                'property'
            )
        for name in cached:
            attributes.pop(name)
            others.pop(name, None)
    if attributes.keys() != others.keys():
        return [sorted(attributes)], [sorted(others)]  # so that the error shows the names
    return [*attributes.values()], [others[name] for name in attributes]


def _is_cached(type_: Any, name: str) -> bool:
    return isinstance(getattr(type_, name, None), cached_property)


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
