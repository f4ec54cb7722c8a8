"""`Field`: a field of a record, and the values that it can have beside those of its annotation.

Classes often promise less than they hold. `price: Decimal = 0` starts with an int, and a model with
`use_enum_values` has 'mail' where its annotation says `Kind`. The record then has a *mark* that
says how to read the field::

    {"price": "0", "kind": "mail", "$as": {"price": "default", "kind": "values"}}

None needs no mark: with `note: str = None`, null can mean nothing else.

A value that does not fit to its annotation in such a way is called *odd*, and so is its field.
"""

from collections.abc import Callable
from contextlib import suppress
from copy import deepcopy
from dataclasses import dataclass
from enum import Enum, Flag, StrEnum
from functools import cached_property, partial
from math import isfinite
from typing import Any, Literal, NamedTuple, get_args, get_origin

from msgspec import NODEFAULT, UNSET

from consensual.objects.codec.containers import Json
from consensual.objects.codec.defaults import factory_of_model_field, is_model_field
from consensual.objects.codec.forms import (
    ENCODING_ERRORS,
    FindForm,
    Form,
    Misfit,
    Text,
    decode,
    encode,
)
from consensual.objects.codec.inspection import rewrite
from consensual.objects.codec.rules import CURRENT, LEGACY, RULES, Rules
from consensual.objects.codec.scalars import value_of

_EMPTY_FACTORIES = bool, int, float, str, bytes, list, tuple, set, frozenset, dict


class Mark(StrEnum):
    """How a field is read. Logs and snapshots contain these names."""

    NONE = ''
    VALUES = 'values'
    """With the values of enums in place of their members."""
    MIXED = 'mixed'
    """With both, as in a union: a command has added a member to a list of values."""
    DEFAULT = 'default'
    """As the default, if that still has this text. Otherwise by the annotation."""
    JSON = 'json'
    """As a JSON value."""
    FLOAT = 'float'
    """As the name of a float, such as "inf"."""


class OddDefault(NamedTuple):
    """A default that does not fit to its annotation exactly, and how it is written."""

    value: object
    text: bytes
    mark: Mark

    def matches(self, item: object) -> bool:
        """Return whether a field has this default."""
        if item is self.value:
            return True
        return type(item) is type(self.value) and repr(item) == repr(self.value)


