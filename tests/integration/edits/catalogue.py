"""The edits. Each has the texts for the gaps in `versions.SOURCE`, before and after it."""

from typing import NamedTuple

RECORDS = 'dataclass', 'model'
ALL = *RECORDS, 'parameter'
MODEL = ('model',)
DATACLASS = ('dataclass',)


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


def hook(body, declaration=''):
    """Return the end of a class: a hook for dataclasses and models, and perhaps the field `x`."""
    method = f'def __post_init__(self, _=None): {body}\n    model_post_init = __post_init__'
    return f'x: {declaration}\n    {method}' if declaration else method


def keep(last, kinds=RECORDS):
    """Return a deployment without an edit. Only the clock of its hook advances."""
    return change(kinds, {'last': last})


EXTRA, VALUES = "extra='allow'", 'use_enum_values=True'
IS_CURRENT = 'self.id >= clock.today'
REJECT_PAST = f'need({IS_CURRENT})'
VALIDATOR = "Annotated[str, AfterValidator(lambda it: it or 'a')] = F('', validate_default=True)"

CHANGING_HOOKS = {
    'keep a hook that rejects the past': keep(hook(REJECT_PAST)),
    'keep a hook that counts down': keep(
        hook(f'put(self, x=self.id - clock.today); {REJECT_PAST}', 'Annotated[int, Meta(ge=0)] = 0')
    ),
    'keep a hook that stamps': keep(hook('put(self, x=clock.today)', 'int = 0')),
    'keep a hook that makes a tuple': keep(
        hook(f'put(self, x=tuple(self.x or ())); {REJECT_PAST}', 'list[str] = None'), DATACLASS
    ),
    'make a hook stricter': change(last=hook(REJECT_PAST)),
    "remove an entry from a hook's table": change(
        old={'last': hook('put(self, x=5)', 'int = 0')},
        last=hook(f'put(self, x=5 if {IS_CURRENT} else None); need(self.x)', 'int = 0'),
    ),
    'let a hook normalise': change(last=hook(f'{IS_CURRENT} or put(self, text=self.text.upper())')),
    'add a field that a hook requires': change(last=hook('need(self.x)', 'int = 0'), given='x=1'),
}
"""These hooks later reject or change a record that they have accepted."""

FILLING_HOOKS = {
    'add a field that a hook fills': change(last=hook('put(self, x=2 * self.unset)', 'int = 0')),
    'add a field that a hook fills if it is empty': change(
        last=hook('put(self, x=self.x or self.unset)', 'int = 0')
    ),
    'add a list that a hook creates': change(
        last=hook('put(self, x=self.x or [])', 'list[str] | None = None')
    ),
    'add a field that a validator fills': add(VALIDATOR, MODEL),
}

EDITS = {
    **CHANGING_HOOKS,
    **FILLING_HOOKS,
    'keep a hook that multiplies': keep(hook('put(self, x=100 * self.x)', 'int = 1'), DATACLASS),
    'add a field that a hook stamps': change(last=hook('put(self, x=clock.today)', 'int = 0')),
    'tighten a constraint': change(
        DATACLASS,
        {'last': 'x: Annotated[int, Meta(le=9)] = 0'},
        last='x: Annotated[int, Meta(le=5)] = 0',
    ),
    'add a query': change(root='@query\n    def find(self) -> Item | None: return None'),
    'add a command': change(root='@command\n    def keep(self, it: Item | Other) -> None: pass'),
    'add an attribute': change(root='best: Item | None = None'),
    'add a part': change(root='more: Queue[Item] = field(default_factory=Queue)'),
    'add a property': change(last='@property\n    def label(self): return self.unset'),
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
