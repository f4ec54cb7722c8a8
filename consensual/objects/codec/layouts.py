"""The fast path of reading, for types that msgspec does not support, such as Pydantic models.

The forms split the JSON again at each level. Here, msgspec decodes it in one pass into a *layout*:
the same type, but with a generated `Struct` in place of each model, for example. The value is then
built from that. A part without a layout stays `Raw`, and its own form reads it.

Values and errors must be exactly those of the forms, because a node of an earlier release applies
the same log. Three rules ensure that:

- A layout takes only JSON that msgspec writes back byte for byte. So no field is missing, unknown
  or out of order, and no number has changed its type. The forms read all other JSON.
- Decoding into a layout runs no user code, so the forms can start again without repeating any.
- Building never falls back. It calls `Form.read` only for parts that the general path also passes
  to that function, in the same order, and it raises their errors with the same paths.
"""

from collections.abc import Callable
from functools import lru_cache, reduce
from inspect import isabstract
from itertools import compress, repeat
from operator import or_
from types import GenericAlias, NoneType
from typing import Annotated, Any, NamedTuple

from msgspec import UNSET, Meta, Raw, Struct, defstruct, inspect, json
from msgspec.structs import astuple

from consensual.objects.codec.canonical import can_lack_defaults
from consensual.objects.codec.containers import (
    Collection,
    Convert,
    Items,
    Json,
    Mapping,
    Tuple,
    convert_items,
    convert_values,
)
from consensual.objects.codec.converted import Model
from consensual.objects.codec.exact_types import has_only_fields
from consensual.objects.codec.forms import ENCODING_ERRORS, Form, Misfit, encode
from consensual.objects.codec.inspection import seal
from consensual.objects.codec.marks import may_have_nan
from consensual.objects.codec.models import stored_model_of, stores_only_fields
from consensual.objects.codec.plain import has_standard_class
from consensual.objects.codec.records import DictRecord, Record
from consensual.objects.codec.rules import Rules
from consensual.objects.codec.scalars import Choice, Leaf
from consensual.objects.codec.unions import Union
from consensual.raft.schema.tags import TAG


def _keep(value: object, _: Rules) -> object:
    return value


class Layout(NamedTuple):
    """How to read the JSON of one form.

    type: the annotation for msgspec's decoder.
    build: turns what msgspec has decoded into the value.
    is_conclusive: JSON that fits this layout is valid, and the form would write it the same way.
    """

    type: Any
    build: Convert = _keep
    is_conclusive: bool = True


class LayoutReader:
    """Reads the JSON of one type by its layout."""

    def __init__(self, form: Form, layout: Layout) -> None:
        self._form = form
        self._layout = layout
        self._decode = json.Decoder(layout.type).decode

    def read(self, text: bytes, rules: Rules) -> Any:
        """Return or raise what `Form.read` would. Return `UNSET` if the JSON does not fit."""
        decoded = self._try_decoder(text, rules)
        return UNSET if decoded is UNSET else self._layout.build(decoded, rules)

    def is_final(self, text: bytes, rules: Rules) -> bool:
        """Return True if the JSON is certainly valid and needs no rewriting. Builds no value."""
        # The forms refuse a very deep `Any` value that a layout takes. No such value gets here: the
        # JSON was written by the forms, or is a call within `parameters.DEPTH_LIMIT`.
        return self._layout.is_conclusive and self._try_decoder(text, rules) is not UNSET

    def _try_decoder(self, text: bytes, rules: Rules) -> Any:
        if not rules.has_marks:  # protocol versions 1 to 3 have further rules
            return UNSET
        if self._form.has_validated_records and rules.purpose.is_validating:
            return UNSET
        if self._form.has_decimals and may_have_nan(text):
            return UNSET
        try:
            decoded = self._decode(text)
            return decoded if encode(decoded) == text else UNSET
        except ENCODING_ERRORS:
            return UNSET