@dataclass(eq=False)
class Field:
    """A field of a record.

    name, key: what it is called in Python, and in JSON.
    default, default_factory: as declared; `NODEFAULT` if there is none.
    has_enum_values: it belongs to a model with `use_enum_values`.
    """

    name: str
    key: str
    annotation: Any
    find: FindForm
    is_required: bool
    default: Any = NODEFAULT
    default_factory: Any = NODEFAULT
    has_enum_values: bool = False

    def __post_init__(self) -> None:
        self.form = self.find(self.annotation)

    @cached_property
    def _factory(self) -> Callable[[], Any] | None:
        if is_model_field(self.default):
            return factory_of_model_field(self.default)
        return None if self.default_factory is NODEFAULT else self.default_factory

    @cached_property
    def can_be_missing(self) -> bool:
        """Whether a text can lack this field.

        That is not always `not is_required`. In a dataclass, `count: int = pydantic.Field(gt=0)`
        looks like a default but gives no value, so a text must have `count`. `is_required` is False
        for it all the same, because stored schemas and the tags of unions depend on that.
        """
        return self._factory is not None if is_model_field(self.default) else not self.is_required

    def make_default(self, rules: Rules) -> Any:
        """Return the value of this field if a text lacks it."""
        default = self.default if self._factory is None else self._factory()
        if default is NODEFAULT:
            return UNSET
        # With `price: float = 0`, the schema says 0.0, and another version may have `= 0.0`.
        return self.convert(default) if rules.keeps_numbers and self.form.has_floats else default

    def convert(self, default: object) -> object:
        """Return a default as the schema has it: 0.0 for `price: float = 0`.

        It uses `LEGACY` under every protocol version, as the defaults in schemas do: an unchanged
        class must have the same schema in all releases.
        """
        try:
            text = encode(self.form.write(default, LEGACY.for_calls))
            return self.form.read(text, LEGACY.for_calls)
        except ValueError:  # it does not fit, as in `price: float = None`
            return default

    def normalise(self, item: object, rules: Rules) -> Any:
        """Like `Form.write`, also for a value that only has the right text: a tuple for a list."""
        try:
            return self.form.write(item, rules)
        except Misfit as misfit:
            try:
                return self.form.write(self.form.read(encode(item), rules), rules)
            except ENCODING_ERRORS:
                raise misfit from None

    @cached_property
    def odd_default(self) -> OddDefault | None:
        """The default, if it does not fit and can be stored all the same.

        `CURRENT` decides whether it fits. But the text for `Mark.DEFAULT` is always that of
        protocol version 4, the first with marks: `read_marked` recognises the default by comparing
        stored texts with it, so it must not change with a release.
        """
        default = self._find_declared_default()
        if default is NODEFAULT or default is UNSET:
            return None
        with suppress(Misfit):
            self.form.write(default, CURRENT.exact)
            return None
        if default is None:
            return OddDefault(None, b'null', Mark.NONE)
        if type(default) is float and not isfinite(default):
            return OddDefault(default, encode(repr(default)), Mark.FLOAT)
        with suppress(ValueError):
            return OddDefault(default, encode(self.normalise(default, RULES[4])), Mark.DEFAULT)
        with suppress(ValueError):
            return OddDefault(default, encode(Json().write(default, CURRENT.exact)), Mark.JSON)
        return None

    def _find_declared_default(self) -> object:
        """Return the default if it is known without a call of the user's code; else `NODEFAULT`."""
        factory = self._factory
        if factory is None:
            return NODEFAULT if is_model_field(self.default) else self.default
        if isinstance(factory, partial) and factory.func is deepcopy:
            return factory.args[0]
        return factory() if factory in _EMPTY_FACTORIES else NODEFAULT

    @cached_property
    def values_form(self) -> Form:
        """The form with the values of enums in place of their members."""
        annotation = rewrite(self.annotation, _values_of)
        return self.form if annotation is self.annotation else self.find(annotation)

    @cached_property
    def _mixed_form(self) -> Form:
        def widen(each: Any) -> Any:
            return each if (values := _values_of(each)) is each else each | values

        return self.find(rewrite(self.annotation, widen))

    @cached_property
    def prefers_values(self) -> bool:
        """Whether this field has enums whose members `use_enum_values` replaces by their values."""
        return self.has_enum_values and self.values_form is not self.form

    @cached_property
    def is_odd(self) -> bool:
        """Whether it can have a value that does not fit to its annotation."""
        return self.prefers_values or self.odd_default is not None

    def holds_odd(self, item: object) -> bool:
        """Return whether this value of the field needs `write_odd`."""
        odd = self.odd_default
        return self.prefers_values or (odd is not None and odd.matches(item))

    def write_odd(self, item: object, rules: Rules) -> tuple[Any, Mark]:
        """Return the JSON types and the mark of a field that `is_odd`. Raises `Misfit`."""
        odd = self.odd_default
        if self.prefers_values and item is not None:
            with suppress(Misfit):
                return self.values_form.write(item, rules.exact), Mark.VALUES
            with suppress(Misfit):
                return self.form.write(item, rules.exact), Mark.NONE
            # Not in arguments: a downgrade could not find the members that are not active yet.
            if rules.has_marks and (rules.purpose.is_state or rules.purpose.is_result):
                with suppress(Misfit):
                    return self._mixed_form.write(item, rules.exact), Mark.MIXED
        if odd is None or not odd.matches(item):
            return self.form.write(item, rules), Mark.NONE
        if odd.mark is Mark.DEFAULT and not rules.purpose.is_state:
            with suppress(Misfit):  # in a call, 0 becomes `Decimal(0)`, as any other int does
                return self.form.write(item, rules), Mark.NONE
        return decode(odd.text), odd.mark

    def takes_null(self, rules: Rules) -> bool:
        """Return whether null stands for None here, although the annotation does not allow it."""
        with suppress(Misfit):
            self.form.read(b'null', rules)
            return False
        if rules.purpose.is_new:
            return self.odd_default is not None and self.odd_default.value is None
        return True  # the version that has stored the text had that default

    def read_marked(self, text: Text, mark: Mark, rules: Rules) -> Any:
        """Return the value of a field with a mark. Raises `Misfit`."""
        if mark is Mark.VALUES and (self.prefers_values or not rules.purpose.is_new):
            return self.values_form.read(text, rules)
        if mark is Mark.MIXED and not rules.purpose.is_new:
            return self._mixed_form.read(text, rules)
        odd = self.odd_default
        state = decode(text)
        if odd is not None and odd.mark is mark and odd.text == encode(state):
            return deepcopy(odd.value)
        if rules.purpose.is_new or rules.purpose.is_migrating or mark in (Mark.DEFAULT, Mark.NONE):
            return self.form.read(text, rules)
        # The class had this default when the text was stored.
        return float(state) if mark is Mark.FLOAT else state


def _values_of(annotation: Any) -> Any:
    """Return the annotation of the values of an enum or a `Literal`; any other as it is."""
    if get_origin(annotation) is Literal:
        choices = get_args(annotation)
    elif isinstance(annotation, type) and issubclass(annotation, Flag):
        return int
    elif isinstance(annotation, type) and issubclass(annotation, Enum):
        choices = tuple(annotation)
    else:
        return annotation
    if not any(isinstance(each, Enum) for each in choices):
        return annotation
    return Literal[*map(value_of, choices)]
