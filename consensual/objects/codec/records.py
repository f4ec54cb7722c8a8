"""The form of records. It restores them as they were, whatever their hooks say now.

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

An `Order` that one node has made must be the same on all others, also when they are started again
tomorrow. One rule holds for each record: its hooks run, because they may set attributes that are
not stored. Their errors are ignored, and a stored field that they change is put back.

There are two exceptions. msgspec cannot make a `Struct` whose hook raises. And in data of earlier
protocol versions, hooks have the effects that they had then; see `Record`.

If no hook raises or changes a stored field, this is what msgspec's decoder does, many times faster.
So `Copier.restore` tries that first.
"""

import dataclasses
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import MISSING, InitVar, is_dataclass
from enum import Enum
from functools import cache, cached_property, partial
from typing import Annotated, Any, NotRequired, Required, get_args, get_origin

import msgspec
from msgspec import NODEFAULT, UNSET, Raw, Struct
from msgspec.inspect import Field

from consensual.objects.codec.canonical import CONSTANTS, describe_state, fill_in_own_defaults
from consensual.objects.codec.defaults import default_of, factory_of_model_field, is_model_field
from consensual.objects.codec.forms import (
    Form,
    Misfit,
    Rules,
    Text,
    decode,
    encode,
    split,
    split_array,
    step_to,
)
from consensual.objects.codec.inspection import (
    annotation_of,
    attributes_of,
    copy_without_code,
    hints_of,
    set_field,
    substitute,
)

_split_object = msgspec.json.Decoder(dict[str, Raw]).decode


def is_record(cls: Any) -> bool:
    """Return whether it is a dataclass, an attrs class, a `Struct` or a typed collection."""
    return isinstance(cls, type) and (
        is_dataclass(cls)
        or _is_attrs(cls)
        or issubclass(cls, Struct)
        or _is_typed_dict(cls)
        or (issubclass(cls, tuple) and hasattr(cls, '_field_defaults'))
    )


def _is_typed_dict(cls: type) -> bool:
    return issubclass(cls, dict) and hasattr(cls, '__total__')  # also that of `typing_extensions`


def _is_attrs(cls: Any) -> bool:
    return hasattr(cls, '__attrs_attrs__') and not is_dataclass(cls)


def hooks_of(cls: Any) -> list[Callable[[Any], object]]:
    """Return what msgspec's decoder calls with a new record, in order. It calls no converters."""
    if not _is_attrs(cls):
        has_hook = hasattr(cls, '__post_init__') and (is_dataclass(cls) or issubclass(cls, Struct))
        return [cls.__post_init__] if has_hook else []
    hooks = [
        getattr(cls, '__attrs_pre_init__', None),
        *(partial(_validate, field) for field in cls.__attrs_attrs__ if field.validator),
        getattr(cls, '__attrs_post_init__', None),
    ]
    return [hook for hook in hooks if hook is not None]


def _validate(field: Any, record: Any) -> None:
    field.validator(record, field, getattr(record, field.name))


