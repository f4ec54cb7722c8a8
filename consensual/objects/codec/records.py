"""The forms of records: classes with fields. See `fields` and `hooks` for their special cases."""

import dataclasses
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import MISSING, InitVar, is_dataclass
from functools import cached_property, partial
from inspect import getattr_static, isdatadescriptor, ismemberdescriptor
from typing import Annotated, Any, NotRequired, Required, get_args, get_origin

import msgspec
from msgspec import NODEFAULT, UNSET, Raw, Struct

from consensual.objects.codec.canonical import fill_in_own_defaults
from consensual.objects.codec.comparison import Comparison
from consensual.objects.codec.defaults import is_model_field
from consensual.objects.codec.fields import Field, Mark
from consensual.objects.codec.forms import (
    FindForm,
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
from consensual.objects.codec.hooks import Undo, run_hooks, text_of
from consensual.objects.codec.inspection import (
    allocate,
    annotation_of,
    container_base_of,
    copy_without_code,
    hints_of,
    is_attrs,
    replace_self,
    set_field,
    substitute,
)
from consensual.objects.codec.models import ModelFields
from consensual.objects.codec.rules import LEGACY, HookChanges, Rules
from consensual.raft.schema.types import MARKS

_split_marks = msgspec.json.Decoder(dict[str, Mark]).decode
_NULL = Raw(b'null')


def find_record_class(cls: object) -> type['Record'] | None:
    """Return the kind of form for a class with fields; None for any other type."""
    if not isinstance(cls, type):
        return None
    if issubclass(cls, Struct):
        return StructRecord
    if is_dataclass(cls):
        return DataclassRecord
    if is_attrs(cls):
        return AttrsRecord
    if issubclass(cls, dict) and hasattr(cls, '__total__'):  # also that of `typing_extensions`
        return DictRecord
    return TupleRecord if issubclass(cls, tuple) and hasattr(cls, '_field_defaults') else None


class Record(Form):
    """A class with fields.

    declared: that class, without type arguments.
    is_array: it is written as an array of the values of its fields.
    tag: the name and value of a further field, which a `Struct` can have.
    """

    kinds = frozenset({'object'})
    drops_unknown_fields = True
    is_array = False
    tag: tuple[str, str | int] | None = None

    def __init__(self, annotation: Any, find: FindForm) -> None:
        self.declared = self.cls = get_origin(annotation) or annotation
        super().__init__(annotation, self.cls.__name__)
        self._find = find
        self.container_base = container_base_of(self.cls)

    def _declare_fields(self) -> Iterator[Field]:
        raise NotImplementedError

    def make(self, values: dict[str, Any], rules: Rules) -> Any:
        """Return a record with these fields, by name, as msgspec's decoder would make it."""
        raise NotImplementedError

    # Fields.

    @cached_property
    def fields(self) -> dict[str, Field]:
        """By their keys in JSON."""
        hints = hints_of(self.declared)  # raises if they cannot be evaluated
        if any(hint is InitVar or isinstance(hint, InitVar) for hint in hints.values()):
            raise TypeError(f'{self.name} has an `InitVar`, which is not stored: make it a field')
        return {field.key: field for field in self._declare_fields()}

    def _field(self, name: str, default: object = MISSING, factory: object = MISSING) -> Field:
        default, factory = (NODEFAULT if each is MISSING else each for each in (default, factory))
        is_required = default is NODEFAULT and factory is NODEFAULT
        if default is UNSET:
            default = NODEFAULT
        try:
            annotation = replace_self(self._annotation_of(name), self.annotation)
            return Field(name, name, annotation, self._find, is_required, default, factory)
        except TypeError as error:
            raise TypeError(f'in {self.name}.{name}, {error}') from error

    def _annotation_of(self, name: str) -> Any:
        return annotation_of(self.annotation, name)

    @property
    def parts(self) -> Sequence[Form]:
        """See `Form.parts`."""
        return [field.form for field in self.fields.values()]

    @cached_property
    def is_known_to_msgspec(self) -> bool:
        """See `Form.is_known_to_msgspec`. msgspec does not know `Self`."""
        declared = [self._annotation_of(field.name) for field in self.fields.values()]
        return all(replace_self(each, self.annotation) is each for each in declared)

    @property
    def has_descriptors(self) -> bool:
        """Whether code of the user runs when a field is read or set."""
        return False

    @property
    def runs_code(self) -> bool:
        """See `Form.runs_code`."""
        return bool(self.hooks) or self.has_descriptors

    @property
    def marks_fields(self) -> bool:
        """See `Form.marks_fields`."""
        return any(field.is_odd for field in self.fields.values())

    @property
    def has_loose_default(self) -> bool:
        """See `Form.has_loose_default`."""
        for field in self.fields.values():
            if field.default is not NODEFAULT and field.form.has_floats:
                converted = field.convert(field.default)
                if text_of(field, field.default, LEGACY) != text_of(field, converted, LEGACY):
                    return True
        return False

    def _step_to(self, field: Field) -> str:
        return f'.{field.name}'

    def _check_required(self, keys: dict[str, Any]) -> None:
        if not self.fields.keys() <= keys.keys():
            for key, field in self.fields.items():
                if key not in keys and not field.can_be_missing:
                    raise Misfit(f' is missing required field `{key}` of {self.name}')

    def _missing(self, values: dict[str, Any]) -> list[Field]:
        if len(values) == len(self.fields):
            return []
        return [field for field in self.fields.values() if field.name not in values]

    # Writing.

    @cached_property
    def _plan(self) -> list[tuple[str, str, frozenset[type], Field]]:
        """What `write` needs of each field. It runs for each record, so lookups count."""
        return [(key, it.name, it.form.verbatim, it) for key, it in self.fields.items()]

    def write(self, value: Any, rules: Rules) -> Any:
        """See `Form.write`."""
        if type(value) is not self.cls:
            value = self._convert(value, rules)
        if rules.purpose.is_state or rules.is_legacy:
            fill_in_own_defaults(value, as_they_are=True)
        state: dict[str, Any] = dict([self.tag]) if self.tag else {}
        misfits: dict[Field, Misfit] = {}
        for key, name, verbatim, field in self._plan:
            item = getattr(value, name, UNSET)
            if type(item) in verbatim:
                state[key] = item
            elif item is not UNSET or self.is_array:
                try:
                    if field.is_odd:
                        self.write_odd(field, item, state, rules)
                    else:
                        state[key] = field.form.write(item, rules)
                except Misfit as error:
                    misfits[field] = error.at(self._step_to(field))
                    state |= self._write_misfit(field, item, error, rules)
            elif not field.can_be_missing:
                raise Misfit(f' is missing required field `{key}` of {self.name}')
        if MARKS in state or self.is_array or misfits or self.container_base:
            return self._finish(value, state, misfits, rules)
        return state

    def _convert(self, value: object, _: Rules) -> object:
        """Return a record for an object of another class. Raises `Misfit`."""
        raise self._wrong_class(value)

    def write_odd(self, field: Field, item: object, state: dict[str, Any], rules: Rules) -> None:
        """Add a field that `is_odd` to the state of a record, with its mark. Raises `Misfit`."""
        can_mark = rules.has_marks or rules.drops_marks
        if not can_mark or (self.is_array and item is not None):  # an array has no place for marks
            state[field.key] = field.form.write(item, rules)
            return
        state[field.key], mark = field.write_odd(item, rules)
        if mark and rules.has_marks:
            state.setdefault(MARKS, {})[field.key] = mark.value

    def _is_made_again(self, field: Field, item: object) -> bool:
        """Return whether a field that does not fit can be left out, because its class sets it."""
        return self.omits_defaults and not self.is_array and item is field.default

    def _write_misfit(
        self, field: Field, item: object, error: Misfit, rules: Rules
    ) -> dict[str, Any]:
        """Write a field that the class itself may have set: a hook can make a tuple of a list."""
        if rules.is_legacy:
            raise error
        if self._is_made_again(field, item):
            return {}
        if self.runs_code:
            with suppress(Misfit):
                return {field.key: field.normalise(item, rules)}
        raise error

    def put_marks_last(self, state: dict[str, Any]) -> None:
        """Give the marks a place that does not depend on the fields that an upgrade adds."""
        if MARKS in state and MARKS not in self.fields:
            state[MARKS] = state.pop(MARKS)

    def _finish(
        self, record: object, state: dict[str, Any], misfits: dict[Field, Misfit], rules: Rules
    ) -> Any:
        """Return the JSON types of a record, after a trial copy if it needs one.

        misfits: the errors of the fields that did not fit. Each is raised, unless the class gives
            the copy the same value again, as a hook does that makes a tuple of a list.
        """
        self.put_marks_last(state)
        written = [*state.values()] if self.is_array else state
        if not misfits and not self.container_base:
            return written
        copy = self.parse(encode(written), rules)
        if self.container_base and not self.container_base.__eq__(record, copy):
            raise Misfit(
                f' contains a {self.name} whose copy would have other items, because only its '
                'fields are stored: keep the items in a field, or use consensual.register_type'
            )
        for field, error in misfits.items():
            # Outcomes of commands depend on this, so it accepts no more than it ever did.
            comparison = Comparison(allows_shared=False)
            try:
                comparison.check('', getattr(record, field.name), getattr(copy, field.name))
            except ValueError:
                raise error from None
        return written

    # Reading.

    def parse(self, text: Text, rules: Rules) -> Any:
        """See `Form.parse`."""
        parts, marks = self._split(text, rules)
        values = {}  # in the stored order, which a `TypedDict` keeps
        for key, part in parts.items():
            field = self.fields[key]
            try:
                if key in marks:
                    values[field.name] = field.read_marked(part, marks[key], rules)
                else:
                    values[field.name] = field.form.read(part, rules)
            except Misfit as error:
                if not (rules.has_marks and part == _NULL and field.takes_null(rules)):
                    raise error.at(self._step_to(field)) from error.__cause__
                values[field.name] = None
        if rules.purpose.is_new or not self.hooks or self._keeps_hook_changes(rules):
            return self.make(values, rules)
        record, changed = self._make_and_undo([self.fields[key] for key in parts], values, rules)
        for field in changed:
            value = values[field.name]
            # What a hook has done inside of a converted value cannot be undone.
            if not (field.form.is_native or value is None or field.key in marks):
                value = field.form.read(parts[field.key], rules)
            set_field(record, field.name, value)
        return record

    def _split(self, text: Text, rules: Rules) -> tuple[dict[str, Raw], dict[str, Mark]]:
        """Return the texts of the known fields, and their marks, by their keys."""
        parts = self._split_array(text, rules) if self.is_array else split(split_object, text)
        if self.tag is not None:
            tag_key, tag = self.tag
            written_tag = parts.pop(tag_key, None)
            if written_tag is not None and decode(written_tag) != tag:
                raise Misfit(f' does not have the tag {tag!r} of {self.name}')
        marks = self._pop_marks(parts, rules) if rules.has_marks else {}
        if not parts.keys() <= self.fields.keys():
            self._check_unknown(min(parts.keys() - self.fields.keys()), rules)
            parts = {key: part for key, part in parts.items() if key in self.fields}
        self._check_required(parts)
        return parts, marks

    def _split_array(self, text: Text, rules: Rules) -> dict[str, Raw]:
        """Return the items of a record that is written as an array, by the keys of its fields."""
        keys = [*self.fields]
        if self.tag is not None:
            tag_key, _ = self.tag
            keys.insert(0, tag_key)
        items = split(split_array, text)
        if len(items) > len(keys):
            if rules.purpose.is_new:
                raise Misfit(f': Expected `array` of length {len(keys)}, got {len(items)}')
            keys.append('at the end')  # the name of the unknown field, for `_check_unknown`
        return dict(zip(keys, items, strict=False))

    def _pop_marks(self, parts: dict[str, Raw], rules: Rules) -> dict[str, Mark]:
        if MARKS in parts and MARKS not in self.fields:
            return split(_split_marks, parts.pop(MARKS))
        if rules.purpose.is_untyped:  # such a caller writes no marks
            return {key: Mark.VALUES for key, field in self.fields.items() if field.prefers_values}
        return {}

    def _check_unknown(self, key: str, rules: Rules) -> None:
        if rules.purpose.is_new:  # clients read this text; see `older_nodes`
            raise Misfit(f': Object contains unknown field `{key}`')
        if rules.purpose.is_migrating:
            raise Misfit(f' has the field {key!r}, which the new class lacks: convert or delete it')
        if not self.drops_unknown_fields:
            raise Misfit(f': {self.name} does not have all of the stored fields')
        if rules.refuses_unknown_fields:
            raise Misfit(
                f': the field {key} is stored, but missing in this version: keep it in its class, '
                'also if it is not used any more'
            )

    def _keeps_hook_changes(self, rules: Rules) -> bool:
        return rules.hook_changes is HookChanges.COUNT

    def _make_and_undo(
        self, fields: list[Field], values: dict[str, Any], rules: Rules
    ) -> tuple[Any, list[Field]]:
        """Return a record, and the fields that must be set to their values again."""
        if rules.hook_changes is HookChanges.GO_TO_COPIES:
            return self.make(copy_without_code(values), rules), fields
        undo = Undo({field: values[field.name] for field in fields}, rules)
        record = self.make(values, rules)
        return record, undo.revert(record)


class ObjectRecord(Record):
    """A class whose objects are made without a call of `__init__`."""

    @cached_property
    def has_descriptors(self) -> bool:
        """See `Record.has_descriptors`."""
        if self.cls.__getattribute__ is not object.__getattribute__:
            return True
        attributes = [getattr_static(self.cls, it.name, None) for it in self.fields.values()]
        return any(isdatadescriptor(it) and not ismemberdescriptor(it) for it in attributes)

    @property
    def can_alter_stored(self) -> bool:
        """See `Form.can_alter_stored`. Changes by hooks are undone, and their errors ignored."""
        return self.has_descriptors

    def _fill(self, record: object, values: dict[str, Any], rules: Rules) -> None:
        for name, value in values.items():
            object.__setattr__(record, name, value)
        # msgspec's decoder leaves a default in the class, and legacy texts show that.
        leaves_defaults = rules.is_legacy and self.is_native and not rules.keeps_numbers
        for field in self._missing(values):
            is_in_class = hasattr(record, field.name) and not is_model_field(field.default)
            if not (leaves_defaults and is_in_class):
                object.__setattr__(record, field.name, field.make_default(rules))


class DataclassRecord(ObjectRecord):
    """A dataclass, also one of Pydantic."""

    def __init__(self, annotation: Any, find: FindForm) -> None:
        super().__init__(annotation, find)
        if hasattr(self.cls, '__post_init__'):
            self.hooks = [self.cls.__post_init__]

    def _declare_fields(self) -> Iterator[Field]:
        config = getattr(self.cls, '__pydantic_config__', {})
        for each in dataclasses.fields(self.cls):
            field = self._field(each.name, each.default, each.default_factory)
            field.has_enum_values = bool(config.get('use_enum_values'))
            yield field

    @property
    def hides_defaults(self) -> bool:
        """See `Form.hides_defaults`."""
        return any(is_model_field(field.default) for field in self.fields.values())

    def make(self, values: dict[str, Any], rules: Rules) -> Any:
        """See `Record.make`."""
        record = allocate(self.cls)
        self._fill(record, values, rules)
        run_hooks(self.hooks, record, rules)
        return record


class AttrsRecord(ObjectRecord):
    """A class of attrs. Its converters do not run."""

    def __init__(self, annotation: Any, find: FindForm) -> None:
        super().__init__(annotation, find)
        cls = self.cls
        self._hooks_before_fields = (
            [cls.__attrs_pre_init__] if hasattr(cls, '__attrs_pre_init__') else []
        )
        self._hooks_after_fields = [
            partial(_validate, it) for it in cls.__attrs_attrs__ if it.validator
        ]
        if hasattr(cls, '__attrs_post_init__'):
            self._hooks_after_fields.append(cls.__attrs_post_init__)
        self.hooks = self._hooks_before_fields + self._hooks_after_fields

    def _declare_fields(self) -> Iterator[Field]:
        for attribute in self.cls.__attrs_attrs__:
            default = attribute.default
            if getattr(default, 'takes_self', False):
                raise TypeError(f'the default of {self.name}.{attribute.name} takes `self`')
            if hasattr(default, 'takes_self'):
                yield self._field(attribute.name, factory=default.factory)
            elif type(default).__module__ == 'attr._make':  # `NOTHING`
                yield self._field(attribute.name)
            else:
                yield self._field(attribute.name, default)

    def _annotation_of(self, name: str) -> Any:
        annotation = super()._annotation_of(name)
        declared = getattr(self.cls.__attrs_attrs__, name).type  # of `attr.ib(type=…)`
        if annotation is Any and declared is not None:
            return substitute(declared, self.annotation)
        return annotation

    @property
    def marks_fields(self) -> bool:
        """See `Form.marks_fields`. msgspec's encoder leaves out private fields."""
        return super().marks_fields or any(key.startswith('_') for key in self.fields)

    def _is_made_again(self, field: Field, _: object) -> bool:
        is_internal = (
            field.name[0] == '_' and not getattr(self.cls.__attrs_attrs__, field.name).init
        )
        return is_internal and field.can_be_missing

    def _keeps_hook_changes(self, rules: Rules) -> bool:
        return rules.hook_changes is not HookChanges.ARE_UNDONE

    @cached_property
    def _contains_post_init(self) -> bool:
        return any(hasattr(each.cls, '__post_init__') for each in self.tree)

    def make(self, values: dict[str, Any], rules: Rules) -> Any:
        """See `Record.make`."""
        record = allocate(self.cls)
        has_copies = rules.hook_changes is HookChanges.GO_TO_COPIES and not rules.purpose.is_new
        skips_hooks = has_copies and self._contains_post_init
        run_hooks(() if skips_hooks else self._hooks_before_fields, record, rules)
        self._fill(record, values, rules)
        run_hooks(() if skips_hooks else self._hooks_after_fields, record, rules)
        return record


def _validate(attribute: Any, record: object) -> None:
    attribute.validator(record, attribute, getattr(record, attribute.name))


class ConstructedRecord(Record):
    """A class whose objects can only be made by calling it."""

    def make(self, values: dict[str, Any], rules: Rules) -> Any:
        """See `Record.make`."""
        # With `omit_defaults`, msgspec has left out the default itself, and not its copy.
        if rules.keeps_numbers and not (self.omits_defaults and self.is_native):
            values = values | {it.name: it.make_default(rules) for it in self._missing(values)}
        try:
            return self.cls(**values)
        except Exception as error:
            if rules.purpose.is_new:
                raise Misfit(f': {error}') from error
            raise Misfit(
                f': {self.name} rejects a stored value with {error!r}. msgspec always runs the '
                '`__post_init__` of a Struct: move the check into the command, or make '
                f'{self.name} a dataclass'
            ) from error


class StructRecord(ConstructedRecord):
    """A `msgspec.Struct`."""

    def __init__(self, annotation: Any, find: FindForm) -> None:
        super().__init__(annotation, find)
        config = self.cls.__struct_config__
        self.is_array = config.array_like
        self.omits_defaults = config.omit_defaults
        self.drops_unknown_fields = not config.forbid_unknown_fields
        self.tag = None if config.tag is None else (config.tag_field, config.tag)
        self.kinds = frozenset({'array' if self.is_array else 'object'})
        if hasattr(self.cls, '__post_init__'):
            self.hooks = [self.cls.__post_init__]

    def _declare_fields(self) -> Iterator[Field]:
        enum_values = self.cls.model__enum_values if issubclass(self.cls, ModelFields) else ()
        for each in msgspec.structs.fields(self.cls):
            field = self._field(each.name, each.default, each.default_factory)
            field.key, field.has_enum_values = each.encode_name, each.name in enum_values
            yield field


class TupleRecord(ConstructedRecord):
    """A `NamedTuple`."""

    kinds = frozenset({'array'})
    stand_ins = (tuple,)
    drops_unknown_fields = False
    is_array = True

    def _declare_fields(self) -> Iterator[Field]:
        for name in self.cls._fields:
            yield self._field(name, self.cls._field_defaults.get(name, MISSING))

    def _convert(self, value: object, rules: Rules) -> object:
        if rules.purpose.is_exact or rules.is_legacy:
            raise self._wrong_class(value)
        if not isinstance(value, tuple) or len(value) != len(self.fields):
            raise self._wrong_class(value)
        return tuple.__new__(self.cls, value)


class DictRecord(Record):
    """A `TypedDict`."""

    def __init__(self, annotation: Any, find: FindForm) -> None:
        super().__init__(annotation, find)
        self.cls = dict

    def _declare_fields(self) -> Iterator[Field]:
        for name, hint in hints_of(self.declared).items():
            field = self._field(name)
            # `__required_keys__` does not know the qualifiers in annotations that are strings.
            qualifier = get_origin(get_args(hint)[0] if get_origin(hint) is Annotated else hint)
            if qualifier in (Required, NotRequired):
                field.is_required = qualifier is Required
            else:
                field.is_required = name in self.declared.__required_keys__
            yield field

    def _step_to(self, field: Field) -> str:
        return step_to(field.name)

    def write(self, value: Any, rules: Rules) -> Any:
        """See `Form.write`. The keys keep their order."""
        self._check_class(value, rules)
        fields = self.fields
        state = {}
        if not value.keys() <= fields.keys():
            unknown = next(key for key in value if key not in fields)
            raise Misfit(f' has the key {unknown!r:.200}, which {self.name} does not have')
        for key, item in value.items():
            form = fields[key].form
            if type(item) in form.verbatim:
                state[key] = item
            elif item is not UNSET:
                try:
                    state[key] = form.write(item, rules)
                except Misfit as error:
                    raise error.at(step_to(key)) from error.__cause__
        self._check_required(state)
        return state

    def make(self, values: dict[str, Any], _: Rules) -> Any:
        """See `Record.make`."""
        return values
