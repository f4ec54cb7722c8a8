"""A value reads back equal, or `set` refuses it. A stored value that does not fit raises."""

from base64 import b64encode
from collections import defaultdict
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from enum import Enum
from math import inf, nan
from pathlib import Path
from typing import Any, TypedDict
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest
from msgspec import Struct

from consensual import InvalidParameters
from tests.unit.store.keyspace.stores import Account, with_client

NOON = datetime(2030, 3, 30, 12, tzinfo=UTC)
IN_BERLIN = NOON.astimezone(ZoneInfo('Europe/Berlin'))
LOOKS_BINARY = {'base64': b64encode(b'\xff\0').decode()}


class Colour(Enum):
    RED = 'red'


class Options(TypedDict, total=False):
    size: int


class Renamed(Struct, rename='camel'):
    first_name: str


class Row(Struct, array_like=True):
    number: int


@dataclass
class Savings(Account):
    rate: int = 0


@dataclass
class Entity:
    name: str
    account: Account | None = None

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Entity) and self.name == other.name

    def __hash__(self) -> int:
        return hash(self.name)


@dataclass(eq=False)
class Admin(Entity):
    level: int = 1


class Alias(Entity):
    pass


class Opaque(list):  # noqa: PLW1641
    def __eq__(self, other: object) -> bool:
        return False


@dataclass
class Rich:
    at: datetime = NOON
    price: Decimal = Decimal('1.10')
    data: bytes = b'\xff'
    limit: float | None = None
    by_id: dict[UUID, tuple[int, ...]] = field(default_factory=dict)
    colours: frozenset[Colour] = frozenset(Colour)
    extras: dict[str, Any] = field(default_factory=dict)


@dataclass
class Limit:
    limit: float | None


@dataclass(eq=False)
class Marker:
    pass


def nest(depth: int) -> Any:
    return [nest(depth - 1)] if depth else 0


@pytest.mark.parametrize(
    ('type_', 'value'),
    [
        (Any, {'é': [None, True, 1.5, 2**70, '🙂']}),
        (Any, LOOKS_BINARY),
        (Any, nest(20)),
        (bool, False),
        (str, ''),
        (float, 1),
        (Options, {}),
        (Renamed, Renamed('ann')),
        (dict[int, list[Account]], defaultdict(list, {1: [Account(2)]})),
        (Rich, Rich(by_id={UUID(int=1): (2,)}, extras={'a': [None]})),
        (datetime, NOON.astimezone(timezone(timedelta(hours=2)))),
        (datetime, NOON.astimezone(ZoneInfo('UTC'))),
    ],
)
@pytest.mark.parametrize('is_repeated', [False, True])
@with_client
async def test_value_reads_back_equal(client, type_, value, is_repeated):
    if is_repeated:
        type_, value = list[type_], [value] * 30
    keys = client.keyspace('k/', type_)
    changes = keys.watch()
    await anext(changes)
    await keys.set('a', value)
    found = await keys.get('a'), await keys.items(), await anext(changes)
    assert found == (value, [('a', value)], {'a': value})


@with_client
async def test_record_needs_neither_fields_nor_equality(client):
    markers = client.keyspace('k/', Marker)
    await markers.set('a', Marker())
    assert type(await markers.get('a')) is Marker


@pytest.mark.parametrize(
    ('type_', 'value', 'text'),
    [
        (Account, Account('many'), r'Expected `int`, got `str` - at `\$.balance`'),
        (Account, Savings(), 'annotate it as Savings'),
        (Entity, Admin('ann'), 'annotate it as Admin'),
        (Entity, Alias('ann', Savings()), 'value.account would be read back as its base class'),
        (Any, Opaque(), 'would be read back as an unequal Opaque'),
        (Account, {'balance': 1}, r'would be read back as Account'),
        (Any, Account(), 'would be read back as'),
        (Any, (1, 2), r'would be read back as \[1, 2\]'),
        (Any, {1: 2}, 'would be read back as'),
        (Any, nan, 'would be read back as None'),
        (Any, '\ud800', 'surrogates'),
        (Any, nest(200), 'nested too deeply'),
        (Path, Path('a'), 'has no JSON form.*register_type: store a str'),
        (Path, 'a', 'has no JSON form.*register_type: store a str'),
        (float, inf, 'value is inf, which JSON lacks'),
        (dict[str, list[float]], {'a': [1, nan]}, r'value\.a\.1 is nan, which JSON lacks'),
        (Limit, Limit(inf), 'value.limit is inf'),
        (Rich, Rich(IN_BERLIN), 'value.at would lose its time zone'),
        (Rich, Rich(extras={'on': date.min}), 'value.extras.on is'),
        (dict[datetime, int], {IN_BERLIN: 1}, 'a key of value would lose its time zone'),
        (set[datetime], {IN_BERLIN}, 'would lose its time zone'),
        (Row, Row(1), 'remove array_like'),
    ],
)
@with_client
async def test_set_refuses_a_value_that_would_change(client, type_, value, text):
    keys = client.keyspace('k/', type_)
    with pytest.raises(InvalidParameters, match=text):
        await keys.set('a', value)
    assert await keys.items() == []


