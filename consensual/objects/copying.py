"""Copies values as JSON, and makes sure that no copy differs from its original.

State, arguments and results are sent between nodes as JSON. If a value changed on the way, the
nodes would differ. So only types are allowed whose values JSON can represent exactly, and each
value is compared with its copy.
"""

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Generator, Iterator, Mapping
from contextlib import suppress
from datetime import datetime, time
from enum import Enum
from functools import cache, cached_property
from math import isfinite
from pathlib import PurePath
from sys import getrefcount
from typing import Any, Generic, Optional, TypeVar

import msgspec
from msgspec import inspect

from consensual.objects.normal_form import (
    CONSTANTS,
    SCALARS,
    can_lack_defaults,
    describe_state,
    fill_in_defaults,
)
from consensual.objects.restoring import class_of, restore, runs_code, walk
from consensual.raft.driver.batches import SIZE, Batches, Deferred, divide

T = TypeVar('T')

_KEYS = (
    inspect.StrType,
    inspect.IntType,
    inspect.EnumType,
    inspect.LiteralType,
    inspect.DateTimeType,
    inspect.DateType,
    inspect.UUIDType,
)
_SETS = inspect.SetType, inspect.FrozenSetType
_SUBSTITUTES: dict[type, str] = {
    deque: 'a list',
    defaultdict: 'a dict, and its method `setdefault`',
    Counter: 'a dict, and its method `get`',
    OrderedDict: 'a dict, which also keeps its order',
    PurePath: 'a str',
}
"""What to use instead of types that JSON cannot represent."""

_encode = msgspec.json.Encoder().encode

type_of: Callable[[object], Any] = type
"""The types of values are not known here. mypy does not accept them as arguments of `cache`."""


