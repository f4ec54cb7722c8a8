"""The forms (encoders and decoders) of lists, sets, tuples, dicts and `Any`."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cached_property
from itertools import repeat
from types import GenericAlias, NoneType
from typing import Any

import msgspec
from msgspec import Raw, inspect

from consensual.objects.codec.forms import (
    Form,
    Misfit,
    Text,
    decode,
    encode,
    split,
    split_array,
    split_object,
    step_to,
)
from consensual.objects.codec.inspection import KEYS
from consensual.objects.codec.rules import Rules
from consensual.objects.codec.scalars import Leaf
from consensual.raft.schema.downgrade import sort_set
from consensual.raft.schema.tags import DEFAULTS

_STRINGS = frozenset({str})


class Json(Form):
    """The form of `Any`, which accepts only JSON values.

    is_titled: this annotation or an enclosing one has a `msgspec.Meta` with a title or description.
        Such types keep msgspec's encoding for compatibility; see `FormFinder`.
    """

    verbatim = frozenset({NoneType, bool, int, str})

    def __init__(self, annotation: Any = Any, *, is_titled: bool = False) -> None:
        super().__init__(annotation, 'any')
        self.is_titled = is_titled

    def write(self, value: Any, rules: Rules) -> Any:
        """Return a copy of a JSON value. Raises `Misfit` for any other value."""
        if isinstance(value, dict):
            return _JSON_OBJECT.write(value, rules)
        if isinstance(value, list):
            return _JSON_ARRAY.write(value, rules)
        if value is None or isinstance(value, (str, int, float)):
            return _JSON_SCALAR.write(value, rules)
        raise Misfit(
            f' contains {value!r:.200}, which is not a JSON value: `Any` allows None, bool, int, '
            'float, str, lists, and dicts with str keys. For other values, annotate their type',
            'not JSON',
        )

    def parse(self, text: Text, _: Rules) -> Any:
        """Decode any JSON, without type checks."""
        return decode(text)


class Collection(Form):
    """A collection with any number of items of one type.

    item: the form of the items.
    limits: an object with the `min_length` and `max_length` from the annotation's `msgspec.Meta`.
    """

    def __init__(self, annotation: Any, cls: type, item: Form, limits: Any = None) -> None:
        super().__init__(annotation, f'{cls.__name__}[{item.name}]')
        self.cls = cls
        self.item = item
        self.min_length: int | None = getattr(limits, 'min_length', None)
        self.max_length: int | None = getattr(limits, 'max_length', None)
        self.is_limited = self.min_length is not None or self.max_length is not None
        self.is_set = cls in (set, frozenset)
        self.stand_ins = (set, frozenset) if self.is_set else ()

    def allows_length(self, length: int) -> bool:
        """Return whether `length` is within the collection's length limits."""
        is_too_long = self.max_length is not None and length > self.max_length
        return length >= (self.min_length or 0) and not is_too_long

    def _check_length(self, length: int) -> None:
        if not self.allows_length(length):
            is_short = length < (self.min_length or 0)
            limit = f'>= {self.min_length}' if is_short else f'<= {self.max_length}'
            raise Misfit(f' has {length} items, but must have a length {limit}')

    def _check_stored_length(self, length: int, rules: Rules) -> None:
        # Earlier releases did not enforce the limits if the items had hooks. Their data must still
        # load.
        if rules.purpose.is_new or not (self.is_native and self.has_hooks):
            self._check_length(length)