@pytest.mark.parametrize(
    ('type_', 'good', 'bad', 'text'),
    [
        (Rich, Rich(), Rich(IN_BERLIN), r'value\.\*\.at would lose its time zone'),
        (Limit, Limit(1), Limit(inf), 'limit is inf'),
        (Account, Account(), Savings(), 'annotate it as Savings'),
        (list[datetime], [NOON], [NOON, IN_BERLIN], 'time zone'),
        (dict[str, datetime], {'a': NOON}, {'a': IN_BERLIN}, 'time zone'),
        (dict[datetime, int], {NOON: 1}, {IN_BERLIN: 1}, 'a key of value.* time zone'),
        (Any, {'a': [1]}, {'a': (1,)}, r'would be read back as \[1\]'),
        (Any, {'a': 1, 'b': {'c': [1]}}, {'a': 1, 'b': {'c': (1,)}}, r'read back as \[1\]'),
        (Rich | None, None, Rich(IN_BERLIN), 'time zone'),
        (Any, {'1': 1}, {1: 1}, 'would be read back as'),
        (Row, Row(1), Row(2), 'remove array_like'),
    ],
)
@with_client
async def test_set_refuses_one_such_value_among_many(client, type_, good, bad, text):
    with pytest.raises(InvalidParameters, match=text):
        await client.keyspace('k/', list[type_]).set('a', [good] * 30 + [bad])


@pytest.mark.parametrize(
    ('type_', 'text'),
    [
        ('Account', 'without quotes'),
        (Account | Limit, 'RootModel.*tag=True'),
        (dict[str, list[Account | Limit | None]], 'RootModel.*tag=True'),
        (list['Account'] | None, 'is not supported$'),
    ],
)
@with_client
async def test_refused_type_names_the_remedy_for_its_mistake(client, type_, text):
    with pytest.raises(TypeError, match=text):
        client.keyspace('k/', type_)


@with_client
async def test_remedies_for_a_refused_type_work(client):
    pydantic = pytest.importorskip('pydantic')

    class Cat(Struct, tag=True):
        name: str

    class Dog(Struct, tag=True):
        name: str

    class Folder(pydantic.BaseModel):
        path: Path

    union = pydantic.RootModel[Account | Entity]
    for type_, value in (
        (Cat | Dog, Dog('rex')),
        (union, union(Account(1))),
        (Folder, Folder(path=Path('a'))),
    ):
        keys = client.keyspace('k/', type_)
        await keys.set('a', value)
        assert await keys.get('a') == value


@with_client
async def test_dict_can_have_keys_of_an_enum(client):
    """Before version 0.22, msgspec refuses them."""
    keys = client.keyspace('k/', dict[Colour, int])
    await keys.set('a', {Colour.RED: 1})
    assert await keys.get('a') == {Colour.RED: 1}


@with_client
async def test_extra_field_of_one_model_among_many_is_checked(client):
    pydantic = pytest.importorskip('pydantic')

    class Event(pydantic.BaseModel, extra='allow'):
        name: str = ''

    events = client.keyspace('k/', list[Event])
    await events.set('a', [Event(on='today')] * 30)
    with pytest.raises(InvalidParameters, match='would be read back'):
        await events.set('a', [Event(on='today')] * 30 + [Event(on=date.min)])


async def put_bytes(client: Any, key: bytes, value: bytes) -> None:
    request = {'key': b64encode(key).decode(), 'value': b64encode(value).decode()}
    await client.execute('base64_put', request)


@pytest.mark.parametrize(
    ('type_', 'stored', 'text'),
    [
        (Account, b'{"balance": "many"}', 'does not fit its type'),
        (Account, b'plain text', 'does not fit its type'),
        (Account, b'\xff\0', 'is binary'),
        (Any, b'\xff\0', 'is binary'),
    ],
)
@with_client
async def test_stored_value_that_does_not_fit_raises_until_replaced(client, type_, stored, text):
    keys = client.keyspace('k/', type_)
    changes = keys.watch()
    await anext(changes)
    await put_bytes(client, b'k/a', stored)
    for read in keys.get('a'), keys.items(), anext(changes), anext(keys.watch()):
        with pytest.raises(ValueError, match=f"the value of 'k/a' {text}"):
            await read
    await client.keyspace('k/', Account).set('a', Account())
    assert len(await keys.items()) == 1


