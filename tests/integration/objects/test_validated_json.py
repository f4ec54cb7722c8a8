"""The node that receives handwritten JSON lets Pydantic reject it, before it enters the log."""

import json
import sys
from collections import defaultdict
from dataclasses import dataclass, field
from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum
from typing import Annotated, Any, Literal, NewType
from uuid import UUID, uuid4

import annotated_types
import msgspec
import numpy as np
import pydantic
import pytest
from aiohttp import ClientSession
from pydantic import AliasPath, BaseModel, Field, RootModel, field_validator, model_validator
from pydantic.alias_generators import to_camel
from typing_extensions import TypeAliasType, TypedDict

from consensual import (
    Cluster,
    Conversion,
    InvalidParameters,
    command,
    context,
    direct,
    query,
    register_type,
)
from consensual.raft import RELEASE
from consensual.testing.free_ports import free_url
from tests.support.objects.clusters import one_node, use_protocol
from tests.support.objects.holders import Replica

Positive = Annotated[int, Field(gt=0)]


class Payment(BaseModel):
    net_sum: int = Field(gt=0)


class Aliased(BaseModel, strict=True):
    net_sum: int = Field(gt=0, validation_alias=AliasPath('sums', 0))


class Checked(BaseModel):
    net_sum: int

    @model_validator(mode='after')
    def check(self):
        if self.net_sum <= 0:
            raise ValueError('must be greater than 0')
        return self


class Wrapped(BaseModel):
    net_sum: int = Field(gt=0, alias='NetSum')

    @model_validator(mode='wrap')
    @classmethod
    def wrap(cls, data, handler):
        return handler({'NetSum': data['NetSum']})


class OwnInit(Aliased):
    def __init__(self, cents):
        super().__init__(sums=[cents])


@pydantic.dataclasses.dataclass
class Transfer:
    net_sum: Positive


@pydantic.dataclasses.dataclass(slots=True, frozen=True, config={'strict': True})
class AliasedTransfer:
    net_sum: int = Field(gt=0, alias='NetSum')


@pydantic.dataclasses.dataclass
class Debit:
    net_sum: Positive
    is_booked: bool = field(init=False, default=False)

    def __post_init__(self):
        self.net_sum = -self.net_sum


@dataclass
class Line:
    net_sum: Positive
    note: Annotated[str, Field(min_length=1)] = ''


class Entry(TypedDict):
    net_sum: Positive


class Limited(msgspec.Struct):
    net_sum: Annotated[int, msgspec.Meta(gt=0)]


def model_of(type_: Any) -> Any:
    config = {'alias_generator': to_camel, 'strict': True}
    return pydantic.create_model('Outer', __config__=config, inner_part=(type_, ...))


def dataclass_of(type_: Any) -> Any:
    return dataclass(type('Outer', (), {'__annotations__': {'inner_part': type_}}))


class Card(Payment):
    kind: Literal['card'] = Field(alias='Kind')


class Cash(BaseModel):
    kind: Literal['cash'] = Field(alias='Kind')


class Method(BaseModel):
    method: Card | Cash = Field(discriminator='kind')


class Open(BaseModel, extra='allow'):
    __pydantic_extra__: dict[str, Positive] = Field(init=False)


@dataclass
class Cheque:
    net_sum: Positive
    kind: Literal['cheque'] = 'cheque'


@dataclass
class Voucher:
    kind: Literal['voucher'] = 'voucher'


class Paper(BaseModel):
    paper: Cheque | Voucher = Field(discriminator='kind')


class Currency(Enum):
    EURO = 'eur'


def parsed_by(parse: Any, type_: Any) -> Any:
    """Return a model whose validator expects the JSON of a field, as it gets it from FastAPI."""
    text = Annotated[type_, pydantic.BeforeValidator(parse)]
    return pydantic.create_model('Parsed', __base__=Payment, text=(text, ...))