class Copier(Generic[T]):
    """Copies values of one type.

    type_, type: the type; raises `TypeError` if its values can change on their way through JSON.
    name: what the values are, for error messages.
    decode: returns the value of a JSON text. Raises `ValueError` if the text does not fit to the
        type, or has a field that a class does not have.
    """

    def __init__(self, type_: Any, name: str) -> None:
        self.type = type_
        self.name = name
        try:
            info = inspect.type_info(type_)
            types = [*walk(info, set())]
            self._decode: Callable[[str | bytes], T] = msgspec.json.Decoder(type_).decode
        except (TypeError, NameError) as error:
            raise TypeError(f'{name} cannot be replicated: {error}') from error
        # Programs of earlier releases can have `Any` in a type with a title or description.
        checked = walk(info, set(), skips_metadata=True)
        if problem := next(filter(None, map(_problem, checked)), ''):
            raise TypeError(f'{name} cannot be replicated: {problem}')
        self._has_sets = any(isinstance(each, _SETS) for each in types)
        self._omits_defaults = any(map(_omits_defaults, types))
        self._can_lack_defaults = can_lack_defaults(types)
        self._runs_code = runs_code(type_)
        self.is_plain = not (self._has_sets or self._omits_defaults or self._can_lack_defaults)
        self._is_divisible = (
            isinstance(info, inspect.DictType | inspect.ListType) and not info.min_length
        )
        self.decode = self._decode_all if any(map(_ignores_fields, types)) else self._decode

    def __repr__(self) -> str:
        return f'Copier({self.name})'

    def encode(self, value: T, *, is_complete: bool = False) -> bytes:
        """Return a value as JSON text. Raises `ValueError` if its copy is not equal to it.

        is_complete: the text is the same for equal values in all processes; see `describe`.
        """
        text, copy = self._copy(value, self.restore if is_complete else self._decode)
        if copy != value or (type(copy) is not type(value) and type(value) not in SCALARS):
            if number := _find_special_number(value):
                raise _special_number_error(self.name, number)
            raise ValueError(
                f'{self.name} is {value!r:.200}, but a copy would be {copy!r:.200}: use only types '
                'that JSON can represent, and classes whose objects are equal to their copies'
            )
        return self.describe(value) if is_complete and not self.is_plain else text

    def complete(self, text: str) -> str:
        """Return a JSON text with all fields of its value, so that all nodes decode the same value.

        Otherwise, each node would fill in a default such as `default_factory=uuid4` for itself.

        Raises `ValueError` if the text does not fit to the type.
        """
        value = self._decode(text)
        if self._can_lack_defaults:
            fill_in_defaults(value)
        if _encode(value) == text.encode() and not self._omits_defaults:
            return text  # the order of its sets does not matter
        complete = self.describe(self.decode(text))
        try:
            # With `price: float = 0`, the default becomes 0.0, as if the caller had passed it.
            return self.describe(self.restore(complete)).decode()
        except ValueError:  # a default such as None does not fit to the type, so leave it out
            if self.describe(self.decode(text)) != complete:
                raise
            return text

    def describe(self, value: T) -> bytes:
        """Return a value as JSON text with all fields, the same for equal values."""
        if self._can_lack_defaults:
            fill_in_defaults(value)
        text = _encode(value)
        if self._has_sets or self._omits_defaults:
            return _encode(describe_state(value, msgspec.json.decode(text)))
        return text

    def restore(self, text: str | bytes) -> T:
        """Return the value of a text with all fields, also if `__post_init__` would change it.

        Raises `ValueError` if the text does not fit to the type.
        """
        if not self._runs_code:
            return self._decode(text)
        with suppress(ValueError):
            value = self._decode(text)
            if _encode(value) == (text.encode() if isinstance(text, str) else text):
                return value
        return restore(self.type, text)  # type: ignore[no-any-return]

    def view(self, value: T, comparison: 'Comparison', *, is_complete: bool = False) -> Any:
        """Return a value, the same for equal values in all processes. See `batches`.

        is_complete: see `describe_state`. Otherwise, nodes of earlier releases have to read it.

        Raises `ValueError`, at the latest when it is read, if a copy could behave differently.
        """
        if self._is_divisible and type(value) in (dict, list) and len(value) > SIZE:  # type: ignore[arg-type]
            return Batches(
                self._view_parts(value, comparison, is_complete=is_complete),
                is_dict=isinstance(value, dict),
            )

        def view() -> Any:
            state = self._view_part(value, comparison.check, is_complete=is_complete)
            return msgspec.json.decode(state) if isinstance(state, bytes) else state

        return view() if _is_small(value) else Deferred(view)

    def _view_parts(
        self, value: Any, comparison: 'Comparison', *, is_complete: bool
    ) -> Iterator[bytes]:
        comparison.check_owner(self.name, value)
        for part in divide(value):
            state = self._view_part(part, comparison.check_part, is_complete=is_complete)
            yield state if isinstance(state, bytes) else _encode(state)

    def _view_part(
        self, value: Any, check: Callable[[str, Any, Any], None], *, is_complete: bool
    ) -> Any:
        """Return a value as JSON text, or as JSON types."""
        if is_complete and self._can_lack_defaults:
            fill_in_defaults(value)
        text, copy = self._copy(value, self.restore if is_complete else self._decode)
        check(self.name, value, copy)
        if self._has_sets or (is_complete and self._omits_defaults):
            return describe_state(value, msgspec.json.decode(text), is_complete=is_complete)
        return text

    def restore_parts(self, batches: Batches, *, is_complete: bool) -> Generator[None, None, Any]:
        """Return the value of `Batches`, in steps. Raises `ValueError` like `decode`."""
        decode = self.restore if is_complete else self.decode
        if not self._is_divisible:  # the program has another type now
            return decode(_encode(batches.join()))
        value: Any = {} if batches.is_dict else []
        for text in batches.texts:
            part: Any = decode(text)
            if batches.is_dict:
                value.update(part)
            else:
                value.extend(part)
            yield
        return value

    def _copy(self, value: T, decode: Callable[[bytes], T]) -> tuple[bytes, T]:
        try:
            text = _encode(value)
            return text, decode(text)
        except (TypeError, ValueError, OverflowError, RecursionError) as error:
            if number := _find_special_number(value):
                raise _special_number_error(self.name, number) from error
            raise ValueError(f'{self.name}: {error}') from error

    def _decode_all(self, text: str | bytes) -> T:
        """Return the value of a text. Raises `ValueError` for a field that a class does not have.

        The decoder alone would drop it, for example after the field was renamed in the program.
        """
        value = self._decode(text)
        again = _encode(value)
        if again != (text.encode() if isinstance(text, str) else text):  # defaults were added?
            lost = {*_paths(msgspec.json.decode(text))} - {*_paths(msgspec.json.decode(again))}
            if lost:
                raise ValueError(
                    f'{self.name}: the field {".".join(min(lost))} is stored, but missing in this '
                    'program: keep it in its class, also if it is not used any more'
                )
        return value