@with_client
async def test_text_of_an_etcd_client_is_a_str_and_its_binary_keys_are_skipped(client):
    await put_bytes(client, b'k/a', 'grüß dich'.encode())
    await put_bytes(client, b'k/\x80', b'1')
    keys = client.keyspace('k/', str)
    assert (await keys.get('a'), await keys.items()) == ('grüß dich', [('a', 'grüß dich')])


@with_client
async def test_pydantic_model_is_stored_by_field_names_unless_it_would_change(client):
    pydantic = pytest.importorskip('pydantic')

    class Login(pydantic.BaseModel):
        user: str = pydantic.Field(alias='userName')
        home: Path = Path('home')
        password: pydantic.SecretStr | None = None
        cache: int = pydantic.Field(0, exclude=True)

    logins = client.keyspace('k/', list[Login])
    await logins.set('a', [Login(userName='ann')])
    with pytest.raises(InvalidParameters, match='would be read back'):
        await logins.set('a', [Login(userName='bob', cache=1)])
    assert await logins.get('a') == [Login(userName='ann')]
    stored = await client.keyspace('k/').get('a')
    assert stored == [{'user': 'ann', 'home': 'home', 'password': None}]


@pytest.mark.parametrize('secret', ['hunter2', b'hunter2'])
@with_client
async def test_secret_is_refused_with_a_cure_that_works(client, secret):
    pydantic = pytest.importorskip('pydantic')

    class Login(pydantic.BaseModel):
        password: pydantic.SecretStr if isinstance(secret, str) else pydantic.SecretBytes

    class StoredLogin(Login):
        @pydantic.field_serializer('password')
        def reveal(self, password):
            return password.get_secret_value()

    with pytest.raises(
        InvalidParameters, match=r'password is a Secret.*field_serializer'
    ) as raised:
        await client.keyspace('k/', Login).set('a', Login(password=secret))
    assert 'hunter2' not in str(raised.value)
    logins = client.keyspace('k/', StoredLogin)
    await logins.set('a', StoredLogin(password=secret))
    assert (await logins.get('a')).password.get_secret_value() == secret


@pytest.mark.parametrize('options', [{'default': []}, {'default_factory': list}])
@with_client
async def test_new_field_of_a_pydantic_dataclass_is_stored_and_not_shared(client, options):
    pydantic = pytest.importorskip('pydantic')

    @pydantic.dataclasses.dataclass
    class User:
        name: str = pydantic.Field()
        roles: list[str] = pydantic.Field(**options)

    stored, teams = client.keyspace('k/'), client.keyspace('k/', list[User])

    async def promote():
        team = await teams.get('a')
        team[0].roles.append('admin')
        await teams.set('a', team)

    await stored.set('a', [{'name': 'ann'}, {'name': 'bob'}])
    await stored.set('nameless', [{}])
    await client.transact(promote)
    assert [it['roles'] for it in await stored.get('a')] == [['admin'], []]
    assert User('eve').roles == []
    with pytest.raises(ValueError, match="'name' is missing"):
        await teams.get('nameless')


@with_client
async def test_pydantic_2_10_is_refused_by_name(client, monkeypatch):
    pydantic = pytest.importorskip('pydantic')
    model = pydantic.create_model('Model', number=(int, 0))
    keys = client.keyspace('k/', model)
    await keys.set('a', model())
    monkeypatch.setattr(pydantic, 'VERSION', '2.10.6')
    for call in keys.get('a'), keys.set('b', model()):
        with pytest.raises(RuntimeError, match=r'needs Pydantic 2\.11 or later'):
            await call


@pytest.mark.parametrize(
    ('mistake', 'remedy'),
    [
        (lambda client: client.keyspace('k/').get(1), r'str\(key\)'),
        (lambda client: client.keyspace(int), r"keyspace\('a/', int\)"),
        (lambda client: client.transact(lambda: None), 'Pass an async function'),
    ],
    ids=['number as key', 'no prefix', 'plain function'],
)
@with_client
async def test_common_mistake_names_its_remedy(client, mistake, remedy):
    with pytest.raises((TypeError, InvalidParameters), match=remedy):
        await mistake(client)