@lru_cache(maxsize=1024)
def find_layout_reader(form: Form) -> LayoutReader | None:
    """Return the fast reader of a type; None if only its form can read it, or msgspec itself."""
    # The depth at which a recursive value is refused depends on the stack frames of the forms.
    if form.is_native or form.has_recursion:
        return None
    try:
        layout = _Layouts().find(form)
        return None if layout.type is Raw else LayoutReader(form, layout)
    except (TypeError, NameError, RecursionError):  # msgspec cannot build a decoder for this type
        return None


class _Layouts:
    """Generates the layouts for one tree of forms, each once."""

    def __init__(self) -> None:
        self._found: dict[Form, Layout] = {}

    def find(self, form: Form) -> Layout:
        """Return the layout of a form. Its type is `Raw` if the form must read the JSON."""
        if form not in self._found:
            self._found[form] = self._generate(form) or Layout(Raw, form.read, is_conclusive=False)
        return self._found[form]

    def _generate(self, form: Form) -> Layout | None:
        if form.is_native or isinstance(form, Leaf | Json):
            return Layout(seal(form.annotation)) if all(map(_suits_msgspec, form.tree)) else None
        match form:
            case Items(is_set=False):
                return self._of_items(form)
            case Mapping():
                return self._of_mapping(form)
            case Tuple():
                return self._of_tuple(form)
            case Union() if form.tagged:
                return self._of_tagged_union(form)
            case Union():
                return self._of_optional(form)
        return self._of_record(form)

    def _of_items(self, form: Items) -> Layout:
        item = self.find(form.item)

        def build(items: list[Any], rules: Rules) -> Any:
            built = convert_items(repeat(item.build), items, rules)
            return built if form.cls is list else tuple(built)

        return Layout(_with_limits(GenericAlias(list, item.type), form), build, item.is_conclusive)

    def _of_mapping(self, form: Mapping) -> Layout | None:
        key = self.find(form.key)
        item = self.find(form.item)
        if key.type is Raw or not _has_simple_keys(form):
            return None

        def build(items: dict[Any, Any], rules: Rules) -> Any:
            return dict(zip(items, convert_values(item.build, items, rules), strict=True))

        annotation = GenericAlias(dict, (key.type, item.type))
        return Layout(_with_limits(annotation, form), build, item.is_conclusive)

    def _of_tuple(self, form: Tuple) -> Layout:
        parts = [*map(self.find, form.parts)]
        builds = [each.build for each in parts]
        return Layout(
            GenericAlias(tuple, tuple(each.type for each in parts)),
            lambda items, rules: tuple(convert_items(builds, items, rules)),
            all(each.is_conclusive for each in parts),
        )

    def _of_optional(self, form: Union) -> Layout | None:
        others = [each for each in form.members if not each.is_none]
        if len(others) != 1 or len(form.members) != 2:
            return None
        inner = self.find(others[0])
        if inner.type is Raw:  # msgspec does not support `Raw` in a union
            return None
        return Layout(
            inner.type | None,
            lambda value, rules: None if value is None else inner.build(value, rules),
            inner.is_conclusive,
        )

    def _of_tagged_union(self, form: Union) -> Layout | None:
        """Return the layout of a union whose members are all records with a tag, or None itself."""
        layouts = []
        for member in form.members:
            tagged = form.tagged.get(member)
            if member.is_none:
                layouts.append(Layout(NoneType))
            elif tagged and tagged.record and (layout := self._of_record(member, tagged.tag)):
                layouts.append(layout)
            else:
                return None
        builds = {each.type: each.build for each in layouts}
        # If a value fits several members, writing it again could give it another tag.
        keeps_tags = len(form.by_class) == len(form.tagged)
        return Layout(
            reduce(or_, builds),
            lambda value, rules: builds[type(value)](value, rules),
            keeps_tags and all(each.is_conclusive for each in layouts),
        )

    def _of_record(self, form: Form, tag: str | None = None) -> Layout | None:
        """Return the layout of a model, or of another record that is stored as a JSON object."""
        record = form.stored if isinstance(form, Model) else form
        if not isinstance(record, Record) or record.is_array or record.tag:
            return None
        if isinstance(record, DictRecord) or not _is_passive(form) or not _is_passive(record):
            return None
        fields = [*record.fields.values()]
        parts = [self.find(field.form) for field in fields]
        builds = {field: part.build for field, part in zip(fields, parts, strict=True)}
        nested = [(field, build) for field, build in builds.items() if build is not _keep]
        if nested and record.is_native:  # the general path reads such a record as a whole
            return None
        types = [part.type for part in parts]
        names = [field.name for field in fields]
        make: Callable[[dict[str, Any], Rules], Any] = record.make
        if isinstance(form, Model):
            types[names.index('model__set')], make = _layout_of_flags(form.cls)

        def build(decoded: Struct, rules: Rules) -> Any:
            values = dict(zip(names, astuple(decoded), strict=True))
            for field, build_field in nested:
                part = values[field.name]
                try:
                    values[field.name] = build_field(part, rules)
                except Misfit as error:
                    record.allow_null(field, part, error, rules)
                    values[field.name] = None
            return make(values, rules)

        tag_field = None if tag is None else TAG
        struct = _define(dict(zip(record.fields, types, strict=True)), tag_field=tag_field, tag=tag)
        return Layout(struct, build, all(part.is_conclusive for part in parts))


