"""Reads and replaces the state of one replicated object, for snapshots and upgrades."""

from asyncio import sleep
from collections import deque
from collections.abc import Generator
from contextlib import suppress
from dataclasses import KW_ONLY, InitVar
from itertools import islice
from typing import Any, ClassVar, get_origin

import msgspec

from consensual.objects.active_schema import Downgrade
from consensual.objects.codec.canonical import SCALARS
from consensual.objects.codec.codec import Comparison, Copier, attributes_of
from consensual.objects.codec.defaults import default_of_attribute
from consensual.objects.codec.inspection import is_cached, set_field
from consensual.objects.decimal_context import FindContext, run_in
from consensual.objects.decorators import type_hints
from consensual.objects.schema import Attribute
from consensual.raft import SupportsSnapshot
from consensual.raft.chunks import Batches, Divided, join
from consensual.raft.parameters import check_round_trip

SLICE_SIZE = 100
"""Items of a large container that are converted at once."""

CONTAINERS = dict, list, set, bytearray, deque
"""Types with contents that commands can change."""

NOT_ATTRIBUTES = type(KW_ONLY), InitVar
"""Types of annotations in a dataclass that belong to no attribute."""


class Attributes:
    """The state of one object: all its attributes, or what its own `snapshot` returns.

    The value of a `cached_property` is not state, unless the class annotates its name.

    context: returns the `decimal` context for the hooks of classes.

    Raises `TypeError` if the attributes cannot be replicated.
    """

    def __init__(self, instance: object, context: FindContext = lambda: None) -> None:
        self._instance = instance
        self._context = context
        self._copiers: dict[str, Copier[Any]] = {}
        self._class = type(instance).__name__
        if isinstance(instance, SupportsSnapshot):
            return
        self._check_type()
        hints = type_hints(type(instance), self._class)
        for name, hint in hints.items():
            if ClassVar not in (hint, get_origin(hint)) and not isinstance(hint, NOT_ATTRIBUTES):
                self._copiers[name] = Copier(hint, f'{self._class}.{name}', context=context)
        for type_ in type(instance).__mro__:
            for name, value in vars(type_).items():
                is_data = isinstance(value, CONTAINERS) or type(value) in SCALARS
                if is_data and name not in hints and not name.isupper() and name[:2] != '__':
                    raise self._missing_annotation(name, value)  # constants have capital names
        self._check_names()
        for name, value in self._values().items():
            try:
                setattr(instance, name, value)
            except AttributeError as error:
                raise TypeError(
                    f'{self._class}.{name} cannot be set: commands have to change the object, so '
                    'it cannot be frozen'
                ) from error
            self._set(name, value)  # a converter may have changed it

    def _check_type(self) -> None:
        """Raise `TypeError` for a class whose objects have a state beside their attributes."""
        if isinstance(self._instance, CONTAINERS):
            raise TypeError(
                f'{self._class} is itself a container, whose items would not be replicated: put '
                'them into an attribute'
            )
        if hasattr(type(self._instance), '__pydantic_fields_set__'):  # a `BaseModel`
            raise TypeError(
                f'{self._class} is a Pydantic model, whose objects have hidden attributes: make it '
                'a dataclass. Those of pydantic.dataclasses check their values, too'
            )

    def _check_names(self) -> None:
        for name, value in attributes_of(self._instance).items():
            if name not in self._copiers and not is_cached(type(self._instance), name):
                raise self._missing_annotation(name, value)
        for name in self._copiers:
            if not hasattr(self._instance, name):
                raise TypeError(f'{self._class}.{name} has no value: set it in `__init__`')

    def _missing_annotation(self, name: str, value: Any) -> TypeError:
        return TypeError(
            f'{self._class}.{name} has no annotation in the body of the class: add the line '
            f'`{name}: {_type_of(value)}` there, not in `__init__`, as in a dataclass'
        )

    @property
    def described(self) -> list[Attribute] | None:
        """The attributes for `schema.describe`; None if the object has its own snapshots."""
        if isinstance(self._instance, SupportsSnapshot):
            return None
        return [
            (name, copier.type, default_of_attribute(type(self._instance), name))
            for name, copier in self._copiers.items()
        ]

    def _values(self) -> dict[str, Any]:
        return {name: getattr(self._instance, name) for name in self._copiers}

    def view(self, comparison: Comparison, protocol: int = 1) -> Any:
        """Return the state as JSON types. Large values are read lazily; see `raft.chunks`.

        protocol: the active protocol version.

        Raises `TypeError` or `ValueError` if a copy could behave differently from the state. For a
        large value, the error may come only when that value is read.
        """
        if isinstance(self._instance, SupportsSnapshot):
            value = self._instance.snapshot()
            copy = msgspec.json.decode(msgspec.json.encode(value))
            check_round_trip(value, copy, f'{self._class}.snapshot()')
            return copy
        self._check_names()
        return Divided(
            (name, self._copiers[name].view(value, comparison, protocol))
            for name, value in self._values().items()
        )

    def decode(self, state: Any, protocol: int) -> Generator[None, None, Any]:
        """Return the values for `write`, yielding between short steps. Changes nothing.

        state: a stored result of `view`; `UNSET` if an upgrade has added the object since then.
        protocol: the protocol version under which it was stored.
        """
        if isinstance(self._instance, SupportsSnapshot):
            if state is msgspec.UNSET:
                raise ValueError(
                    f'the stored data has no state for {self._class}.restore(): remove snapshot() '
                    'and restore(), and use annotated attributes with defaults'
                )
            return join(state)
        if state is msgspec.UNSET or state is None:
            state = {}
        elif isinstance(state, Batches):  # an earlier release wrote very many attributes
            state = state.join()
        if unknown := sorted(state.keys() - self._copiers.keys()):
            raise ValueError(
                f'the stored state has the attribute {unknown[0]}, which {self._class} does not '
                'have: keep it in the class, also if it is not used any more'
            )
        values = {}
        for name, copier in self._copiers.items():
            value = state.get(name, msgspec.UNSET)
            if value is msgspec.UNSET:
                text = run_in(self._context(), self._encode_default, name)
                values[name] = copier.restore(text, protocol)
            else:
                values[name] = yield from copier.restore_in_steps(value, protocol)
        return values

    def _encode_default(self, name: str) -> bytes:
        return _default_of(type(self._instance), name, self._copiers[name])

    def complete(self, state: Any) -> Any:
        """Return a state of JSON types with all defaults filled in; see `Copier.complete`."""
        return {
            name: msgspec.json.decode(copier.complete(msgspec.json.encode(state[name]).decode()))
            for name, copier in self._copiers.items()
        } or state  # an object with its own snapshots has no copiers

    async def convert(self, name: str, downgrade: Downgrade | None, protocol: int) -> Any:
        """Return the value that an attribute must have after an upgrade: new fields get defaults.

        downgrade: removes the new fields; None if the attribute is new. See
            `ActiveSchema.find_changes`.
        protocol: the active protocol version.

        A large value is converted in slices, so that heartbeats go on. A value that JSON cannot
        represent is returned unchanged; it is in no snapshot either.
        """
        copier, value = self._copiers[name], getattr(self._instance, name)
        if downgrade is None:
            text = run_in(self._context(), self._encode_default, name)
            return run_in(self._context(), copier.decode, text)

        def convert(chunk: Any) -> Any:
            state = msgspec.json.decode(copier.describe(chunk))
            return copier.restore(msgspec.json.encode(downgrade(state)), protocol)

        try:
            if type(value) not in (dict, list, set) or len(value) <= SLICE_SIZE:
                return convert(value)
            converted = type(value)()
            items = iter(value.items() if isinstance(value, dict) else value)
            while chunk := type(value)(islice(items, SLICE_SIZE)):
                if isinstance(value, list):
                    converted += convert(chunk)
                else:
                    converted |= convert(chunk)
                await sleep(0)
        except (TypeError, ValueError, OverflowError, RecursionError):
            return value
        return converted

    def write(self, values: Any) -> None:
        """Replace the state of the object."""
        if isinstance(self._instance, SupportsSnapshot):
            run_in(self._context(), self._instance.restore, values)
            return
        for name, value in values.items():
            self._set(name, value)
        # What a `cached_property` has computed belongs to the state that was replaced.
        for name in attributes_of(self._instance).keys() - self._copiers.keys():
            if is_cached(type(self._instance), name):
                del vars(self._instance)[name]

    def _set(self, name: str, value: Any) -> None:
        """Set an attribute, also if a validator or converter of the class objects to the value."""
        with suppress(Exception):
            setattr(self._instance, name, value)  # the class may observe its attributes
            if getattr(self._instance, name) is value:
                return
        set_field(self._instance, name, value)


