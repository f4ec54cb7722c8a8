"""Strategies that draw a type together with its values."""

from pathlib import Path
from typing import Any, NamedTuple

from hypothesis import HealthCheck, settings
from hypothesis import strategies as st

ROOT = Path(__file__).parents[3]

drawing = settings(suppress_health_check=[*HealthCheck])


class Kind(NamedTuple):
    """An annotation with its values, as expressions.

    misfit: a value with an `Alien` in it; place: where that is.
    """

    annotation: str
    values: st.SearchStrategy[str]
    is_hashable: bool = True
    misfit: str = 'Alien()'
    place: str = ''

    def __repr__(self) -> str:
        return self.annotation


def leaf(annotation: str, values: st.SearchStrategy[Any], text: str = '{!r}') -> Kind:
    return Kind(annotation, values.map(text.format))


FLOATS = st.floats(allow_nan=False, allow_infinity=False)

TEXTS = st.text(max_size=3) | st.sampled_from(['$type', 'red', '1'])

JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | FLOATS | TEXTS,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(TEXTS, inner, max_size=3),
    max_leaves=5,
)

LEAVES = [
    *(leaf('int', st.integers()), leaf('float', FLOATS), leaf('bool', st.booleans())),
    *(leaf('str', TEXTS), leaf('bytes', st.binary(max_size=3))),
    leaf('Colour', st.just('Colour.RED'), '{}'),
    leaf('Decimal', st.decimals(-9, 9, places=2), 'Decimal("{}")'),
    leaf('UUID', st.uuids()),
    leaf('date', st.dates(), 'date.fromisoformat("{}")'),
    leaf('datetime', st.integers(0, 2**32), 'datetime.fromtimestamp({}, UTC)'),
    leaf('Fraction', st.fractions()),
    leaf('Path', st.text('ab/.', max_size=4), 'Path({!r})'),
    leaf('IPv4Address', st.integers(1, 9), 'IPv4Address("127.0.0.{}")'),
    *(
        Kind('IPv6Address', st.just('IPv6Address(1)')),
        Kind('IPv6Network', st.just('IPv6Network(1)')),
    ),
    Kind('Any', JSON.map(repr), is_hashable=False),
    Kind('dict', st.dictionaries(TEXTS, JSON, max_size=2).map(repr), is_hashable=False),
    Kind('list', st.lists(JSON, max_size=2).map(repr), is_hashable=False),
]

AWKWARD = {
    'datetime': [
        'datetime(2026, 3, 28, 9, tzinfo=BERLIN)',
        'datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=BERLIN)',
        'datetime(1850, 1, 1, tzinfo=BERLIN)',
        'datetime(2026, 1, 1, fold=1)',
        'datetime(2026, 1, 1, 0, 0, 0, 500, timezone(timedelta(hours=-2)))',
    ],
    'time': ['time(9, tzinfo=BERLIN)', 'time(9, 30)'],
    'dict[datetime, int]': ['{datetime(2026, 3, 28, 9, tzinfo=BERLIN): 1}'],
    'SparseSet': ['SparseSet(price=0.5)', 'SparseSet({8, 10}, 1.0, "a", 1)', 'SparseSet(note="a")'],
    'Private': ['Private(1)', 'Private(1, "a", 2)'],
    'Loose': ['Loose()', 'Loose("a", ["b"], 1.0)'],
    'Priced[float]': ['Priced()', 'Priced(Decimal(0), 0.0)'],
    'Unequal': ['Unequal("a")'],
    'Converting': ['Converting([1])'],
    'Counting': ['Counting(1)'],
    'Validated': ['Validated(1)'],
    'Values': ['Values()', 'Values(channel="sms")', 'Values(colours={"red": ["red"]})'],
    'LooseModel': ['LooseModel()', 'LooseModel(note="a", tags=["b"])'],
    'Pair[float]': ['(1.5, 2)', 'Pair(1)'],
    'Annotated[int, Meta(ge=0)]': ['1', '-1', 'True'],
    'Literal[1, "a", None]': ['1', '"a"', 'None'],
    'Decimal': ['0', 'Decimal("NaN")', 'Decimal("-Infinity")'],
    'timedelta': ['timedelta(microseconds=-1)'],
    'object': ['[1.0]', '(1,)'],
}
"""Values that JSON has no exact text for, or that nearly fit, by annotation."""