FLAT, NESTED = '{"net_sum":%d}', '{"inner_part":{"net_sum":%d}}'
KINDS = {
    'model': (Payment, FLAT),
    'alias': (Aliased, FLAT),
    'validator': (Checked, FLAT),
    'wrap validator': (Wrapped, FLAT),
    'custom __init__': (OwnInit, FLAT),
    'root model': (RootModel[list[Positive]], '{"root":[%d]}'),
    'extra field': (Open, '{"$extra":{"more":%d}}'),
    'optional model': (Payment | None, FLAT),
    'list of models': (list[Payment], '[{"net_sum":%d}]'),
    'discriminated union': (Method, '{"method":{"kind":"card","net_sum":%d}}'),
    'Pydantic dataclass': (Transfer, FLAT),
    'Pydantic dataclass with an alias': (AliasedTransfer, FLAT),
    'Pydantic dataclass with a hook': (Debit, FLAT),
    'dict of Pydantic dataclasses': (dict[str, Transfer], '{"a":{"net_sum":%d}}'),
    'model in a model': (model_of(Aliased), NESTED),
    'model in a dataclass': (dataclass_of(Payment), NESTED),
    'Pydantic dataclass in a model': (model_of(Transfer), NESTED),
    'Pydantic dataclass in a dataclass': (dataclass_of(Transfer), NESTED),
    'Pydantic dataclass beside a model': (tuple[Transfer, Cash | None], '[{"net_sum":%d},null]'),
    'dataclass in a model': (model_of(Line), NESTED),
    'list of dataclasses in a model': (model_of(list[Line]), '{"inner_part":[{"net_sum":%d}]}'),
    'TypedDict in a model': (model_of(Entry), NESTED),
    'dataclass with a default tag': (Paper, '{"paper":{"kind":"cheque","net_sum":%d}}'),
    'validator that parses a time': (
        parsed_by(lambda text: text.replace('Z', '+00:00'), datetime),
        '{"text":"2030-01-02T03:04:05Z","net_sum":%d}',
    ),
    'validator that parses an enum': (
        parsed_by(lambda text: text.lower(), Currency),
        '{"text":"eur","net_sum":%d}',
    ),
    'validator that parses decimals': (
        parsed_by(lambda texts: [text.strip() for text in texts], list[Decimal]),
        '{"text":["1.50"],"net_sum":%d}',
    ),
    'validator that reads a nested model': (
        parsed_by(lambda data: {'NetSum': data['NetSum']}, Wrapped),
        '{"text":{"net_sum":1},"net_sum":%d}',
    ),
    'msgspec constraint': (Limited, FLAT),
}


@pytest.mark.parametrize('protocol', [3, RELEASE])
@pytest.mark.parametrize('kind', KINDS)
def test_json_is_refused_only_if_it_violates_a_constraint(kind: str, protocol: int) -> None:
    type_, template = KINDS[kind]
    replica = Replica(type_, protocol=protocol)
    call = f'{{"value":{template}}}'
    replica.admit(call % 1000)
    with pytest.raises(ValueError, match=r'greater than 0|>= 1'):
        replica.admit(call % -1000)


@pytest.mark.parametrize('cls', [Payment, Transfer])
def test_log_entry_is_not_validated(cls: Any) -> None:
    assert Replica(cls).apply('{"value":{"net_sum":-1}}').net_sum == -1


@pytest.mark.parametrize('cls', [Payment, Transfer])
def test_typed_call_is_not_validated_again(cls: Any) -> None:
    value = cls(net_sum=1)
    value.net_sum = -1
    assert Replica(cls).add(value) == value


class Post(BaseModel):
    tags: list[str]

    @field_validator('tags', mode='before')
    @classmethod
    def mark(cls, tags):
        tags.append(tags[0] + '!')
        return tags


@dataclass
class Bank:
    paid: list[int] = field(default_factory=list)

    @command
    def pay(self, payment: Payment) -> None:
        self.paid.append(payment.net_sum)

    @command
    def transfer(self, payment: Transfer) -> None:
        self.paid.append(payment.net_sum)

    @command
    def plan(self, name: str) -> None:
        context().call_later(0, name, {'payment': {'net_sum': -1}})

    @command(when=lambda self: self.paid)
    def wait(self) -> list[int]:
        return self.paid

    @query
    def tags(self, post: Post) -> list[str]:
        return post.tags


@pytest.mark.asyncio
async def test_refusal_names_the_field_but_not_its_value() -> None:
    async with one_node(bank := Bank()) as cluster:
        with pytest.raises(InvalidParameters, match=r'not a valid Payment.*0.*net_sum') as caught:
            await cluster.node.execute('pay', {'payment': {'net_sum': -1234}})
        assert ('1234' in str(caught.value), bank.paid) == (False, [])


