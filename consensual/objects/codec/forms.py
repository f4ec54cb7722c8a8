"""Forms: how the values of an annotation are written as JSON, and read again.

An annotation is a tree of forms; see `annotations`. This module has the forms of scalars,
collections and converted types; the others are in `records` and `unions`.

A form is *native* if msgspec handles all of its tree. msgspec is many times faster, so the methods
here run only where it cannot help: for types that it does not know, for hooks (see `records`), for
an int that stays in the place of a float, and to find the place of a value that does not fit.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from enum import Enum
from functools import cached_property
from itertools import repeat
from math import isfinite
from types import GenericAlias, NoneType
from typing import Any, NamedTuple, Self

import msgspec
from msgspec import Raw, inspect

from consensual.objects.codec.canonical import fill_in_defaults
from consensual.objects.codec.conversions import Conversion
from consensual.objects.codec.inspection import LIMITS
from consensual.raft import RELEASE
from consensual.raft.schema.downgrade import sort_set

Text = bytes | Raw

encode = msgspec.json.Encoder().encode
decode = msgspec.json.Decoder().decode
split_array = msgspec.json.Decoder(list[Raw]).decode

KINDS: dict[type, str] = {
    NoneType: 'null',
    bool: 'number',  # a bool can be in the place of an int
    int: 'number',
    float: 'number',
    str: 'string',
    list: 'array',
    dict: 'object',
}
"""The kinds of JSON values. A union can tell its members apart if their kinds differ."""

BASIC: dict[type, type] = {
    inspect.NoneType: NoneType,
    inspect.BoolType: bool,
    inspect.IntType: int,
    inspect.FloatType: float,
    inspect.StrType: str,
}
"""The scalars that JSON has, by their `msgspec.inspect` class."""


class Rules(NamedTuple):
    """How to write or read a value.

    protocol: the protocol version of a stored text, which decides what hooks can change.
    keeps_numbers: an int stays an int in the place of a float, and a bool in the place of both.
    is_new: the text comes from a caller, so hooks can reject it.
    is_exact: the value must have the types of its copy. Otherwise, it must only be equal to it.
    """

    protocol: int = RELEASE
    keeps_numbers: bool = False
    is_new: bool = False
    is_exact: bool = False

    @property
    def refuses_unknown_fields(self) -> bool:
        """Whether to refuse them. For stored texts, later versions compare the schemas instead."""
        return self.is_new or self.protocol == 1


class Misfit(ValueError):
    """A value or a text does not fit to its form.

    reason: follows the place in a message, such as " contains 3, but must be a list".
    steps: lead to the place, the outermost first: an index, or a text such as '.price'.
    """

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason
        self.steps: list[int | str] = []

    def at(self, step: int | str) -> Self:
        """Add the step that leads to the present place."""
        self.steps.insert(0, step)
        return self

    @property
    def place(self) -> str:
        """The steps as in Python, such as '.items[2].price'."""
        return ''.join(f'[{step}]' if isinstance(step, int) else step for step in self.steps)


def step_to(key: Any) -> str:
    """Return the step to an item of a dict."""
    return f'[{key!r:.60}]'


def special_number(number: float) -> str:
    """Return the reason why an infinite number or NaN does not fit."""
    return (
        f' contains {number}, which JSON cannot represent: use None instead, with the type '
        'Optional[float]'
    )


def difference(value: Any, copy: Any) -> str:
    """Return the reason why a value does not fit whose copy differs."""
    if isinstance(value, float) and not isfinite(value):
        return special_number(value)
    return (
        f' contains {value!r:.200}, which would be {copy!r:.200} in a copy: use exactly the types '
        'of the annotations'
    )


class Form:
    """How the values of one annotation are written and read.

    annotation: that annotation, without aliases and qualifiers.
    name: tells it from the other members of a union, in a schema.
    cls: the class of its values, unless they are scalars or have several classes.
    kinds: see `KINDS`; None if it can be written as any of them.
    is_known: msgspec handles this annotation, provided that it handles the parts.
    is_foreign: the annotation was reached through an alias that msgspec cannot follow.
    hooks: the user's functions that msgspec calls with a new record; see `records`.
    """

    cls: Any = None
    kinds: frozenset[str] | None = None
    is_known = True
    is_foreign = False
    hooks: Sequence[Callable[[Any], object]] = ()
    ignores_fields = False  # msgspec's decoder drops the fields that the class does not have
    omits_defaults = False  # msgspec's encoder leaves out the fields that have their defaults

    def __init__(self, annotation: Any, name: str) -> None:
        self.annotation, self.name = annotation, name

    def __repr__(self) -> str:
        return f'{type(self).__name__}({self.name})'

    @property
    def parts(self) -> Sequence['Form']:
        """The forms directly in this one. Raises `TypeError` if one cannot be replicated."""
        return ()

    @cached_property
    def tree(self) -> list['Form']:
        """This form and all in it, each once. Raises like `parts`."""
        forms, seen = [self], {self}
        for form in forms:  # it grows meanwhile
            for part in form.parts:
                if part not in seen:
                    seen.add(part)
                    forms.append(part)
            if len(forms) > 100_000:
                raise TypeError('a generic class contains itself with ever longer arguments')
        return forms

    @cached_property
    def is_native(self) -> bool:
        """Whether msgspec handles the annotation.

        msgspec is not asked: when it rejects a recursive class, it may cache a part of it.
        """
        return all(each.is_known and not each.is_foreign for each in self.tree)

    @cached_property
    def has_hooks(self) -> bool:
        """Whether it contains a class with hooks."""
        return any(each.hooks for each in self.tree)

    @cached_property
    def has_floats(self) -> bool:
        """Whether it contains `float`."""
        return any(isinstance(each, Leaf) and each.is_float for each in self.tree)

    @property
    def is_none(self) -> bool:
        """Whether None is its only value."""
        return self.kinds == frozenset({'null'})

    @cached_property
    def has_sets(self) -> bool:
        """Whether it contains a set or frozenset."""
        return any(isinstance(each, Items) and each.is_set for each in self.tree)

    @cached_property
    def has_records(self) -> bool:
        """Whether it contains a class whose unknown fields msgspec would drop."""
        return any(each.ignores_fields for each in self.tree)

    @property
    def hides_defaults(self) -> bool:
        """Whether it is a record with a `pydantic.Field`, which msgspec takes for the default."""
        return False

    @cached_property
    def has_hidden_defaults(self) -> bool:
        """Whether it contains such a record."""
        return any(each.hides_defaults for each in self.tree)

    @property
    def has_loose_default(self) -> bool:
        """Whether it is a record with a default such as `price: float = 0`."""
        return False

    @cached_property
    def decode(self) -> Callable[[Text | str], Any]:
        """The decoder of msgspec, if the form is native."""
        return msgspec.json.Decoder(self.annotation).decode

    def write(self, value: Any, rules: Rules) -> Any:
        """Return a value as JSON types, the same for equal values in all processes.

        Raises `Misfit`.
        """
        raise NotImplementedError

    @cached_property
    def read(self) -> Callable[[Text, Rules], Any]:
        """Returns the value of a JSON text. Raises `ValueError`, and the errors of hooks.

        It is not a method, so that a level of nesting takes only one level of the stack.
        """
        return self._read_natively if self.is_native and not self.has_hooks else self._read

    def _read(self, text: Text, rules: Rules) -> Any:
        raise NotImplementedError

    def _read_natively(self, text: Text, rules: Rules) -> Any:
        if not (self.has_records and rules.refuses_unknown_fields):
            with suppress(msgspec.ValidationError, TypeError):  # `_read` finds the place
                value = self.decode(text)
                if not (rules.keeps_numbers and self.has_floats) or self._is_kept(value, text):
                    return value
        return self._read(text, rules)

    def _is_kept(self, value: Any, text: Text) -> bool:
        """Return whether msgspec has decoded a stored text without making a float of an int."""
        own, stored = self.encode_again(value), bytes(text)
        if own == stored or self._omits_anywhere:
            return own == stored
        # Sets may have another order. Each new float would have added a dot or an exponent.
        return len(own) == len(stored) and all(own.count(it) == stored.count(it) for it in b'.e')

    def encode_again(self, value: Any) -> bytes:
        """Return msgspec's text of a value that it has decoded, with each default that matters."""
        if self._has_loose_defaults:
            fill_in_defaults(value)
        return encode(value)

    @cached_property
    def _omits_anywhere(self) -> bool:
        return any(each.omits_defaults for each in self.tree)

    @cached_property
    def _has_loose_defaults(self) -> bool:
        return any(each.has_loose_default for each in self.tree)

    def _check_class(self, value: Any, rules: Rules, classes: Any = None) -> None:
        if type(value) is not self.cls and (
            rules.is_exact or not isinstance(value, classes or self.cls)
        ):
            raise self._wrong_class(value)

    def _wrong_class(self, value: Any) -> Misfit:
        return Misfit(
            f' contains {value!r:.200}, but its type must be {self.cls.__name__}, not '
            f'{type(value).__name__}'
        )