class Record(Form):
    """A class with fields; see `is_record`.

    What hooks change in stored fields depends on the protocol version:

    1. It counts.
    2. `__post_init__` gets copies, and all fields are put back. The hooks of an attrs class count,
       but they do not run if the class contains one with `__post_init__`.
    3. A field is put back if its JSON text has changed.

    find: returns the form of an annotation.
    is_array: it is written as an array of the values of its fields.
    tag: the name and value of a further field, which a `Struct` can have.
    """

    def __init__(self, annotation: Any, find: Callable[[Any], Form]) -> None:
        self._declared = cls = get_origin(annotation) or annotation
        super().__init__(annotation, cls.__name__)
        self._find = find
        self.is_dict = _is_typed_dict(cls)
        self.cls = dict if self.is_dict else cls
        self.hooks = hooks_of(cls)
        self._has_own_objects = is_dataclass(cls) or _is_attrs(cls)  # made without `__init__`
        self.is_array = issubclass(cls, tuple) and not self._has_own_objects
        self.ignores_fields = not self.is_array
        self.tag: tuple[str, str | int] | None = None
        if issubclass(cls, Struct):
            config: Any = cls.__struct_config__
            self.is_array, self.omits_defaults = config.array_like, config.omit_defaults
            self.ignores_fields = not config.forbid_unknown_fields
            self.tag = None if config.tag is None else (config.tag_field, config.tag)
        self.kinds = frozenset({'array' if self.is_array else 'object'})

    @cached_property
    def fields(self) -> dict[str, Any]:
        """By its key in JSON, each field as `msgspec.inspect` describes it, with a form as type."""
        hints = hints_of(self._declared)  # raises if they cannot be evaluated
        if any(hint is InitVar or isinstance(hint, InitVar) for hint in hints.values()):
            raise TypeError(f'{self.name} has an `InitVar`, which is not stored: make it a field')
        fields = {}
        for name, key, is_required, default, factory in _declared_fields(self.annotation):
            try:
                form: Any = self._find(_annotation_of(self.annotation, name))
            except TypeError as error:
                raise TypeError(f'in {self.name}.{name}, {error}') from error
            value = NODEFAULT if default is UNSET else default
            fields[key] = Field(name, key, form, is_required, value, factory)
        return fields

    @property
    def parts(self) -> Sequence[Form]:
        """See `Form.parts`."""
        return [field.type for field in self.fields.values()]

    @property
    def hides_defaults(self) -> bool:
        """See `Form.hides_defaults`."""
        return any(is_model_field(field.default) for field in self.fields.values())

    @property
    def has_loose_default(self) -> bool:
        """See `Form.has_loose_default`."""
        return any(
            field.default is not NODEFAULT
            and field.type.has_floats
            and _text_of(field.type, field.default)
            != _text_of(field.type, _copy_of(field.type, field.default))
            for field in self.fields.values()
        )

    def write(self, value: Any, rules: Rules) -> Any:
        """See `Form.write`."""
        if self.is_dict:
            self._check_class(value, rules)
            if unknown := [key for key in value if key not in self.fields]:
                raise Misfit(f' has the key {unknown[0]!r:.200}, which {self.name} does not have')
            items = value
        elif type(value) is self.cls:
            fill_in_own_defaults(value, as_they_are=True)
            items = {key: getattr(value, each.name, UNSET) for key, each in self.fields.items()}
        else:
            raise self._wrong_class(value)
        state = dict([self.tag]) if self.tag else {}
        for key, item in items.items():
            if item is not UNSET or self.is_array:
                field = self.fields[key]
                try:
                    state[key] = field.type.write(item, rules)
                except Misfit as error:
                    raise error.at(self._step_to(field.name)) from error.__cause__
        self._check_required(state)
        return [*state.values()] if self.is_array else state

    def _step_to(self, name: str) -> str:
        return step_to(name) if self.is_dict else f'.{name}'

    def _check_required(self, keys: dict[str, Any]) -> None:
        if not self.fields.keys() <= keys.keys():
            for key, field in self.fields.items():
                if field.required and key not in keys:
                    raise Misfit(f' is missing required field `{key}` of {self.name}')

    def _read(self, text: Text, rules: Rules) -> Any:
        parts = self._split(text, rules)
        fields = {}  # in the stored order, which a `TypedDict` keeps
        for key, part in parts.items():
            field = self.fields[key]
            try:
                fields[field.name] = field.type.read(part, rules)
            except Misfit as error:
                raise error.at(self._step_to(field.name)) from error.__cause__
        since = 3 if _is_attrs(self.cls) else 2
        if rules.is_new or not self.hooks or rules.protocol < since:
            return self.make(fields, rules)
        record, changed = self._make_and_undo(fields, rules)
        for key, part in parts.items():
            field = self.fields[key]
            if field.name in changed:  # what a hook has done to a converted value cannot be undone
                value = fields[field.name] if field.type.is_native else field.type.read(part, rules)
                set_field(record, field.name, value)
        return record

    def _split(self, text: Text, rules: Rules) -> dict[str, Raw]:
        """Return the texts of the known fields by their keys."""
        if self.is_array:
            items = split(split_array, text)
            keys = [*(self.tag or ())[:1], *self.fields, 'at the end']
            parts = dict(zip(keys, items, strict=False))
        else:
            parts = split(_split_object, text)
        if self.tag and self.tag[0] in parts and decode(parts.pop(self.tag[0])) != self.tag[1]:
            raise Misfit(f' does not have the tag {self.tag[1]!r} of {self.name}')
        self._check_required(parts)
        if parts.keys() <= self.fields.keys():
            return parts
        if not (self.ignores_fields or rules.is_new):
            raise Misfit(f': {self.name} does not have all of the stored fields')
        if rules.refuses_unknown_fields:
            raise Misfit(
                f': the field {min(parts.keys() - self.fields.keys())} is stored, but missing in '
                'this version: keep it in its class, also if it is not used any more'
            )
        return {key: part for key, part in parts.items() if key in self.fields}

    def _make_and_undo(self, fields: dict[str, Any], rules: Rules) -> tuple[Any, set[str]]:
        """Return a record, and the names of the fields that must be set to `fields` again."""
        if rules.protocol == 2:
            return self.make(copy_without_code(fields), rules), {*fields}
        forms = {field.name: field.type for field in self.fields.values()}
        undo: dict[str, list[Callable[[], object]]] = {}
        before = {}
        for name, value in fields.items():
            if type(value) not in CONSTANTS:  # a hook can change it in place
                _remember(value, undo.setdefault(name, []))
                before[name] = _text_of(forms[name], value)
        record, changed = self.make(fields, rules), set()
        for name, value in fields.items():
            now = getattr(record, name, UNSET)
            if now is value and name not in before:
                continue
            # A value with the same JSON text stays, as with the decoder: a tuple for a list, say.
            if _text_of(forms[name], now) != (before.get(name) or _text_of(forms[name], value)):
                for step in undo.get(name, ()):
                    step()
                changed.add(name)
        return record, changed

    def make(self, fields: dict[str, Any], rules: Rules) -> Any:
        """Return a record with these fields, by name, as msgspec's decoder would make it.

        Errors of hooks are ignored unless the text is new: they have passed once.
        """
        cls = self.cls
        if self.is_dict:
            return fields
        if not self._has_own_objects:
            return self._call_class(fields, rules)
        record, hooks = object.__new__(cls), self.hooks
        if rules.protocol == 2 and self._has_silent_hooks:
            hooks = []
        run = _run_strictly if rules.is_new else _run
        if hooks and hasattr(cls, '__attrs_pre_init__') and _is_attrs(cls):
            run(hooks[0], record)
            hooks = hooks[1:]
        for name, value in fields.items():
            object.__setattr__(record, name, value)
        self._set_defaults(record, fields, rules)
        for hook in hooks:
            run(hook, record)
        return record

    def _set_defaults(self, record: Any, fields: dict[str, Any], rules: Rules) -> None:
        for field in self._missing(fields):
            if is_model_field(field.default):
                if (factory := factory_of_model_field(field.default)) is None:
                    raise Misfit(f' is missing required field `{field.name}` of {self.name}')
                object.__setattr__(record, field.name, factory())
            elif rules.keeps_numbers or not self.is_native or not hasattr(record, field.name):
                object.__setattr__(record, field.name, _default_for(field, rules))

    @cached_property
    def _has_silent_hooks(self) -> bool:
        """Whether the hooks do not run in protocol version 2."""
        has_post_init = any(hasattr(each.cls, '__post_init__') for each in self.tree)
        return has_post_init and _is_attrs(self.cls)

    def _missing(self, fields: dict[str, Any]) -> list[Any]:
        if len(fields) == len(self.fields):
            return []
        return [field for field in self.fields.values() if field.name not in fields]

    def _call_class(self, fields: dict[str, Any], rules: Rules) -> Any:
        # With `omit_defaults`, msgspec has left out the default itself, and not its copy.
        if rules.keeps_numbers and not (self.omits_defaults and self.is_native):
            fields = fields | {it.name: _default_for(it, rules) for it in self._missing(fields)}
        try:
            return self.cls(**fields)
        except Exception as error:
            if rules.is_new:
                raise Misfit(f': {error}') from error
            raise Misfit(
                f': {self.name} rejects a stored value with {error!r}. msgspec always runs the '
                '`__post_init__` of a Struct: move the check into the command, or make '
                f'{self.name} a dataclass'
            ) from error


