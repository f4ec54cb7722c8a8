"""Splits large values, so that snapshots can be written and restored in short steps.

A collection is divided into chunks with a few items each, and a record (a dataclass or `Struct`)
into its fields. An item or a field that is large itself is divided in the same way.
"""

from collections.abc import Callable, Iterator
from dataclasses import is_dataclass
from itertools import islice
from typing import Any, TypeVar

from msgspec import UNSET, Struct

from consensual.objects.codec.comparison import is_small
from consensual.objects.codec.containers import Collection
from consensual.objects.codec.converted import Converted
from consensual.objects.codec.forms import Form
from consensual.objects.codec.inspection import attributes_of, is_cached
from consensual.objects.codec.records import Record
from consensual.objects.codec.unions import Union
from consensual.raft.large_state.chunks import SIZE
from consensual.raft.schema.types import MARKS

Found = TypeVar('Found')


def find_divisible(form: Form) -> Form | None:
    """Return the form by which large values of this type are split; None if they cannot be."""
    match form:
        case Union() if not form.tagged:
            members = [each for each in form.members if not each.is_none]
            return find_divisible(members[0]) if len(members) == 1 else None
        # A collection with a `min_length` is not split, because a chunk could be too short.
        case Collection() if not form.min_length:
            return form
        case Record() if is_dataclass(form.cls) or issubclass(form.cls, Struct):
            # A record can be split only if it is a plain JSON object of all fields, without hooks.
            is_special = form.is_array or form.tag or form.omits_defaults or form.hooks
            return None if is_special or form.container_base else form
    return form if isinstance(form, Converted) else None


def read_fields(form: Record, value: Any) -> dict[str, Any]:
    """Return a record's field values by JSON key; {} if an attribute is undeclared or unset."""
    attributes = attributes_of(value)
    names = {name for name in attributes if not is_cached(form.cls, name)}
    if names != {field.name for field in form.fields.values()}:
        return {}
    fields = {key: attributes[field.name] for key, field in form.fields.items()}
    return {} if any(item is UNSET for item in fields.values()) else fields


def has_fields(form: Record, state: Any) -> bool:
    """Return whether a stored state is a record with all required and no unknown fields."""
    return (
        isinstance(state, dict)
        and state.keys() - {MARKS} <= form.fields.keys()
        and all(key in state for key, field in form.fields.items() if field.is_required)
    )


def divide(
    value: Any, survey: Callable[[Any], Found | None] = lambda _: None
) -> Iterator[tuple[Any, bool, Found | None]]:
    """Yield `(chunk, is_large, found)`. Each chunk is a new dict, list or tuple with a few items.

    `is_large` is True for a chunk with a single item that is too large to be copied at once.

    survey: inspects a chunk, and returns what is yielded as `found`. It must return None for a
        large chunk, because any other result skips the size check.
    """
    is_dict = isinstance(value, dict)
    items = iter(value.items() if is_dict else ())
    waiting = dict[Any, Any]()
    start = 0
    size = SIZE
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