class Leaf(Form):
    """A scalar, such as an int, a date or an enum; or a union of scalars that msgspec handles.

    info: the annotation, as `msgspec.inspect` describes it.
    is_basic: JSON has this type.
    """

    def __init__(self, annotation: Any) -> None:
        info: Any = inspect.type_info(annotation)
        self.info = info = info.type if isinstance(info, inspect.Metadata) else info
        super().__init__(annotation, type(info).__name__.removesuffix('Type').lower())
        self.is_basic = type(info) in BASIC or isinstance(info, inspect.LiteralType)
        members = getattr(info, 'types', [info])
        self.is_float = any(isinstance(each, inspect.FloatType) for each in members)
        self._plain = {  # the classes whose values need no check
            BASIC[type(each)]
            for each in members
            if type(each) in BASIC and all(getattr(each, it, None) is None for it in LIMITS)
        }
        classes = [BASIC.get(type(info), str)]
        if isinstance(info, inspect.EnumType):
            self.name = info.cls.__name__
            classes = [type(each.value) for each in info.cls.__members__.values()]
        elif isinstance(info, inspect.LiteralType):
            classes = [*map(type, info.values)]
        self.kinds = frozenset(KINDS.get(each, 'string') for each in classes)

    def write(self, value: Any, rules: Rules) -> Any:
        """See `Form.write`."""
        kind = type(value)
        if kind in self._plain and (kind is not float or isfinite(value)):
            return value
        if isinstance(value, float) and not isinstance(value, Enum):
            value = float(value)  # it can have a subclass, such as that of numpy
            if not isfinite(value):
                raise Misfit(special_number(value))
        try:
            copy = self._read(encode(value), rules)
        except (TypeError, ValueError, OverflowError) as error:
            reason = error.reason if isinstance(error, Misfit) else f': {error}'
            raise Misfit(f' contains {value!r:.200}{reason}') from error
        if copy != value or (rules.is_exact and type(copy) is not kind):
            raise Misfit(difference(value, copy))
        return decode(encode(copy))

    def _read(self, text: Text, rules: Rules) -> Any:
        try:
            value = self.decode(text)
        except msgspec.ValidationError as error:
            if rules.keeps_numbers and type(flag := decode(text)) is bool:
                with suppress(msgspec.ValidationError):
                    if type(self.decode(b'%d' % flag)) in (int, float):
                        return flag
            raise Misfit(f': {error}') from error
        return decode(text) if rules.keeps_numbers and type(value) is float else value