WRAPPERS = [  # the annotation, a value with one item, the place of that item, and if it is hashable
    ('Box[{0}]', 'Box({1})', '.item', True),
    ('Box[{0}]', 'Box[{0}]({1})', '.item', True),
    ('Twin[{0}]', 'Twin({1})', '.item', True),
    ('Pair[{0}]', 'Pair({1}, 2)', '.item', True),
    ('tuple[int, {0}]', '(0, {1})', '[1]', True),
    ('Checked[{0}]', 'Checked({1})', '.item', False),
    ('Packed[{0}]', 'Packed({1})', '.item', False),
    ('Entry[{0}]', '{{"item": {1}}}', "['item']", False),
    ('Model[{0}]', 'Model[{0}](item={1})', '.item', False),
    ('Model[{0}]', 'Model[{0}](item={1}, count=0)', '.item', False),
]

SEQUENCES = [  # as above, with a list of items
    ('list[{}]', '{}', '[0]', False),
    ('tuple[{}, ...]', 'tuple({})', '[0]', True),
    ('deque[{}]', 'deque({})', '[0]', False),
    ('deque[{}]', 'deque({}, 5)', '[0]', False),
]

SETS = [('set[{}]', 'set({})', '{…}', False), ('frozenset[{}]', 'frozenset({})', '{…}', True)]

MAPPINGS = [
    ('dict', 'dict({})'),
    ('OrderedDict', 'OrderedDict({})'),
    ('defaultdict', 'defaultdict(None, {})'),
]


def lists_of(values: st.SearchStrategy[str]) -> st.SearchStrategy[str]:
    return st.lists(values, max_size=3).map(lambda items: f'[{", ".join(items)}]')


def wrap(row: tuple[str, str, str, bool], item: Kind) -> Kind:
    annotation, value, step, is_hashable = row
    return Kind(
        annotation.format(item.annotation),
        item.values.map(lambda each: value.format(item.annotation, each)),
        is_hashable and item.is_hashable,
        value.format(item.annotation, item.misfit),
        step + item.place,
    )


def collect(row: tuple[str, str, str, bool], item: Kind) -> Kind:
    annotation, value, step, is_hashable = row
    return Kind(
        annotation.format(item.annotation),
        lists_of(item.values).map(value.format),
        is_hashable and item.is_hashable,
        value.format(f'[{item.misfit}]'),
        step + item.place,
    )


def mapping(row: tuple[str, str], key: Kind, item: Kind) -> Kind:
    pairs = st.builds('({}, {})'.format, key.values, item.values)
    return Kind(
        f'{row[0]}[{key.annotation}, {item.annotation}]',
        lists_of(pairs).map(row[1].format),
        is_hashable=False,
    )


def groups(item: Kind) -> Kind:
    return Kind(
        f'defaultdict[str, list[{item.annotation}]]',
        lists_of(item.values).map('defaultdict(list, a={})'.format),
        is_hashable=False,
        misfit=f'defaultdict(list, a=[{item.misfit}])',
        place="['a'][0]" + item.place,
    )


def counter(key: Kind) -> Kind:
    values = lists_of(key.values).map('Counter({})'.format)
    return Kind(f'Counter[{key.annotation}]', values, is_hashable=False)


def optional(item: Kind) -> Kind:
    return item._replace(
        annotation=f'Optional[{item.annotation}]', values=item.values | st.just('None')
    )


def union(members: list[Kind]) -> Kind:
    annotation = f'Union[{", ".join(each.annotation for each in members)}]'
    values = st.one_of([each.values for each in members])
    return Kind(annotation, values, all(each.is_hashable for each in members))


def kinds(
    depth: int, ends: list[Kind] = LEAVES, *, is_hashable: bool = False
) -> st.SearchStrategy[Kind]:
    def rows(table: list[Any]) -> st.SearchStrategy[Any]:
        return st.sampled_from([row for row in table if row[3] or not is_hashable])

    leaves = st.sampled_from([each for each in ends if each.is_hashable or not is_hashable])
    if not depth:
        return leaves
    inner, keys = (
        kinds(depth - 1, ends, is_hashable=is_hashable),
        kinds(depth - 1, ends, is_hashable=True),
    )
    choices = [
        leaves,
        st.builds(wrap, rows(WRAPPERS), inner),
        st.builds(collect, rows(SEQUENCES), inner),
        st.builds(collect, rows(SETS), keys),
        st.builds(optional, inner),
        st.builds(union, st.lists(inner, min_size=2, max_size=4)),
    ]
    if not is_hashable:
        mappings = st.builds(mapping, st.sampled_from(MAPPINGS), keys, inner)
        choices += mappings, st.builds(groups, inner), st.builds(counter, keys)
    return st.one_of(choices)


def cases_of(
    depth: int, ends: list[Kind], more: dict[str, list[str]]
) -> st.SearchStrategy[tuple[Kind, list[str]]]:
    others = [Kind(name, st.sampled_from(each), is_hashable=False) for name, each in more.items()]
    return kinds(depth, ends + others).flatmap(
        lambda kind: st.tuples(st.just(kind), st.lists(kind.values, min_size=2, max_size=3))
    )