def _declared_fields(annotation: Any) -> Iterator[tuple[str, str, bool, Any, Any]]:
    """Yield name, key, whether it is required, default and default factory of each field."""
    cls = get_origin(annotation) or annotation
    if _is_typed_dict(cls):
        for name, hint in hints_of(cls).items():
            # `__required_keys__` does not know the qualifiers in annotations that are strings.
            qualifier = get_origin(get_args(hint)[0] if get_origin(hint) is Annotated else hint)
            is_required = name in cls.__required_keys__ and qualifier is not NotRequired
            yield name, name, is_required or qualifier is Required, NODEFAULT, NODEFAULT
        return
    for name, key, *defaults in _fields_with_defaults(cls):
        default, factory = (NODEFAULT if each is MISSING else each for each in defaults)
        yield name, key, default is NODEFAULT and factory is NODEFAULT, default, factory


def _fields_with_defaults(cls: Any) -> Iterator[tuple[str, str, Any, Any]]:
    if issubclass(cls, Struct):
        for field in msgspec.structs.fields(cls):
            yield field.name, field.encode_name, field.default, field.default_factory
    elif is_dataclass(cls):
        for each in dataclasses.fields(cls):
            yield each.name, each.name, each.default, each.default_factory
    elif _is_attrs(cls):
        for attribute in cls.__attrs_attrs__:
            default = attribute.default
            if getattr(default, 'takes_self', False):
                raise TypeError(f'the default of {cls.__name__}.{attribute.name} takes `self`')
            if hasattr(default, 'takes_self'):
                yield attribute.name, attribute.name, MISSING, default.factory
            else:
                is_nothing = type(default).__module__ == 'attr._make'
                yield attribute.name, attribute.name, MISSING if is_nothing else default, MISSING
    else:
        for name in cls._fields:
            yield name, name, cls._field_defaults.get(name, MISSING), MISSING


