"""How a large value is taken apart, so that it can be copied and restored in short steps.

A collection is divided into chunks with a few items each, and a record (a dataclass or `Struct`)
into its fields. An item or a field that is large itself is divided in the same way.
"""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field, is_dataclass, replace
from itertools import islice
from types import GenericAlias, NoneType, UnionType
from typing import Annotated, Any, TypeVar, Union, get_args, get_origin

from msgspec import UNSET, inspect

from consensual.objects.codec.canonical import fill_in_own_defaults
from consensual.objects.codec.comparison import is_small
from consensual.objects.codec.defaults import default_of
from consensual.objects.codec.inspection import annotation_of, attributes_of, is_cached
from consensual.objects.codec.restoring import ARRAYS
from consensual.raft.chunks import SIZE, Batches

Found = TypeVar('Found')

_COLLECTIONS: dict[type, type] = {inspect.DictType: dict, **ARRAYS}


@dataclass(frozen=True, slots=True)
class Layout:
    """The parts of the values of one type.

    kind: the class of the values; None if they cannot be taken apart.
    types: the types of the parts. For a record, by the keys of its fields in JSON. A collection has
        'item', the type of its items. A dict also has 'keys', which is `dict[KEY, None]`.
    names: the names of the fields of a record, by their keys in JSON.
    info: what `msgspec` knows about a record.
    max_length: the limit that `msgspec.Meta` gives a collection.
    """

    kind: Any = None
    types: Mapping[str, Any] = field(default_factory=dict)
    names: Mapping[str, str] = field(default_factory=dict)
    info: Any = None
    max_length: int | None = None

    def can_divide(self, value: Any) -> bool:
        """Return whether a collection is valid if its chunks are. They do not show its length."""
        return type(value) is self.kind and (
            self.max_length is None or len(value) <= self.max_length
        )

    def read_fields(self, value: Any, *, is_complete: bool) -> dict[str, Any]:
        """Return a record's fields by their keys in JSON; {} if it does not match this layout.

        is_complete: first give the record the defaults that it lacks; see `fill_in_defaults`.
        """
        if self.info is None or type(value) is not self.kind:
            return {}
        if is_complete:
            fill_in_own_defaults(value)
        attributes = attributes_of(value)
        if {name for name in attributes if not is_cached(self.kind, name)} != {
            *self.names.values()
        }:
            return {}
        fields = {key: attributes[name] for key, name in self.names.items()}
        return {} if any(item is UNSET for item in fields.values()) else fields

    def has_keys(self, state: Any) -> bool:
        """Return whether a stored state is a record with all required and no unknown fields."""
        return (
            self.info is not None
            and isinstance(state, dict)
            and state.keys() <= self.names.keys()
            and all(each.encode_name in state for each in self.info.fields if each.required)
        )

    def has_items(self, state: Any) -> bool:
        """Return whether a stored state is a collection that fits to `kind`."""
        if self.kind not in _COLLECTIONS.values():
            return False
        if isinstance(state, Batches):
            return state.is_dict == (self.kind is dict)
        return isinstance(state, dict if self.kind is dict else list)

    def make_record(self, fields: dict[str, Any]) -> Any:
        """Return a record with these fields, by name, as the decoder would make it."""
        if not is_dataclass(self.kind):
            return self.kind(**fields)
        record = object.__new__(self.info.cls)
        for each in self.info.fields:
            if each.name in fields:
                object.__setattr__(record, each.name, fields[each.name])
            elif not hasattr(record, each.name) and (default := default_of(each)):
                object.__setattr__(record, each.name, default.make())
        return record


def find_layout(type_: Any) -> Layout:
    """Return the parts of the values of a type."""
    origin, arguments = get_origin(type_), get_args(type_)
    if origin in (Union, UnionType):
        members = [each for each in arguments if each is not NoneType]
        return find_layout(members[0]) if len(members) == 1 else Layout()
    if hasattr(type_, '__supertype__') or (origin is None and hasattr(type_, '__value__')):
        # `NewType`, or `type X = …`
        return find_layout(getattr(type_, '__supertype__', None) or type_.__value__)
    info: Any = inspect.type_info(type_)
    described = info.type if isinstance(info, inspect.Metadata) else info  # it has a title
    if getattr(described, 'min_length', None):  # a chunk would be too short
        return Layout()
    limit = getattr(described, 'max_length', None)
    if origin is Annotated:
        layout = find_layout(arguments[0])
        return layout if limit is None else replace(layout, max_length=limit)
    if kind := _COLLECTIONS.get(type(info)):
        if not isinstance(origin, type) or origin.__module__ not in ('builtins', 'collections.abc'):
            # The arguments of a generic alias need not be those of the items.
            return Layout(kind, max_length=limit)
        if kind is dict:
            keys = GenericAlias(dict, (arguments[0], None))
            return Layout(kind, {'keys': keys, 'item': arguments[1]})
        return Layout(kind, {'item': arguments[0]})
    if origin is not None or not _is_plain_record(info):
        return Layout()
    names = {each.encode_name: each.name for each in info.fields}
    types = {key: annotation_of(type_, name) for key, name in names.items()}
    return Layout(type_, types, names, info)


def _is_plain_record(info: Any) -> bool:
    """Return whether a type is written as a dict of all fields, and restored without its code."""
    if isinstance(info, inspect.StructType):
        config = info.cls.__struct_config__
        if info.array_like or info.tag is not None or config.omit_defaults:
            return False
    elif not isinstance(info, inspect.DataclassType) or not is_dataclass(info.cls):
        return False
    return not hasattr(info.cls, '__post_init__')


def divide(
    value: Any, survey: Callable[[Any], Found | None] = lambda _: None
) -> Iterator[tuple[Any, bool, Found | None]]:
    """Yield `(chunk, is_large, found)`. Each chunk is a new dict, list or tuple with a few items.

    `is_large` is True for a chunk with a single item that is too large to be copied at once.

    survey: returns `found` for a chunk, which must be None if the chunk is large.
    """
    is_dict = isinstance(value, dict)
    items, waiting = iter(value.items() if is_dict else ()), dict[Any, Any]()
    start, size = 0, SIZE
    while start < len(value):
        if is_dict:
            waiting.update(islice(items, max(size - len(waiting), 0)))
            chunk: Any = waiting if len(waiting) <= size else dict(islice(waiting.items(), size))
        else:
            chunk = value[start : start + size]
        found = survey(chunk)
        is_large = found is None and not is_small(chunk)
        if is_large and len(chunk) > 1:
            size = len(chunk) // 2
            continue
        start += len(chunk)
        waiting = {} if chunk is waiting else dict(islice(waiting.items(), len(chunk), None))
        size = min(size + size // 4 + 1, SIZE)
        yield chunk, is_large, found
