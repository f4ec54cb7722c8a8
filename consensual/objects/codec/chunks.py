"""How a large value is taken apart, so that it can be copied and restored in short steps.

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
from consensual.raft.chunks import SIZE
from consensual.raft.schema.types import MARKS

Found = TypeVar('Found')


def find_divisible(form: Form) -> Form | None:
    """Return the form as which a large value can be taken apart; None if it cannot."""
    match form:
        case Union() if not form.tagged:
            members = [each for each in form.members if not each.is_none]
            return find_divisible(members[0]) if len(members) == 1 else None
        case Collection() if not form.min_length:  # a chunk would be too short
            return form
        case Record() if is_dataclass(form.cls) or issubclass(form.cls, Struct):
            # It must be written as a dict of all fields, and restored without its code.
            is_special = form.is_array or form.tag or form.omits_defaults or form.hooks
            return None if is_special or form.container_base else form
    return form if isinstance(form, Converted) else None


def read_fields(form: Record, value: Any) -> dict[str, Any]:
    """Return the fields of a record by their keys in JSON; {} if it has other attributes."""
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

    survey: returns `found` for a chunk, which must be None if the chunk is large.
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