def _annotation_of(type_: Any, name: str) -> Any:
    annotation = annotation_of(type_, name)
    for field in getattr(get_origin(type_) or type_, '__attrs_attrs__', ()):
        if annotation is Any and field.name == name and field.type is not None:  # `attr.ib(type=…)`
            return substitute(field.type, type_)
    return annotation


def _default_for(field: Any, rules: Rules) -> Any:
    """Return the value of a field that a text lacks."""
    if (default := default_of(field)) is None:
        return UNSET
    # With `price: float = 0`, the schema says 0.0, and another version may have `= 0.0`.
    needs_copy = rules.keeps_numbers and field.type.has_floats
    return _copy_of(field.type, default.make()) if needs_copy else default.make()


def _copy_of(form: Form, default: Any) -> Any:
    try:
        return form.read(encode(form.write(default, Rules())), Rules())
    except ValueError:  # the default does not fit, as in `price: float = None`
        return default


def _text_of(form: Form, value: Any) -> bytes:
    """Return a JSON text that does not depend on the order of sets; b'' if there is none."""
    try:
        if not form.is_native:
            return encode(form.write(value, Rules(keeps_numbers=True)))
        text = encode(value)
        if type(value) not in CONSTANTS and form.has_sets:
            return encode(describe_state(value, decode(text)))
    except (AttributeError, TypeError, ValueError, OverflowError):
        return b''
    return text


def _run_strictly(hook: Callable[[Any], object], record: Any) -> None:
    try:
        hook(record)
    except (TypeError, ValueError) as error:  # as msgspec does
        raise Misfit(f': {error}') from error


def _run(hook: Callable[[Any], object], record: Any) -> None:
    with suppress(Exception):
        hook(record)


def _remember(value: Any, undo: list[Callable[[], object]]) -> None:
    """Add steps to `undo` that put back, in place, the present contents of a decoded value."""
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
        # Only the fields: other attributes may form a cycle.
        own = attributes_of(value)
        fields = {name: own[name] for name in _field_names(kind) if name in own}
        undo += [partial(set_field, value, name, item) for name, item in fields.items()]
        items = fields.values()
    for item in items:
        _remember(item, undo)


@cache
def _field_names(kind: Any) -> tuple[str, ...]:
    if _is_attrs(kind):
        return tuple(field.name for field in kind.__attrs_attrs__)
    return (*getattr(kind, '__struct_fields__', ()), *getattr(kind, '__dataclass_fields__', ()))