class Json(Form):
    """`Any`: a JSON value.

    is_titled: see `annotations.FormFinder`.
    """

    def __init__(self, annotation: Any = Any, *, is_titled: bool = False) -> None:
        super().__init__(annotation, 'any')
        self.is_titled = is_titled

    def write(self, value: Any, rules: Rules) -> Any:
        """See `Form.write`."""
        if isinstance(value, dict):
            return _JSON_OBJECT.write(value, rules)
        if isinstance(value, list):
            return _JSON_ARRAY.write(value, rules)
        if value is None or isinstance(value, str | int | float):
            return _JSON_SCALAR.write(value, rules)
        raise Misfit(
            f' contains {value!r:.200}, which is not a JSON value: `Any` allows None, bool, int, '
            'float, str, lists, and dicts with str keys. For other values, annotate their type'
        )

    def _read(self, text: Text, _: Rules) -> Any:
        return decode(text)


class Collection(Form):
    """A collection with any number of items of one type.

    item: their form.
    limits: has the `min_length` and `max_length` that `msgspec.Meta` gives the collection.
    """

    def __init__(self, annotation: Any, cls: type, item: Form, limits: Any = None) -> None:
        super().__init__(annotation, f'{cls.__name__}[{item.name}]')
        self.cls, self.item = cls, item
        self.min_length: int | None = getattr(limits, 'min_length', None)
        self.max_length: int | None = getattr(limits, 'max_length', None)

    def allows_length(self, length: int) -> bool:
        """Return whether the collection can have so many items."""
        is_too_long = self.max_length is not None and length > self.max_length
        return length >= (self.min_length or 0) and not is_too_long

    def _check_length(self, length: int) -> None:
        if not self.allows_length(length):
            is_short = length < (self.min_length or 0)
            limit = f'>= {self.min_length}' if is_short else f'<= {self.max_length}'
            raise Misfit(f' has {length} items, but must have a length {limit}')

    def _check_stored_length(self, length: int, rules: Rules) -> None:
        # Earlier releases stored a collection of any length if it had hooks in it.
        if rules.is_new or not (self.is_native and self.has_hooks):
            self._check_length(length)


