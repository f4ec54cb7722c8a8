"""Writes random classes of replicated objects that follow all rules, for `test_random_classes`."""

from random import Random

HEADER = """
import logging
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from functools import cache
from typing import ClassVar, Optional
from uuid import UUID

from consensual import command, context, query

RATES = {'a': 2, 'b': 3}
logger = logging.getLogger(__name__)


class Colour(Enum):
    RED = 'red'
    BLUE = 'blue'


@dataclass
class Item:
    name: str
    count: int = 0
    tags: set[str] = field(default_factory=set)


@dataclass(frozen=True)
class Place:
    x: int
    y: float = 0.5


@cache
def rate(name: str) -> int:
    return RATES.get(name, 1)


class Named:
    LIMIT = 50

    def label(self, text: str) -> str:
        return f'{text:>5}'
"""

ATTRIBUTES = {
    'int': (
        '0',
        'self.A += n',
        'self.A = max(self.A, n * rate(text))',
        'self.A = context().index',
        'self.A = min(self.A + n, self.LIMIT)',
    ),
    'float': ('0.0', 'self.A += n / 4', 'self.A = context().time', 'self.A = round(self.A, 1)'),
    'str': ("''", 'self.A += text', 'self.A = self.label(text)', 'self.A = f"{n}-{text}"'),
    'bool': ('False', 'self.A = not self.A', 'self.A = n > 3'),
    'bytes': ("b''", 'self.A += text.encode()'),
    'Decimal': ("Decimal('0.10')", 'self.A += Decimal(n) / 8', "self.A *= Decimal('1.5')"),
    'date': ('date(2026, 1, 31)', 'self.A += timedelta(days=n)', 'self.A = day'),
    'datetime': ('datetime(2026, 1, 31, tzinfo=UTC)', 'self.A += timedelta(hours=n)'),
    'UUID': ('UUID(int=1)', 'self.A = UUID(int=self.A.int + n)'),
    'Colour': ('Colour.RED', 'self.A = Colour.BLUE if self.A is Colour.RED else Colour.RED'),
    'Place': ('Place(1)', 'self.A = Place(n, self.A.y * 2)'),
    'Optional[int]': ('None', 'self.A = n', 'self.A = None if self.A is None else self.A + 1'),
    'tuple[int, str]': ("(0, '')", 'self.A = (self.A[0] + n, text)'),
    'list[int]': (
        'field(default_factory=list)',
        'self.A.append(n)',
        'self.A.sort()',
        'self.A = sorted({*self.A, n})',
        'self.A.insert(0, n)',
        'self.A and self.A.pop()',
    ),
    'set[str]': (
        'field(default_factory=set)',
        'self.A.add(text)',
        'self.A.discard(text)',
        'self.A |= {text, str(n)}',
        'self.A = {each for each in self.A if each > text}',
    ),
    'set[int]': (
        'field(default_factory=set)',
        'self.A ^= {n, 2 * n}',
        'self.A.discard(min(self.A, default=0))',
    ),
    'dict[str, int]': (
        "field(default_factory=lambda: {'z': 1})",
        'self.A[text] = self.A.get(text, 0) + n',
        'self.A.pop(text, None)',
        'self.A = dict(sorted(self.A.items()))',
    ),
    'dict[int, list[str]]': (
        'field(default_factory=dict)',
        'self.A.setdefault(n, []).append(text)',
    ),
    'dict[date, Place]': ('field(default_factory=dict)', 'self.A[day] = Place(n)'),
    'list[Item]': (
        'field(default_factory=list)',
        'self.A.append(Item(text, n))',
        'self.A[-1:] = [Item(text, n, {text})]',
        'self.A.sort(key=lambda item: (item.name, item.count))',
        'self.A = [item for item in self.A if item.name != text]',
    ),
    'dict[str, Item]': (
        'field(default_factory=dict)',
        'self.A[item.name] = item',
        'self.A.setdefault(text, Item(text)).count += n',
        'self.A.setdefault(text, Item(text)).tags.add(str(n))',
    ),
}
"""For each type: the initial value, and statements that change the attribute A."""

RESULTS = (
    ('None', 'None'),
    ('int', 'n + len(text)'),
    ('str', 'repr(self.A)'),
    ('set[str]', '{text, str(n)}'),
    ('dict[str, Item]', '{text: item}'),
    ('Optional[date]', 'day if n % 2 else None'),
    ('list[int]', 'sorted({n, 5, 2})'),
)
"""Types of results, and expressions for them. The text of a set would depend on its order."""


def write_class(random: Random, name: str) -> tuple[str, list[tuple[object, ...]]]:
    """Return the source code of a class, and calls of its commands and queries."""
    types = random.sample([*ATTRIBUTES], random.randint(1, 5))
    attributes = {f'a{number}': type_ for number, type_ in enumerate(types)}
    lines = ['', '', '@dataclass', f'class {name}(Named):']
    lines += [f'    {each}: {type_} = {ATTRIBUTES[type_][0]}' for each, type_ in attributes.items()]
    methods = [f'do{number}' for number in range(random.randint(1, 4))]
    for method in (*methods, 'read'):
        attribute, type_ = random.choice([*attributes.items()])
        result, expression = random.choice(RESULTS)
        if 'set' in type_ or 'Item' in type_:
            expression = expression.replace('repr(self.A)', 'str(len(self.A))')
        lines += [
            '',
            '    @query' if method == 'read' else '    @command',
            f'    def {method}(self, n: int, text: str, day: date, item: Item) -> {result}:',
        ]
        if method != 'read':
            if random.random() < 0.3:
                lines += ['        if n > 8:', "            raise ValueError(f'too many: {n}')"]
            if random.random() < 0.3:
                lines.append("        logger.info('applying %s', text)")
            for each in random.choices([*attributes], k=random.randint(1, 3)):
                statement = random.choice(ATTRIBUTES[attributes[each]][1:])
                lines.append(f'        {statement.replace("self.A", f"self.{each}")}')
        lines.append(f'        return {expression.replace("self.A", f"self.{attribute}")}')
    return '\n'.join(lines), [
        (random.choice((*methods, 'read')), random.randint(0, 9), random.choice('abcxyz'))
        for _ in range(random.randint(1, 12))
    ]