@pytest.mark.asyncio
async def test_validator_can_reject_a_query_but_not_change_it() -> None:
    async with one_node(Bank()) as cluster:
        assert await cluster.node.query('tags', {'post': {'tags': ['a']}}) == ['a']
        with pytest.raises(InvalidParameters, match='IndexError'):
            await cluster.node.query('tags', {'post': {'tags': []}})


class Product(BaseModel):
    price: int = Field(gt=0)
    stock: int = Field(default=0, gt=0)  # Pydantic does not validate a default


@dataclass
class Shop:
    products: list[Product] = field(default_factory=lambda: [Product(price=1)])

    @command
    def save(self, products: list[Product]) -> None:
        self.products = products

    @query
    def load(self) -> list[Product]:
        return self.products

    @query
    def count(self, products: list[Product]) -> int:
        return len(products)


@pytest.mark.parametrize('route', ['save', 'count'])
@pytest.mark.parametrize(
    ('flag', 'edit', 'status'),
    [
        ({}, {}, 200),
        ({}, {'price': 2}, 200),
        ({}, {'price': -1000}, 400),
        ({}, {'stock': -1000}, 400),
        ({'$exact': True}, {'price': -1000}, 200),
    ],
)
@pytest.mark.asyncio
async def test_result_that_rest_sends_back_is_validated(route, flag, edit, status) -> None:
    url = free_url()
    async with Cluster(url, peers=[url], state=Shop(), data=None), ClientSession(url) as session:
        async with session.post('/load') as response:
            (product,) = (await response.json())['result']
        assert '$set' in product

        body = msgspec.json.encode(flag | {'products': [product | edit]})
        headers = {'Content-Type': 'application/json'}
        async with session.post(f'/{route}', data=body, headers=headers) as response:
            assert response.status == status, await response.text()


def test_json_with_set_from_a_client_counts_as_validated() -> None:
    entry = Replica(Post).admit('{"value":{"tags":[],"$set":{"tags":true}}}')
    assert json.loads(entry)['value']['tags'] == []


@pytest.mark.parametrize('name', ['pay', 'transfer'])
@pytest.mark.asyncio
async def test_timer_is_not_validated_so_that_it_replays_as_it_ran(name: str) -> None:
    async with one_node(bank := Bank()):
        await bank.plan(name)
        assert await bank.wait() == [-1]


@pytest.mark.parametrize('protocol', [1, 3, RELEASE])
@pytest.mark.asyncio
async def test_typed_dataclass_arrives_under_any_protocol_version(protocol, monkeypatch) -> None:
    use_protocol(monkeypatch, protocol)
    async with one_node(bank := Bank()):
        await bank.transfer(Transfer(5))
        assert bank.paid == [5]


Lower = Annotated[str, pydantic.AfterValidator(str.lower)]


def mask(card: str) -> str:
    if not card.isdigit():
        raise ValueError('must be digits')
    return '****' + card[-4:]


@dataclass
class Login:
    name: Lower
    id: UUID = field(default_factory=uuid4)


@pydantic.dataclasses.dataclass
class Member:
    inner_part: Lower


class Copied(BaseModel):
    inner_part: str

    @model_validator(mode='after')
    def lower(self):
        self.inner_part = self.inner_part.lower()
        return self


def after(type_: Any, change: Any) -> Any:
    return model_of(Annotated[type_, pydantic.AfterValidator(change)])


CHANGES = {
    'field validator': (model_of(Lower), '"Secret"', '"secret"'),
    'model validator': (Copied, '"Secret"', '"secret"'),
    'Pydantic dataclass': (Member, '"Secret"', '"secret"'),
    'dataclass in a model': (model_of(Login), '{"name":"Secret"}', '{"name":"secret"}'),
    'list': (model_of(list[Lower]), '["Secret"]', '["secret"]'),
    'set': (model_of(set[Lower]), '["Secret","a"]', '["secret","a"]'),
    'key': (model_of(dict[Lower, int]), '{"Secret":1}', '{"secret":1}'),
    'length': (after(list[int], lambda items: items[:1]), '[1,2]', '[1]'),
    'time zone': (
        after(datetime, lambda at: at.astimezone(UTC)),
        '"2030-01-02T03:00:00+01:00"',
        '"2030-01-02T02:00:00Z"',
    ),
}