class Items(Collection):
    """A list, a set, a frozenset or `tuple[X, ...]`."""

    kinds = frozenset({'array'})

    @property
    def parts(self) -> Sequence[Form]:
        """See `Form.parts`."""
        return (self.item,)

    @property
    def is_set(self) -> bool:
        """Whether the items have no order."""
        return self.cls in (set, frozenset)

    def write(self, value: Any, rules: Rules) -> Any:
        """See `Form.write`."""
        self._check_class(value, rules, self.is_set and (set, frozenset))
        self._check_length(len(value))
        if not self.is_set:
            return convert_items(repeat(self.item.write), value, rules)
        try:
            items = sort_set(convert_items(repeat(self.item.write), value, rules))
        except Misfit as error:
            error.steps[0] = '{…}'  # the position in a set differs between processes
            raise
        if len(items) < len(value):
            raise Misfit(f' contains {value!r:.200}, whose items would be the same in a copy')
        return items

    def _read(self, text: Text, rules: Rules) -> Any:
        items = convert_items(repeat(self.item.read), split(split_array, text), rules)
        self._check_stored_length(len(items), rules)
        return items if self.cls is list else _collect(self.cls, items)


class Tuple(Form):
    """A tuple with a type for each position."""

    cls, kinds = tuple, frozenset({'array'})

    def __init__(self, annotation: Any, items: Sequence[Form]) -> None:
        super().__init__(annotation, f'tuple[{", ".join(each.name for each in items)}]')
        self._items = items

    @property
    def parts(self) -> Sequence[Form]:
        """See `Form.parts`."""
        return self._items

    def write(self, value: Any, rules: Rules) -> Any:
        """See `Form.write`."""
        self._check_class(value, rules)
        self._check_length(value)
        return convert_items([each.write for each in self._items], value, rules)

    def _read(self, text: Text, rules: Rules) -> Any:
        self._check_length(parts := split(split_array, text))
        return tuple(convert_items([each.read for each in self._items], parts, rules))

    def _check_length(self, items: Sequence[Any]) -> None:
        if len(items) != len(self._items):
            raise Misfit(f' has {len(items)} items, but must have {len(self._items)}')


class Mapping(Collection):
    """A dict whose keys can be those of a JSON object."""

    kinds = frozenset({'object'})

    def __init__(self, annotation: Any, key: Form, item: Form, limits: Any = None) -> None:
        super().__init__(annotation, dict, item, limits)
        self.key = key
        self._key_type = str if isinstance(key, Json) else key.annotation

    @property
    def parts(self) -> Sequence[Form]:
        """See `Form.parts`."""
        return self.key, self.item

    @cached_property
    def split(self) -> Callable[[Text], dict[Any, Raw]]:
        """Returns the decoded keys of a text, each with the text of its item."""
        return msgspec.json.Decoder(GenericAlias(dict, (self._key_type, Raw))).decode

    def write(self, value: Any, rules: Rules) -> Any:
        """See `Form.write`."""
        self._check_class(value, rules)
        self._check_length(len(value))
        keys: Iterable[str] = value
        if self._key_type is not str or not {*map(type, value)} <= {str}:
            keys = map(self.write_key, value, repeat(rules))
        return dict(zip(keys, convert_values(self.item.write, value, rules), strict=True))

    def write_key(self, key: Any, rules: Rules) -> str:
        """Return a key as it is in a JSON object. Raises `Misfit`."""
        try:
            (copy,) = self.split(text := encode({key: None}))
        except (TypeError, ValueError, OverflowError) as error:
            raise Misfit(f' has the key {key!r:.200}: {error}') from error
        if copy != key or (rules.is_exact and type(copy) is not type(key)):
            raise Misfit(f' has the key {key!r:.200}, which would be {copy!r:.200} in a copy')
        (written,) = decode(text)
        return str(written)

    def _read(self, text: Text, rules: Rules) -> Any:
        parts = split(self.split, text)
        self._check_stored_length(len(parts), rules)
        return dict(zip(parts, convert_values(self.item.read, parts, rules), strict=True))