FEW = 1000
"""Values that can be copied at once, which takes a few milliseconds."""


def _is_small(value: Any) -> bool:
    """Return whether there are only a few values in a value."""
    values, count = [value], 0
    while values:
        item = values.pop()
        if type(item) in CONSTANTS or isinstance(item, Enum):
            continue
        if isinstance(item, dict):
            parts = [*item.values()]
        elif isinstance(item, list | tuple | set | frozenset):
            parts = [*item]
        else:
            parts = [*attributes_of(item).values()]
        count += len(parts)
        if count > FEW:
            return False
        values += parts
    return True


def _find_special_number(value: Any) -> Optional[float]:
    """Return an infinite number or NaN in a value that cannot be copied, or None."""
    with suppress(TypeError, ValueError, OverflowError, RecursionError):
        parts = [msgspec.to_builtins(value, str_keys=True)]
        for part in parts:  # it grows meanwhile
            if isinstance(part, float) and not isfinite(part):
                return part
            if isinstance(part, dict | list | tuple | set | frozenset):
                parts += part.values() if isinstance(part, dict) else part
    return None


def _special_number_error(name: str, number: float) -> ValueError:
    return ValueError(
        f'{name} contains {number}, which JSON cannot represent: use None instead, with the type '
        'Optional[float]'
    )


def _problem(info: Any) -> str:
    """Return why values of a type can change on their way through JSON; '' if they cannot."""
    if isinstance(info, inspect.AnyType):
        return 'its type is not exact: say what it contains, as in dict[str, int]'
    if isinstance(info, inspect.CustomType):
        substitutes = (text for type_, text in _SUBSTITUTES.items() if issubclass(info.cls, type_))
        return (
            f'JSON cannot represent the type {info.cls.__name__}: '
            f'use {next(substitutes, "a dataclass")}'
        )
    if isinstance(info, inspect.DictType) and not isinstance(
        info.key_type, (*_KEYS, inspect.AnyType)
    ):
        return 'the keys of a dict must have one type: str, int, an enum, a date or a UUID'
    return ''


def _ignores_fields(info: Any) -> bool:
    """Return whether the decoder ignores fields that the type does not have."""
    if isinstance(info, inspect.StructType):
        return not info.forbid_unknown_fields
    return isinstance(info, inspect.DataclassType | inspect.TypedDictType)


def _omits_defaults(info: Any) -> bool:
    """Return whether the encoder leaves out fields that have their defaults."""
    return isinstance(info, inspect.StructType) and class_of(info).__struct_config__.omit_defaults


def _paths(value: Any, path: tuple[str, ...] = ()) -> Iterator[tuple[str, ...]]:
    """Yield the keys of a JSON value, each with those above it. Positions in lists are left out."""
    if isinstance(value, dict):
        for key, item in value.items():
            yield (*path, key)
            yield from _paths(item, (*path, key))
    elif isinstance(value, list):
        for item in value:
            yield from _paths(item, path)


MANY = 16
"""Scalars that are compared all at once."""


def _pair(parts: list[Any], copies: list[Any]) -> Iterator[tuple[Any, Any, int]]:
    """Return an iterator of each part, its copy, and the number of references to the part."""
    return zip(parts, copies, map(getrefcount, parts), strict=True)


_sample: list[Any] = [[]]
_ONE_REFERENCE = next(_pair([*_sample], [None]))[2]
"""What `_pair` counts for an object that is only in its container."""