@pytest.mark.parametrize('kind', CHANGES)
def test_json_is_refused_if_a_validator_would_change_it(kind: str) -> None:
    type_, raw, final = CHANGES[kind]
    replica = Replica(type_)
    replica.admit(f'{{"value":{{"inner_part":{final}}}}}')
    replica.admit(f'{{"$exact":true,"value":{{"inner_part":{raw}}}}}')
    with pytest.raises(ValueError, match=r'value.inner_part .*normalised value$') as caught:
        replica.admit(f'{{"value":{{"inner_part":{raw}}}}}')
    assert 'secret' not in str(caught.value).lower()


def test_json_is_refused_if_a_validator_changes_it_to_what_it_rejects() -> None:
    with pytest.raises(ValueError, match='normalised'):
        Replica(after(str, mask)).admit('{"value":{"inner_part":"4111111111111111"}}')


class Derived(BaseModel):
    inner_part: str
    slug: str = ''
    id: UUID = Field(default_factory=uuid4)

    @model_validator(mode='after')
    def derive(self):
        self.slug = self.inner_part.lower()
        return self


@pydantic.dataclasses.dataclass
class Hooked:
    inner_part: str

    def __post_init__(self):
        self.inner_part = self.inner_part.lower()


class Vector(np.ndarray):
    pass


class Token(pydantic.SecretStr):
    pass


register_type(
    Vector,
    Conversion(list[float], dump=Vector.tolist, load=lambda items: np.array(items).view(Vector)),
)
register_type(Token, Conversion(str, dump=Token.get_secret_value, load=Token))


def loose(type_: Any) -> Any:
    config = {'arbitrary_types_allowed': True, 'use_enum_values': True}
    return pydantic.create_model('Loose', __config__=config, inner_part=(type_, ...))


UNCHANGED = {
    'derived field and default factory': (Derived, '"A"'),
    'nested derived field': (model_of(Derived), '{"inner_part":"A"}'),
    'change by a hook, which takes effect': (Hooked, '"A"'),
    'int for a float': (after(float, int), '1'),
    'tuple for a list': (after(list[int], tuple), '[1,2]'),
    'set of tuples': (model_of(set[tuple[int, str]]), '[[1,"a"],[9,"b"]]'),
    'bytes': (model_of(bytes), '"/w=="'),
    'enum values': (loose(dict[Currency, list[Currency]]), '{"eur":["eur"]}'),
    'array': (loose(Vector), '[1.0,2.0]'),
    'secret': (loose(Token), '"a"'),
    'Struct': (loose(Limited), '{"net_sum":1}'),
    'validator that changes its own output': (after(str, lambda text: text + '!'), '"a!"'),
}


@pytest.mark.parametrize('kind', UNCHANGED)
def test_json_that_may_be_final_is_accepted(kind: str) -> None:
    type_, text = UNCHANGED[kind]
    assert 'inner_part' in Replica(type_).admit(f'{{"value":{{"inner_part":{text}}}}}')


Short = Annotated[list[Limited], annotated_types.MaxLen(1)]
PARAMETERS = {
    'PositiveInt': (pydantic.PositiveInt, 1, -1234),
    'Field': (Positive, 1, -1234),
    'conint': (pydantic.conint(gt=0), 1, -1234),
    'annotated_types': (Annotated[int, 'cents', annotated_types.Gt(0)], 1, -1234),
    'optional': (Positive | None, None, -1234),
    'constrained optional': (Annotated[int | None, Field(gt=0)], None, -1234),
    'union with a record': (Positive | Limited, Limited(1), -1234),
    'list': (list[Positive], [1], [1, -1234]),
    'dict': (dict[str, tuple[Positive, ...]], {'a': (1,)}, {'a': (-1234,)}),
    'beside a model': (tuple[Cash | None, Positive], (Cash(Kind='cash'), 1), (None, -1234)),
    'beside a dataclass': (tuple[Line, Positive], (Line(-1), 1), (Line(1), -1234)),
    'beside a TypedDict': (tuple[Entry, Positive], ({'net_sum': 1}, 1), ({'net_sum': 1}, -1234)),
    'list of records': (Short, [Limited(1)], [Limited(1234)] * 2),
    'InstanceOf': (
        tuple[pydantic.InstanceOf[Limited], Positive],
        (Limited(1), 1),
        (Limited(1), -1234),
    ),
    'NewType': (NewType('Cents', Positive), 1, -1234),
    'alias': (TypeAliasType('Cents', Positive), 1, -1234),
    'AwareDatetime': (
        pydantic.AwareDatetime,
        datetime(2030, 1, 2, tzinfo=UTC),
        datetime.fromisoformat('1234-01-02'),
    ),
    'normalising validator': (Lower, 'a', 'A1234'),
}