class Items(Collection):
    """A list, a set, a frozenset or `tuple[X, ...]`."""

    kinds = frozenset({'array'})

    @property
    def parts(self) -> Sequence[Form]:
        """The form of the items."""
        return (self.item,)

    def write(self, value: Any, rules: Rules) -> Any:
        """Return the encoded items as a list. A set is sorted, so that all nodes agree."""
        if type(value) is not self.cls or self.is_limited:
            self._check_class(value, rules)
            self._check_length(len(value))
        item = self.item
        if not self.is_set:
            if item.verbatim.issuperset(map(type, value)):
                return [*value]
            return convert_items(repeat(item.write), value, rules)
        if str in item.verbatim and _STRINGS.issuperset(map(type, value)):
            return sorted(value)
        try:
            items = sort_set(convert_items(repeat(self.item.write), value, rules))
        except Misfit as error:
            # Hide the item's index in the error path, because set order differs between processes.
            error.steps[0] = '{…}'
            raise
        if len(items) < len(value):
            raise Misfit(f' contains {value!r:.200}, whose items would be the same in a copy')
        return items

    def parse(self, text: Text, rules: Rules) -> Any:
        """Decode a JSON array into the annotated collection class."""
        items = convert_items(repeat(self.item.read), split(split_array, text), rules)
        self._check_stored_length(len(items), rules)
        return items if self.cls is list else _collect(self.cls, items)


class Tuple(Form):
    """A tuple with a type for each position."""

    cls = tuple
    kinds = frozenset({'array'})

    def __init__(self, annotation: Any, items: Sequence[Form]) -> None:
        super().__init__(annotation, f'tuple[{", ".join(each.name for each in items)}]')
        self._items = items

    @property
    def parts(self) -> Sequence[Form]:
        """The form of each position."""
        return self._items

    def write(self, value: Any, rules: Rules) -> Any:
        """Check the tuple's length, and return its encoded items as a list."""
        self._check_class(value, rules)
        self._check_length(value)
        return convert_items([each.write for each in self._items], value, rules)

    def parse(self, text: Text, rules: Rules) -> Any:
        """Decode a JSON array of exactly the annotated length."""
        self._check_length(parts := split(split_array, text))
        return tuple(convert_items([each.read for each in self._items], parts, rules))

    def _check_length(self, items: Sequence[Any]) -> None:
        if len(items) != len(self._items):
            raise Misfit(f' has {len(items)} items, but must have {len(self._items)}')


class Mapping(Collection):
    """A dict that is stored as a JSON object, because its keys can be written as strings."""

    kinds = frozenset({'object'})

    def __init__(self, annotation: Any, key: Form, item: Form, limits: Any = None) -> None:
        super().__init__(annotation, dict, item, limits)
        self.key = key
        self._key_type = str if isinstance(key, Json) else key.annotation
        self.converts_keys = self._key_type is not str

    @property
    def parts(self) -> Sequence[Form]:
        """The forms of the keys and of the values."""
        return self.key, self.item

    @property
    def has_plain_keys(self) -> bool:
        """Whether every key survives being written as a JSON string and read back.

        With `Literal['404', 500]`, the decoder cannot tell '404' from a number.
        """
        if not isinstance(self.key, Leaf):
            return False
        if isinstance(self.key.info, inspect.LiteralType):
            return {*map(type, self.key.info.values)} in ({str}, {int})
        return isinstance(self.key.info, KEYS)

    @cached_property
    def _split(self) -> Callable[[Text], dict[Any, Raw]]:
        return msgspec.json.Decoder(GenericAlias(dict, (self._key_type, Raw))).decode

    def write(self, value: Any, rules: Rules) -> Any:
        """Return a dict with string keys and encoded values, in the original order."""
        if type(value) is not dict or self.is_limited:
            self._check_class(value, rules)
            self._check_length(len(value))
        has_str_keys = self._key_type is str
        verbatim = self.item.verbatim
        state = {}
        for key, item in value.items():
            name = key if has_str_keys and type(key) is str else self.write_key(key, rules)
            try:
                state[name] = item if type(item) in verbatim else self.item.write(item, rules)
            except Misfit as error:
                raise error.at(step_to(key)) from error.__cause__
        if DEFAULTS in state and rules.purpose.is_item:
            raise Misfit(f' has the key {DEFAULTS!r}, which is reserved: rename it')
        if len(state) < len(value):
            raise Misfit(f' contains {value!r:.200}, whose keys would be the same in a copy')
        return state

    def write_key(self, key: Any, rules: Rules) -> str:
        """Return the string that represents a key in a JSON object. Raises `Misfit`."""
        if type(key) is int and self._key_type is int and key.bit_length() < 64:
            return str(key)
        if self.key.is_zoned and not rules.is_legacy:
            return str(self.key.write(key, rules))
        try:
            (copy,) = self._split(text := encode({key: None}))
        except (TypeError, ValueError, OverflowError) as error:
            raise Misfit(f' has the key {key!r:.200}: {error}') from error
        if copy != key or (rules.purpose.is_exact and type(copy) is not type(key)):
            raise Misfit(f' has the key {key!r:.200}, which would be {copy!r:.200} in a copy')
        (written,) = decode(text)
        return str(written)

    def split(self, text: Text, rules: Rules) -> dict[Any, Raw]:
        """Decode the keys of a JSON object, and leave its values as raw JSON. Raises `Misfit`."""
        if not self.key.is_zoned:
            return split(self._split, text)
        parts = split(split_object, text)
        return {self.key.read(encode(name), rules): part for name, part in parts.items()}

    def parse(self, text: Text, rules: Rules) -> Any:
        """Decode a JSON object into a dict with the annotated key and value types."""
        parts = self.split(text, rules)
        self._check_stored_length(len(parts), rules)
        return dict(zip(parts, convert_values(self.item.read, parts, rules), strict=True))


