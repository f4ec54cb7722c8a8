"""Runs Pydantic's constraints and validators on a call whose JSON was written by hand.

A typed caller has already validated its models, by creating them. A REST caller has not, so the
node that receives the call does it, before the call enters the log. Nodes never validate a log
entry, so a validator may read a clock, and may be edited.

Validators can only reject the call. The JSON describes the stored value, such as a result that is
sent back, so what a validator returns is not stored: applying it twice could change the value.
Instead, the call is refused if a validator would normalise it; see `refuse_changes`.
"""

from collections import deque
from collections.abc import Callable
from copy import deepcopy
from dataclasses import fields, is_dataclass
from functools import cache, partial
from importlib import import_module
from inspect import signature
from numbers import Number
from typing import Any, TypeVar

from consensual.objects.codec.conversions import dump_of
from consensual.objects.codec.defaults import default_of, factory_of_model_field, is_model_field
from consensual.objects.codec.forms import Misfit
from consensual.objects.codec.inspection import allocate, attributes_of, field_names_of

T = TypeVar('T')

_ITEMS = list, tuple, deque, set, frozenset


def is_pydantic_dataclass(cls: type) -> bool:
    """Return whether Pydantic's decorator made this dataclass, and not just one of its bases."""
    return '__pydantic_validator__' in vars(cls)


def validate(cls: Any, given: dict[str, Any]) -> None:
    """Raise `Misfit` if a Pydantic model rejects these values, by field name, or changes one."""
    run = partial(run_validators, cls)
    refuse_changes(given, run(given), run)


def run_validators(cls: Any, given: dict[str, Any]) -> dict[str, Any]:
    """Return the fields as a Pydantic model or dataclass would set them. Raises `Misfit`."""
    if _is_root_model(cls) and not given:
        return {}  # the root has its default

    def run(convert: Callable[[Any], Any]) -> dict[str, Any]:
        # The forms have checked the types, and strict mode would refuse a dict for a dataclass.
        # `self_instance` skips a custom `__init__`, which can have any parameters.
        instance = allocate(cls)
        values = _arrange(cls, given, convert)
        result = _find_validator(cls)(values, strict=False, self_instance=instance)
        return _fields_of(result if isinstance(result, cls) else instance)

    return _try_inputs(run, cls.__name__, first=_as_input)


def run_adapter(adapter: Any, name: str, value: Any) -> Any:
    """Return an argument as the `TypeAdapter` of its parameter would set it. Raises `Misfit`."""
    run = partial(adapter.validate_python, strict=False)
    try:
        return _try_inputs(lambda convert: run(convert(value)), 'argument', first=deepcopy)
    except Misfit as error:
        error.at(f'.{name}')
        raise


def _try_inputs(
    run: Callable[[Callable[[Any], Any]], T], name: str, first: Callable[[Any], Any]
) -> T:
    """Call `run` with a function that prepares values for validators. Raises `Misfit`."""
    try:
        try:
            return run(first)
        except (TypeError, AttributeError):
            # A validator with `mode='before'` may expect text and dicts, as it gets from FastAPI.
            return run(_as_json)
    except RecursionError:
        raise
    except Exception as error:
        raise Misfit(f' is not a valid {name}: {_explain(error):.500}') from error


def refuse_changes(
    given: dict[str, Any],
    validated: dict[str, Any],
    run: Callable[[dict[str, Any]], dict[str, Any]],
) -> None:
    """Raise `Misfit` if validation has changed a field whose value cannot be final.

    run: validates fields again. A validator that also changes its own output, such as one that
        appends a suffix, changes final values too. So its change proves nothing.
    """
    changed = [name for name, item in given.items() if not _is_kept(item, validated.get(name))]
    if not changed:
        return
    try:
        again = run({name: validated.get(name) for name in given})
    except Misfit:
        again = validated  # a final value would have been rejected, too
    for name in changed:
        if _is_kept(validated.get(name), again.get(name)):
            reason = ' would be changed by a validator: send the normalised value'
            raise Misfit(reason).at(f'.{name}')


def _is_kept(given: Any, result: Any) -> bool:
    """Return whether a validated value has the contents of the given one, whatever its class."""
    if _has_fields(given) or (isinstance(given, dict) and _has_fields(result)):
        fields = _fields_of(result)
        return all(_is_kept(item, fields.get(name)) for name, item in _set_fields_of(given).items())
    if isinstance(given, dict) and isinstance(result, dict):
        items = {_text_of(key): item for key, item in result.items()}
        if items.keys() != set(map(_text_of, given)):
            return False
        return all(_is_kept(item, items[_text_of(key)]) for key, item in given.items())
    if isinstance(given, _ITEMS) and isinstance(result, _ITEMS):
        if isinstance(given, set | frozenset) or isinstance(result, set | frozenset):
            return given == result or sorted(map(_text_of, given)) == sorted(map(_text_of, result))
        return len(given) == len(result) and all(map(_is_kept, given, result))
    if isinstance(given, Number) and isinstance(result, Number) and given == result:
        return True
    # Unlike `==`, the text works for arrays, and shows a change of the time zone.
    return _text_of(given) == _text_of(result)


def _has_fields(value: object) -> bool:
    return is_dataclass(value) or hasattr(type(value), '__pydantic_validator__')