class Pairs(Collection):
    """A dict with other keys, such as tuples. It is written as a list of pairs."""

    kinds, is_known = frozenset({'array'}), False

    def __init__(self, annotation: Any, key: Form, item: Form, limits: Any = None) -> None:
        super().__init__(annotation, dict, item, limits)
        self.key = key
        pair = Tuple(GenericAlias(tuple, (key.annotation, item.annotation)), (key, item))
        self.pairs = Items(GenericAlias(list, pair.annotation), list, pair)

    @property
    def parts(self) -> Sequence[Form]:
        """See `Form.parts`."""
        return self.key, self.item

    def write(self, value: Any, rules: Rules) -> Any:
        """See `Form.write`."""
        self._check_class(value, rules)
        self._check_length(len(value))
        try:
            keys = convert_items(repeat(self.key.write), value, rules)
        except Misfit as error:
            error.steps[0] = f'.keys()[{error.steps[0]}]'
            raise
        return [*map(list, zip(keys, convert_values(self.item.write, value, rules), strict=True))]

    def _read(self, text: Text, rules: Rules) -> Any:
        value = _collect(dict, self.pairs.read(text, rules))
        self._check_length(len(value))
        return value


class Converted(Form):
    """A type that is stored as another one; see `register_type`.

    find: returns the form of an annotation.
    """

    is_known = False

    def __init__(
        self, annotation: Any, cls: type, conversion: Conversion[Any], find: Callable[[Any], Form]
    ) -> None:
        super().__init__(annotation, cls.__name__)
        self.cls, self.conversion, self._find = cls, conversion, find

    @cached_property
    def stored(self) -> Form:
        """The form of the dumps. It is found late, because it can contain this one."""
        return self._find(self.conversion.stored)

    @property
    def kinds(self) -> frozenset[str] | None:  # type: ignore[override]
        """See `Form`."""
        return self.stored.kinds

    @property
    def parts(self) -> Sequence[Form]:
        """See `Form.parts`."""
        return (self.stored,)

    def write(self, value: Any, rules: Rules) -> Any:
        """See `Form.write`."""
        if not isinstance(value, self.cls):
            raise self._wrong_class(value)
        try:
            state = self.stored.write(self.dump(value), rules)
        except Misfit as error:
            if error.steps[:1] == ['.items'] and isinstance(value, Iterable):
                del error.steps[0]  # in the user's code, it is `queue[2]`, not `queue.items[2]`
            raise
        if type(value) is not self.cls:  # a `PosixPath` is what a `Path` loads, but others are lost
            copy = self._read(encode(state), rules)
            if type(copy) is not type(value):
                raise self._wrong_class(value)
        return state

    def _read(self, text: Text, rules: Rules) -> Any:
        return self.load(self.stored.read(text, rules))

    def dump(self, value: Any) -> Any:
        """Return what is stored for a value. Raises `Misfit`."""
        try:
            return self.conversion.dump(value)
        except RecursionError:
            raise
        except Exception as error:
            raise Misfit(f' contains {value!r:.200}, which cannot be stored: {error}') from error

    def load(self, stored: Any) -> Any:
        """Return the value for what was stored. Raises `Misfit`."""
        try:
            return self.conversion.load(stored)
        except RecursionError:
            raise
        except Exception as error:
            raise Misfit(f' cannot be loaded as {self.name}: {error!r}') from error


Convert = Callable[[Any, Rules], Any]


def convert_items(functions: Iterable[Convert], items: Iterable[Any], rules: Rules) -> list[Any]:
    """Return what each function makes of the item at its position. Adds that to a `Misfit`."""
    results: list[Any] = []
    try:
        for convert, item in zip(functions, items, strict=False):
            results.append(convert(item, rules))
    except Misfit as error:
        raise error.at(len(results)) from error.__cause__
    return results


def convert_values(convert: Convert, items: dict[Any, Any], rules: Rules) -> Iterator[Any]:
    """Yield what a function makes of each value of a dict. Adds its key to a `Misfit`."""
    for key, item in items.items():
        try:
            yield convert(item, rules)
        except Misfit as error:
            raise error.at(step_to(key)) from error.__cause__


def split(decoder: Callable[[Text], Any], text: Text) -> Any:
    """Return the texts of the items in an array or object. Raises `Misfit` for another text."""
    try:
        return decoder(text)
    except msgspec.ValidationError as error:
        raise Misfit(f': {error}') from error


def _collect(cls: Any, items: list[Any]) -> Any:
    try:
        return cls(items)
    except TypeError as error:  # an item is not hashable
        raise Misfit(f': {error}') from error


_JSON_SCALAR = Leaf(bool | int | float | str | None)
_JSON_ARRAY = Items(list, list, Json())
_JSON_OBJECT = Mapping(dict, Json(), Json())