def _default_of(type_: type, name: str, copier: Copier[Any]) -> bytes:
    """Return the default of an attribute as JSON text.

    Raises `ValueError` if there is none, or if it can differ between nodes. The value in the object
    itself is not used, because each process can pass another one to `__init__`.
    """
    default = default_of_attribute(type_, name)
    # Make the default twice: one such as `uuid4` gives two different texts.
    texts = set() if default is None else {copier.encode(default.make()) for _ in range(2)}
    if len(texts) != 1:
        raise ValueError(
            f'{copier.name} is new, so it needs a default in the body of the class. That must be '
            'the same on all nodes'
        )
    return texts.pop()


def _type_of(value: Any) -> str:
    """Return an annotation that fits to a value, such as `dict[str, int]`."""
    name = type(value).__name__
    if value is None:
        return 'Optional[TYPE]'
    if isinstance(value, dict):
        return f'{name}[{_common_type(value, "KEY")}, {_common_type(value.values(), "VALUE")}]'
    if isinstance(value, (list, set, frozenset)):
        return f'{name}[{_common_type(value, "ITEM")}]'
    if isinstance(value, tuple):
        return f'{name}[{", ".join(map(_type_of, value))}]'
    return name if type(value) in SCALARS else 'TYPE'


def _common_type(values: Any, default: str) -> str:
    types = {_type_of(value) for value in values}
    return types.pop() if len(types) == 1 else default