class Comparison:
    """Compares a state with its copy. A command must do the same with both.

    Equality is not enough. 0 is equal to 0.0 but printed differently, and a defaultdict is equal to
    a dict. And if an object is in two places, a copy has two objects: a change of one would not
    change the other.

    owners: the names of the values that have an object already, by its id.
    variables: the names of the variables outside of the state that have an object, by its id.
    identity: the method that compares objects by `is`, if there is one. Then an object that cannot
        be changed must not be in two places either.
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
        """Do the same for some items of a large value. `part` is a new dict or list with them."""
        self._name = name
        try:
            self._compare_contents(part, copy, _ONE_REFERENCE + 1)  # from the new dict or list
        except RecursionError as error:
            raise ValueError(f'{name} is nested too deeply') from error

    def check_owner(self, name: str, value: Any) -> None:
        """Raise `ValueError` if the object is also elsewhere."""
        self._name = name
        self._check_owner(value)

    def _compare(self, value: Any, copy: Any, *, is_alone: bool = False) -> None:
        """Compare two values. `is_alone`: nothing but its container refers to the value."""
        kind = type_of(value)
        if kind is not type_of(copy):
            raise self._difference(value, copy)
        if kind in CONSTANTS or issubclass(kind, Enum):
            if value != copy:
                raise self._difference(value, copy)
        elif issubclass(kind, datetime | time):
            if (value, value.tzinfo, value.fold) != (copy, copy.tzinfo, copy.fold):
                raise self._difference(value, copy)
        else:
            if not is_alone and (
                not _is_constant(kind)
                or (self._identity and not issubclass(kind, tuple | frozenset))
            ):
                self._check_owner(value)
            self._compare_contents(value, copy)

    def _compare_contents(self, value: Any, copy: Any, alone: int = _ONE_REFERENCE) -> None:
        """Compare what two values contain. `alone`: see `_ONE_REFERENCE`."""
        parts, copies = _parts_of(value, copy)
        if len(parts) != len(copies):
            raise self._difference(value, copy)
        if len(parts) > MANY and _are_equal_scalars(parts, copies):
            return
        for part, other, references in _pair(parts, copies):
            if type(part) not in SCALARS:
                self._compare(part, other, is_alone=references == alone)
            elif type(part) is not type(other) or part != other:
                raise self._difference(part, other)

    def _check_owner(self, value: Any) -> None:
        owner = self._owners.get(id(value)) or self._variables.get(id(value))
        if owner is not None:
            if _is_constant(type_of(value)):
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
            return _special_number_error(self._name, value)
        return ValueError(
            f'{self._name} contains {value!r:.200}, which would be {copy!r:.200} in a copy: use '
            'exactly the types of the annotations'
        )


@cache
def _is_constant(kind: Any) -> bool:
    """Return whether containers or records of a type cannot be changed, though their parts may."""
    if kind.__eq__ is object.__eq__:
        return False  # its objects are not equal to their copies
    if issubclass(kind, msgspec.Struct):
        return bool(kind.__struct_config__.frozen)
    if parameters := getattr(kind, '__dataclass_params__', None):
        return bool(parameters.frozen)
    return issubclass(kind, tuple | frozenset)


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
        if cached and not _is_constant(type_of(value)):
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


def _are_equal_scalars(parts: list[Any], copies: list[Any]) -> bool:
    """Return whether all parts are scalars, and the copies are the same. Quick for long lists."""
    types = [*map(type, parts)]
    return SCALARS.issuperset(types) and types == [*map(type, copies)] and parts == copies


def attributes_of(instance: object) -> dict[str, Any]:
    """Return an object's own attributes by name, also those in slots."""
    attributes = dict(getattr(instance, '__dict__', ()))
    for name in _slots_of(type_of(instance)):
        if hasattr(instance, name):
            attributes[name] = getattr(instance, name)
    return attributes


@cache
def _slots_of(type_: Any) -> tuple[str, ...]:
    names = []
    for each in type_.__mro__:
        slots = each.__dict__.get('__slots__', ())
        for name in [slots] if isinstance(slots, str) else slots:
            is_private = name.startswith('__') and not name.endswith('__')
            names.append(f'_{each.__name__.lstrip("_")}{name}' if is_private else name)
    return tuple(name for name in names if name not in ('__dict__', '__weakref__'))