@pytest.mark.parametrize('protocol', [3, RELEASE])
@pytest.mark.parametrize('kind', PARAMETERS)
def test_constraint_of_a_parameter_is_enforced_before_the_log(kind: str, protocol: int) -> None:
    type_, valid, invalid = PARAMETERS[kind]
    replica = Replica(type_, protocol=protocol)
    assert replica.add(valid) == valid
    with pytest.raises(InvalidParameters, match='value') as typed:
        replica.send(invalid)
    text = msgspec.json.encode({'value': invalid}).decode()
    with pytest.raises(ValueError, match='value') as handwritten:
        replica.admit(text)
    assert '1234' not in f'{typed.value} {handwritten.value}'
    assert replica.apply(text) == invalid


def test_defaultdict_with_a_constraint_is_accepted() -> None:
    counts = defaultdict(int, a=1)
    assert Replica(defaultdict[str, Positive]).add(counts) == counts


def test_unrelated_metadata_is_ignored_and_needs_no_pydantic(monkeypatch) -> None:
    header = type('Header', (pydantic.fields.FieldInfo,), {'__module__': 'fastapi.params'})(gt=0)
    notes = 'cents', Field(description='sum'), annotated_types.Unit('m'), header, object()
    replica = Replica(Annotated[int, *notes])
    monkeypatch.setitem(sys.modules, 'pydantic', None)
    assert replica.add(-1) == -1


def test_constraint_without_pydantic_refuses_calls_but_not_the_log(monkeypatch) -> None:
    monkeypatch.setitem(sys.modules, 'pydantic', None)
    replica = Replica(Annotated[int, annotated_types.Gt(0)])
    with pytest.raises(InvalidParameters, match=r'install.*msgspec.Meta'):
        replica.send(1)
    assert replica.apply('{"value":1}') == 1


@dataclass
class Till:
    paid: list[int] = field(default_factory=list)

    @command
    def pay(self, amount: Positive = 0) -> None:
        self.paid.append(amount)

    @command
    def plan(self) -> None:
        direct(self.pay)(-1)
        context().call_later(0, self.pay, -2)
        context().call_later(0, 'pay', {'amount': -3})

    @command(when=lambda self: len(self.paid) == 3)
    def wait(self) -> list[int]:
        return self.paid

    @query
    def double(self, amount: Positive = 0) -> int:
        return 2 * amount


@pytest.mark.asyncio
async def test_constraint_of_a_query_is_enforced_except_for_the_default() -> None:
    async with one_node(till := Till()) as cluster:
        assert (await till.double(), await cluster.node.query('double')) == (0, 0)
        with pytest.raises(InvalidParameters, match=r'amount.*greater than 0'):
            await till.double(-1)
        with pytest.raises(InvalidParameters, match=r'amount.*greater than 0'):
            await cluster.node.query('double', {'amount': -1})


@pytest.mark.asyncio
async def test_timers_and_direct_calls_are_exempt_from_the_constraints_of_parameters() -> None:
    async with one_node(till := Till()):
        await till.plan()
        assert sorted(await till.wait()) == [-3, -2, -1]


class Cat(BaseModel):
    kind: Literal['cat']


class Dog(BaseModel):
    kind: Literal['dog']


def test_discriminator_of_a_parameter_is_not_a_constraint() -> None:
    pet = Annotated[Cat | Dog, pydantic.Discriminator('kind')]
    cat = Cat(kind='cat')
    assert Replica(pet).add(cat) == cat
    assert Replica(Annotated[list[pet], Field(min_length=1)]).add([cat]) == [cat]
