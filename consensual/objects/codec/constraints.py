"""`Constraints`: lets Pydantic check annotations of parameters, such as `amount: PositiveInt`.

A call is checked before it enters the log, by a typed caller and by a node that receives JSON.
Forms know nothing of these constraints, so they affect neither the schema nor a replay.
"""

import typing
from collections import defaultdict
from collections.abc import Iterable, Mapping
from functools import cached_property
from importlib import import_module
from inspect import Parameter
from types import UnionType
from typing import Annotated, Any, Literal, get_args, get_origin

from consensual.objects.codec.annotations import unwrap
from consensual.objects.codec.defaults import is_model_field
from consensual.objects.codec.forms import Misfit, explain
from consensual.objects.codec.inspection import qualified_name
from consensual.objects.codec.records import find_record_class
from consensual.objects.codec.validation import refuse_changes, run_adapter

_UNIONS = typing.Union, UnionType

_NO_CONSTRAINTS = {
    'annotated_types.Unit',
    'pydantic.functional_validators.InstanceOf',
    'pydantic.types.Discriminator',
}
"""Metadata that only documents a value, or that checks what its form has checked already."""


class Constraints:
    """The constraints and validators in the annotations of one method's parameters.

    name: what the arguments are, for error messages.
    parameters: those that have constraints.
    """

    def __init__(
        self, parameters: Iterable[Parameter], hints: Mapping[str, Any], name: str
    ) -> None:
        self._hints = hints
        self._name = name
        self.parameters = [each for each in parameters if _has_constraints(hints[each.name])]

    @cached_property
    def _adapters(self) -> dict[str, Any]:
        """Pydantic's validators by parameter. They are built late, so a replay needs none."""
        try:
            pydantic = import_module('pydantic')
        except ImportError as error:
            raise Misfit(
                ' has a constraint that only Pydantic can check: install it, or use msgspec.Meta'
            ).at(f'.{self.parameters[0].name}') from error
        config = {'arbitrary_types_allowed': True}
        adapters = {}
        for each in self.parameters:
            try:
                annotation = _for_pydantic(self._hints[each.name])
                adapters[each.name] = pydantic.TypeAdapter(annotation, config=config)
            except Exception as error:
                reason = f' has a constraint that Pydantic cannot apply: {error}'
                raise Misfit(reason).at(f'.{each.name}') from error
        return adapters

    def check(self, arguments: object) -> None:
        """Raise `ValueError` if a constraint rejects an argument, or a validator changes one."""
        given = {}
        for each in self.parameters:
            value = getattr(arguments, each.name)
            if not _is_default(each, value):  # Pydantic does not validate a default either
                given[each.name] = value
        try:
            refuse_changes(given, self._run(given), self._run)
        except (Misfit, RecursionError) as error:
            raise explain(self._name, error) from error

    def _run(self, given: dict[str, Any]) -> dict[str, Any]:
        return {name: run_adapter(self._adapters[name], name, item) for name, item in given.items()}


def _is_default(parameter: Parameter, value: object) -> bool:
    default = parameter.default
    if default is parameter.empty:
        return False
    try:
        return (value == default) is True
    except ValueError:  # a list of arrays
        return False


def _constraints_in(metadata: Iterable[Any]) -> list[Any]:
    """Return the metadata that constrains a value, without importing Pydantic."""
    found = []
    for each in metadata:
        if is_model_field(each):
            is_of_fastapi = type(each).__module__.startswith('fastapi.')
            found += [] if is_of_fastapi else _constraints_in(each.metadata)
            continue
        bases = set(map(qualified_name, type(each).__mro__))
        is_limit = bases & {'annotated_types.BaseMetadata', 'annotated_types.GroupedMetadata'}
        is_validator = hasattr(each, '__get_pydantic_core_schema__')
        if (is_limit or is_validator) and bases.isdisjoint(_NO_CONSTRAINTS):
            found.append(each)
    return found


def _has_constraints(annotation: Any, outer: tuple[Any, ...] = ()) -> bool:
    """Return whether a type or its arguments have constraints. Fields of records do not count.

    outer: the enclosing types, to end the search in a recursive alias.
    """
    core, metadata = unwrap(annotation)
    if _constraints_in(metadata):
        return True
    if core in outer or get_origin(core) is Literal or _is_record(get_origin(core)):
        return False
    return any(_has_constraints(each, (*outer, core)) for each in get_args(core))


def _is_record(cls: Any) -> bool:
    return find_record_class(cls) is not None or hasattr(cls, '__pydantic_validator__')


def _for_pydantic(annotation: Any, outer: tuple[Any, ...] = ()) -> Any:
    """Return an annotation with the same constraints, in which records are opaque.

    Pydantic does not support all records, and would run their hooks and validators again.
    """
    core, metadata = unwrap(annotation)
    origin = get_origin(core) or core
    if origin is defaultdict:
        origin = dict  # Pydantic would have to infer the factory
    arguments = get_args(core)
    if core in outer or isinstance(core, str | typing.ForwardRef):
        core = Any  # a recursive alias of JSON types
    elif _is_record(origin):
        core = dict if issubclass(origin, dict) else _instance_of(origin)
    elif origin in _UNIONS:
        core = typing.Union[*(_for_pydantic(each, (*outer, core)) for each in arguments)]
    elif arguments and origin is not Literal:
        has_inner = _has_constraints(core)
        core = (
            origin[*(_for_pydantic(it, (*outer, core)) for it in arguments)]
            if has_inner
            else origin
        )
    constraints = _constraints_in(metadata)
    return Annotated[core, *constraints] if constraints else core


def _instance_of(cls: type) -> Any:
    schema = import_module('pydantic_core').core_schema.is_instance_schema(cls)
    return Annotated[Any, import_module('pydantic').GetPydanticSchema(lambda *_: dict(schema))]
