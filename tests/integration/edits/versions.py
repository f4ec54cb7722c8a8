"""Builds one version of an application from source, as a deployment would import it."""

import dataclasses
import sys
from collections import defaultdict
from copy import copy
from itertools import count
from types import ModuleType

SOURCE = """
import math
from dataclasses import dataclass, field
from datetime import date, datetime
from decimal import Decimal
from enum import Enum
from typing import Annotated, Literal
from zoneinfo import ZoneInfo
from msgspec import Meta
from pydantic import AfterValidator, BaseModel, Field
from consensual import command, query
from consensual.collections import Queue

F = {field}
PARIS = datetime(2020, 1, 1, tzinfo=ZoneInfo('Europe/Paris'))

def need(holds):
    if not holds:
        raise ValueError('rejected by a hook')

def put(record, **fields):
    vars(record).update(fields)

class Kind(Enum):
    MAIL = 'mail'
    {member}

{decorator}
class Inner({base}):
    n: int = 0
    {inner}

{decorator}
class Other({base}):
    other: str

{decorator}
class {name}({base} {config}):
    {first}
    id: int
    text: str = ''
    unset: int = 3
    {last}

Item = {name}
Value = Item {union}
GIVEN = dict({given})
ARGUMENTS = dict({arguments})

def make(number):
    return Item(id=number, text='tea', {given})

class {error}(Exception):
    items: list[Value]
    def __init__(self, items):
        self.items = items

Error = {error}

@dataclass
class Receiver:
    received: list[Value] = field(default_factory=list)
    @command
    def receive(self, item: Value, {parameter}) -> None:
        self.received.append(item)
    def items(self):
        return self.received

@dataclass
class Root:
    version: int = 0
    {root}
"""

_DATACLASS = {'field': 'field', 'decorator': '@dataclass(frozen=True, kw_only=True)'}
_MODEL = {'field': 'Field', 'base': 'BaseModel, frozen=True,'}
_numbers = count()


def _change(version, item):
    """Return the record after an assignment, which runs no hook."""
    changed = copy(item)
    version.put(changed, unset=4)
    return changed


_PASSED = {'passed': lambda _, item: item}
_BUILT = _PASSED | {'fresh': lambda version, item: version.make(item.id)}
ORIGINS = {
    'parameter': _PASSED,
    'dataclass': _BUILT | {'copied': lambda _, item: dataclasses.replace(item), 'changed': _change},
    'model': _BUILT
    | {
        'copied': lambda _, item: item.model_copy(update=dict(item), deep=True),
        'dumped': lambda _, item: type(item)(**item.model_dump(exclude_none=True, warnings=False)),
    },
}
"""By kind of record: how a command gets the record that it stores from the one that was passed."""


def build_version(kind, texts, places, clock):
    """Return a module whose class `Application` has these places as parts.

    clock: for hooks. A record's id serves as its date, which is past if it is below `clock.today`.
    """
    gaps = defaultdict(str, name='Order', error='Refused')
    gaps |= (_MODEL if kind == 'model' else _DATACLASS) | texts
    if kind == 'parameter':
        gaps['parameter'], gaps['arguments'] = gaps.pop('last', ''), gaps.pop('given', '')
    version = ModuleType(f'edited_{next(_numbers)}')
    sys.modules[version.__name__] = version
    version.clock = clock
    exec(SOURCE.format_map(gaps), vars(version))  # noqa: S102
    version.build = lambda items: [ORIGINS[kind][key](version, it) for key, it in items.items()]
    version.Items = dict[str, version.Value]
    parts = {place.__name__: dataclasses.dataclass(place(version)) for place in places}
    fields = [(name, it, dataclasses.field(default_factory=it)) for name, it in parts.items()]
    version.Application = dataclasses.make_dataclass('Application', fields, bases=(version.Root,))
    return version