def _layout_of_flags(cls: Any) -> tuple[type[Struct], Callable[[dict[str, Any], Rules], Any]]:
    """Return a `Struct` for a model's "$set", and a function that makes the model from its fields.

    The `Struct` writes only true flags, in the order of the fields, as `StoredModel.dump` does.
    """
    names = [*cls.model_fields]
    make_model = stored_model_of(cls).make

    def make(values: dict[str, Any], _: Rules) -> Any:
        flags = astuple(values.pop('model__set'))
        # Copy the dict, because it does not shrink when a key is removed.
        return make_model({**values}, {*compress(names, flags)})

    return _define(dict.fromkeys(names, bool), False, omit_defaults=True), make


def _define(types: dict[str, Any], *default: object, **options: Any) -> type[Struct]:
    """Generate a `Struct` from types by JSON key. Without a default, all fields are required."""
    keys = {f'field_{number}': key for number, key in enumerate(types)}
    fields: Any = [(name, types[key], *default) for name, key in keys.items()]
    return defstruct('Layout', fields, rename=keys, gc=False, **options)


def _with_limits(annotation: Any, form: Collection) -> Any:
    return Annotated[annotation, Meta(min_length=form.min_length, max_length=form.max_length)]


def _suits_msgspec(form: Form) -> bool:
    """Return whether msgspec can decode this type within a layout, regardless of nested types."""
    match form:
        case Choice() if not form.is_fixed:
            return False
        case Leaf():
            return form.is_known_to_msgspec and not isinstance(form.info, inspect.RawType)
        case DictRecord():
            return True
        case Record():
            # msgspec would call the factory of a missing field. And it would leave a default on the
            # class, and write the same JSON back, whereas the form sets 0.0 for `price: float = 0`.
            has_defaults = not all(field.is_required for field in form.fields.values())
            return _is_passive(form) and not has_defaults and not can_lack_defaults([form])
        case Collection() if form.is_set or form.item.has_floats:
            # Sets are written in hash order. Writing many floats back costs more than it saves.
            return False
        case Mapping():
            return _has_simple_keys(form)
        case Union():
            return not form.has_limited_scalar
    return True


def _has_simple_keys(form: Mapping) -> bool:
    return form.has_plain_keys or form.key.annotation is Any


def _is_passive(form: Form) -> bool:
    """Return whether a model or record is just its fields, without user code or marks."""
    if isinstance(form, Record) and any(each.default_runs_code for each in form.fields.values()):
        return False  # `marks_fields` would run that code, which the forms do not for reading
    if form.runs_code or form.marks_fields or isabstract(form.cls) or not has_standard_class(form):
        return False
    return has_only_fields(form) if isinstance(form, Record) else stores_only_fields(form.cls)