class Pairs(Collection):
    """A dict whose keys, such as tuples, cannot be JSON keys. It is stored as a list of pairs."""

    kinds = frozenset({'array'})

    def __init__(self, annotation: Any, key: Form, item: Form, limits: Any = None) -> None:
        super().__init__(annotation, dict, item, limits)
        self.key = key
        pair = Tuple(GenericAlias(tuple, (key.annotation, item.annotation)), (key, item))
        self.pairs = Items(GenericAlias(list, pair.annotation), list, pair)

    @property
    def is_known_to_msgspec(self) -> bool:
        """False: msgspec cannot store a dict as a list of pairs."""
        return False

    @property
    def parts(self) -> Sequence[Form]:
        """The forms of the keys and of the values."""
        return self.key, self.item

    def write(self, value: Any, rules: Rules) -> Any:
        """Return the dict as a list of encoded `[key, value]` pairs."""
        self._check_class(value, rules)
        self._check_length(len(value))
        try:
            keys = convert_items(repeat(self.key.write), value, rules)
        except Misfit as error:
            error.steps[0] = f'.keys()[{error.steps[0]}]'
            raise
        return [*map(list, zip(keys, convert_values(self.item.write, value, rules), strict=True))]

    def parse(self, text: Text, rules: Rules) -> Any:
        """Decode a JSON array of `[key, value]` pairs into a dict."""
        value = _collect(dict, self.pairs.read(text, rules))
        self._check_length(len(value))
        return value


Convert = Callable[[Any, Rules], Any]


def convert_items(functions: Iterable[Convert], items: Iterable[Any], rules: Rules) -> list[Any]:
    """Apply each function to the item at the same index. Adds that index to a `Misfit`'s path."""
    results: list[Any] = []
    try:
        for convert, item in zip(functions, items, strict=False):
            results.append(convert(item, rules))
    except Misfit as error:
        raise error.at(len(results)) from error.__cause__
    return results


def convert_values(convert: Convert, items: dict[Any, Any], rules: Rules) -> Iterator[Any]:
    """Apply `convert` to each value of a dict. Adds the failing key to a `Misfit`'s path."""
    for key, item in items.items():
        try:
            yield convert(item, rules)
        except Misfit as error:
            raise error.at(step_to(key)) from error.__cause__


def _collect(cls: Any, items: list[Any]) -> Any:
    try:
        return cls(items)
    except TypeError as error:  # an item is not hashable
        raise Misfit(f': {error}') from error


_JSON_SCALAR = Leaf(bool | int | float | str | None)
_JSON_ARRAY = Items(list, list, Json())
_JSON_OBJECT = Mapping(dict, Json(), Json())