def _fields_of(value: Any) -> dict[str, Any]:
    if isinstance(value, dict):
        return value
    return attributes_of(value) | (getattr(value, '__pydantic_extra__', None) or {})


def _set_fields_of(value: Any) -> dict[str, Any]:
    """Return the fields that a caller has given. Validators may derive the others."""
    if is_dataclass(value):
        return _find_given(value)
    if isinstance(value, dict):
        return value
    return {name: item for name, item in value if name in value.model_fields_set}


def _text_of(value: Any) -> bytes:
    if dump := dump_of(type(value)):
        value = dump(value)
    text: bytes = import_module('pydantic_core').to_json(
        value, bytes_mode='hex', fallback=_as_known
    )
    return text


def _as_known(value: Any) -> Any:
    """Return the contents of a value whose class Pydantic cannot serialise."""
    kind: Any = type(value)
    if dump := dump_of(kind):
        return dump(value)
    return {name: getattr(value, name, None) for name in field_names_of(kind)} or repr(value)


def _is_root_model(cls: Any) -> bool:
    return getattr(cls, '__pydantic_root_model__', False)


def _arrange(cls: Any, given: dict[str, Any], convert: Callable[[Any], Any]) -> Any:
    """Return converted values in the structure that the validator of a class expects."""
    if _is_root_model(cls):
        return convert(given['root'])
    return {_key_of(cls, name): convert(value) for name, value in given.items()}


def _key_of(cls: Any, name: str) -> str:
    """Return the key under which a model validator expects a field: its alias, if it has one."""
    alias = getattr(cls.__pydantic_fields__.get(name), 'validation_alias', None)
    keys = getattr(alias, 'choices', [alias])
    return next((key for key in keys if isinstance(key, str)), name)


@cache
def _find_validator(cls: Any) -> Any:
    """Return Pydantic's validating function for a class, set to accept names as well as aliases.

    Names are needed for an alias that is a path, and for generated aliases of nested records.
    """
    validate_python = cls.__pydantic_validator__.validate_python
    if 'by_name' in signature(validate_python).parameters:
        return partial(validate_python, by_name=True, by_alias=True)
    # Pydantic 2.10 has this option only in the schema.
    schema = _accept_names(cls.__pydantic_core_schema__)
    return import_module('pydantic_core').SchemaValidator(schema).validate_python


def _accept_names(schema: Any) -> Any:
    if type(schema) in (list, tuple):
        return type(schema)(map(_accept_names, schema))
    if type(schema) is not dict:
        return schema
    copy = {key: _accept_names(part) for key, part in schema.items()}
    if schema.get('type') in ('model-fields', 'dataclass-args', 'typed-dict'):
        copy['populate_by_name'] = True
    return copy


def _as_input(value: Any) -> Any:
    """Return a copy of a decoded value, which validators may modify.

    Standard dataclasses become dicts, because Pydantic does not look inside an instance.
    """
    kind = type(value)
    if kind is dict:
        return {key: _as_input(item) for key, item in value.items()}
    if kind in (list, tuple, deque):
        return kind(map(_as_input, value))
    if is_dataclass(kind) and not is_pydantic_dataclass(kind):
        return {name: _as_input(item) for name, item in _find_given(value).items()}
    return deepcopy(value)


def _as_json(value: Any) -> Any:
    """Return a decoded value as the dicts, lists, strings and numbers of a request's body."""
    kind: Any = type(value)
    if isinstance(value, dict):
        return {key: _as_json(item) for key, item in value.items()}
    if isinstance(value, list | tuple | deque | set | frozenset):
        return list(map(_as_json, value))
    if is_dataclass(value):
        given = _find_given(value)
        return _arrange(kind, given, _as_json) if is_pydantic_dataclass(kind) else _as_json(given)
    if hasattr(kind, '__pydantic_validator__'):
        names = {'root'} if _is_root_model(kind) else value.model_fields_set
        return _arrange(kind, {name: item for name, item in value if name in names}, _as_json)
    return import_module('pydantic_core').to_jsonable_python(value, fallback=str)


def _find_given(record: Any) -> dict[str, Any]:
    """Return the fields of a dataclass without its defaults, which Pydantic does not validate.

    A `Literal` is always included, because it may be the tag of a discriminated union.
    """
    items = {each: getattr(record, each.name) for each in fields(record) if each.init}
    return {
        field.name: item
        for field, item in items.items()
        if 'Literal[' in str(field.type) or not _is_default(field, item)
    }


def _is_default(field: Any, item: object) -> bool:
    if is_model_field(field.default):
        return has_default(field.default, item)
    default = default_of(field)
    return default is not None and (item == default.make()) is True


def has_default(field: Any, item: object) -> bool:
    """Return whether a value is the default of a Pydantic field, which is never validated."""
    make = factory_of_model_field(field)
    return make is not None and (item == make()) is True


def _explain(error: Any) -> str:
    """Return the first reason of a `ValidationError`, without the input, which may be secret."""
    if not isinstance(error, import_module('pydantic_core').ValidationError):
        return f'a validator has raised {type(error).__name__}'
    first = error.errors()[0]
    place = '.'.join(map(str, first['loc']))
    return f'{first["msg"]} - at {place!r}' if place else str(first['msg'])
