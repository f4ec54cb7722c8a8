"""Restores records exactly as they were stored, even if their hooks now fail or change fields.

Hooks are `__post_init__`, and in an attrs class the validators, `__attrs_pre_init__` and
`__attrs_post_init__`. They check the fields, or compute some of them. Example::

    @dataclass
    class Order:
        due: date
        created: float = field(init=False)

        def __post_init__(self) -> None:
            if self.due < date.today():
                raise ValueError('too late')
            self.created = time.time()

An `Order` must be the same on all nodes, even after a restart tomorrow. Hooks still run when a
record is restored, because they may set attributes that are not stored. But their errors are
ignored, and their changes to stored fields are undone.

There are two exceptions. msgspec cannot make a `Struct` whose hook raises. And in data of earlier
protocol versions, hooks have the effects that they had then; see `rules.HookChanges`.

If no hook raises or changes a stored field, msgspec's decoder gives the same result many times
faster. So `Copier.restore` tries msgspec first.
"""

from collections.abc import Callable, Iterable
from contextlib import suppress
from enum import Enum
from functools import partial
from typing import Any

from msgspec import UNSET

from consensual.objects.codec.canonical import CONSTANTS, describe_state
from consensual.objects.codec.fields import Field
from consensual.objects.codec.forms import Misfit, decode, encode
from consensual.objects.codec.inspection import attributes_of, field_names_of, set_field
from consensual.objects.codec.rules import LEGACY, RULES, Rules

Hook = Callable[[Any], object]


def run_hooks(hooks: Iterable[Hook], record: object, rules: Rules) -> None:
    """Run a record's hooks. Errors are ignored for stored data, which was already validated."""
    for hook in hooks:
        if not rules.purpose.is_new:
            with suppress(Exception):
                hook(record)
            continue
        try:
            hook(record)
        except (TypeError, ValueError) as error:
            # Like msgspec, treat only these two exceptions as validation failures.
            raise Misfit(f': {error}') from error


class Undo:
    """Saves a record's field values before its hooks run, so that changes can be reverted."""

    def __init__(self, values: dict[Field, Any], rules: Rules) -> None:
        self._values = values
        self._rules = rules
        self._steps: dict[Field, list[Callable[[], object]]] = {}
        self._texts: dict[Field, bytes] = {}
        for field, value in values.items():
            # A hook could modify a mutable value in place, so save the value's contents too.
            if type(value) not in CONSTANTS:
                _remember(value, self._steps.setdefault(field, []))
                self._texts[field] = text_of(field, value, rules)

    def revert(self, record: object) -> list[Field]:
        """Undo in-place changes by hooks, and return the fields that the caller must reassign."""
        changed = []
        for field, value in self._values.items():
            now = getattr(record, field.name, UNSET)
            if now is value and field not in self._texts:
                continue
            # Keep a change that leaves the JSON equal, such as a list turned into a tuple. The fast
            # path keeps such changes too.
            before = self._texts.get(field) or text_of(field, value, self._rules)
            if text_of(field, now, self._rules) != before:
                for step in self._steps.get(field, ()):
                    step()
                changed.append(field)
        return changed


def text_of(field: Field, value: object, rules: Rules) -> bytes:
    """Return canonical JSON of a field's value, for comparisons; b'' if it cannot be encoded."""
    form = field.form
    try:
        if not rules.is_legacy:
            return encode(field.normalise(value, RULES[9]))  # fixed, because replays depend on it
        if not form.is_native:
            return encode(form.write(value, LEGACY))
        text = encode(value)
        if type(value) not in CONSTANTS and form.has_sets:
            return encode(describe_state(value, decode(text)))
    except (AttributeError, TypeError, ValueError, OverflowError):
        return b''
    return text


def _remember(value: Any, undo: list[Callable[[], object]]) -> None:
    """Append callbacks to `undo` that restore the value's current contents in place."""
    kind: Any = type(value)
    if kind in CONSTANTS or issubclass(kind, Enum):
        return
    items: Any = value
    if kind in (dict, set):
        undo += value.clear, partial(value.update, value.copy())
        items = value.values() if kind is dict else value
    elif kind in (list, bytearray):
        undo += value.clear, partial(value.extend, value.copy())
    elif not issubclass(kind, tuple | frozenset):
        # Save only the declared fields. Following other attributes could lead into a cycle.
        own = attributes_of(value)
        fields = {name: own[name] for name in field_names_of(kind) if name in own}
        undo += [partial(set_field, value, name, item) for name, item in fields.items()]
        items = fields.values()
    for item in items:
        _remember(item, undo)
