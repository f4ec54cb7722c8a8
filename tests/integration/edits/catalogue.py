"""The edits. Each has the texts for the gaps in `versions.SOURCE`, before and after it."""

from typing import NamedTuple

RECORDS = 'dataclass', 'model'
ALL = *RECORDS, 'parameter'
MODEL = ('model',)


class Edit(NamedTuple):
    old: dict[str, str]
    new: dict[str, str]
    kinds: tuple[str, ...]


def change(kinds=RECORDS, old=None, **new):
    return Edit(old or {}, (old or {}) | new, kinds)


def add(declaration, kinds=ALL, **old):
    return change(kinds, old, last=f'x: {declaration}')


def widen(old, new, value=''):
    return change(ALL, {'last': f'x: {old}', 'given': value and f'x={value}'}, last=f'x: {new}')


EXTRA, VALUES = "extra='allow'", 'use_enum_values=True'
HOOK = "def __post_init__(self): object.__setattr__(self, 'x', 2 * self.id)"
VALIDATOR = "Annotated[str, AfterValidator(lambda it: it or 'a')] = F('', validate_default=True)"

EDITS = {
    'add a query': change(root='@query\n    def find(self) -> Item | None: return None'),
    'add a command': change(root='@command\n    def keep(self, it: Item | Other) -> None: pass'),
    'add an attribute': change(root='best: Item | None = None'),
    'add a part': change(root='more: Queue[Item] = field(default_factory=Queue)'),
    'add a property': change(last='@property\n    def label(self): return self.text'),
    'rename the class': change(name='Renamed'),
    'rename the exception': change(error='Denied'),
    'add an int': add('int = 0'),
    'add an optional str': add('str | None = None'),
    'add a str that is None': add('str = None'),
    'add a Decimal that is 0': add('Decimal = 0'),
    'add an int that is False': add('int = False'),
    'add an infinite float': add('float = math.inf'),
    'add a time with a zone': add('datetime = PARIS'),
    'add an enum': add('Kind = Kind.MAIL'),
    'add a record': add('Inner = Inner()'),
    'add a list': add('list[str] = F(default_factory=list)', RECORDS),
    'add a set': add('frozenset[int] = frozenset({1, 9, 10})'),
    'add a field that sorts first': change(first='a: float = 0'),
    'add a field that a hook fills': add(f'int = 0\n    {HOOK}', ('dataclass',)),
    'add a field that a validator fills': add(VALIDATOR, MODEL),
    'add a field with an alias': add("int = F(0, alias='X')", MODEL),
    'add an enum value': add('Kind = Kind.MAIL', MODEL, config=VALUES),
    'add a field beside extra ones': add('int = 0', MODEL, config=EXTRA, given='tier=1'),
    'add a private attribute': change(MODEL, last='_seen: int = 0'),
    'add a nested field': change(ALL, {'last': 'x: Inner = Inner()'}, inner='z: int = 0'),
    'add a field below a dict default': change(
        MODEL, {'last': 'x: Inner = {}'}, inner='a: int = 0'
    ),
    'declare an extra field': add('str | None = None', MODEL, config=EXTRA, given="x='gold'"),
    'add an enum member': change(ALL, {'last': 'x: Kind = Kind.MAIL'}, member="FAX = 'fax'"),
    'add a member to the item': change(union='| Other'),
    'widen a Literal': widen("Literal['a']", "Literal['a', 'b']", "'a'"),
    'widen an int': widen('int', 'int | str | None', '1'),
    'widen a record': widen('Inner', 'Inner | Other', 'Inner(n=1)'),
    'widen a set': widen('frozenset[int]', 'frozenset[int | str]', 'frozenset({9, 10})'),
    'widen a date': widen('date', 'date | str', 'date(2020, 1, 1)'),
    'widen a default of None': widen('str = None', 'str | None = None'),
    'widen a default of 0.5': widen('int = 0.5', 'int | float = 0.5'),
}
