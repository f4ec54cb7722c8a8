"""Unions whose members JSON cannot tell apart, and upgrades of types that msgspec does not know."""

import asyncio
from collections import Counter, deque
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime
from enum import StrEnum
from ipaddress import IPv4Address, IPv6Address
from pathlib import Path
from typing import Annotated, Any, Literal, NotRequired, TypedDict

import pytest
from msgspec import Meta, Struct, json

from consensual.collections import Queue
from consensual.objects.codec.codec import Copier
from consensual.objects.codec.rules import CURRENT, LEGACY, Rules
from consensual.raft import RELEASE
from consensual.raft.errors import InvalidParameters, NotInUse, ProgramOutdated
from consensual.raft.schema.compatibility import activate_schema, find_missing
from tests.support.objects.clusters import one_node
from tests.support.objects.holders import Replica, check_all_ways


@dataclass
class Deposit:
    amount: int


@dataclass
class Withdrawal:
    amount: int


@dataclass
class Transfer:
    to: str
    amount: int


@dataclass
class Payment:
    """`Transfer`, renamed and with a new field."""

    amount: int
    to: str
    notes: deque[str] = field(default_factory=deque)


@dataclass
class Closing:
    kind: Literal['closing'] = 'closing'


class Cat(TypedDict):
    name: str
    lives: NotRequired[int]


class Dog(TypedDict):
    name: str
    tricks: list[str]


class Point(Struct, tag=True):
    at: Path


class Line(Struct, tag=True):
    at: Path


NOON = datetime(2026, 12, 18, 12, tzinfo=UTC)


class Colour(StrEnum):
    RED = 'red'


@pytest.mark.parametrize(
    ('type_', 'values'),
    [
        (
            Deposit | Withdrawal | Transfer | None,
            [Withdrawal(1), Deposit(1), Transfer('a', 1), None],
        ),
        (Cat | Dog, [{'tricks': [], 'name': 'a'}, {'name': 'b'}, {'name': 'c', 'lives': 9}]),
        (IPv4Address | IPv6Address, [IPv6Address('::1'), IPv4Address('127.0.0.1')]),
        (Path | str | Deposit, [Path('a'), 'a', Deposit(1)]),
        (Path | int | None, [Path('a'), 1, None]),
        (str | bytes | Colour | date | datetime, ['red', b'a', Colour.RED, date.min, NOON]),
        (list[float] | list[int] | set[int], [[1], [1.0], {1}, []]),
        (dict[str, int] | Counter[str] | Deposit, [Counter(amount=1), {'amount': 1}, Deposit(1)]),
        (dict[str, Any] | Deposit, [{'$type': 'amount', 'amount': 1}, Deposit(1)]),
        (Any | Deposit, [{'amount': 1}, 1, Deposit(1)]),
        (Annotated[int, Meta(ge=0)] | tuple[int, str], [1, (1, 'a')]),
        (Point | Line, [Line(Path()), Point(Path())]),
        (Point | Line | Closing, [Line(Path()), Point(Path()), Closing()]),
    ],
    ids=lambda it: '' if isinstance(it, list) else str(it),
)
def test_value_stays_the_same_member(type_: Any, values: list[Any]) -> None:
    check_all_ways(type_, *values)


def test_entries_have_the_documented_tags() -> None:
    """Logs contain them."""
    replica = Replica(Deposit | Withdrawal | Transfer | Closing | Path | str)
    values = Deposit(1), Withdrawal(1), Transfer('a', 1), Closing(), Path('a'), 'a'
    assert [replica.send(each)[len('{"value":') : -1] for each in values] == [
        '{"$type":"amount","amount":1}',
        '{"$type":"amount#2","amount":1}',
        '{"$type":"amount,to","to":"a","amount":1}',
        '{"$type":"kind=closing","kind":"closing"}',
        '{"$type":"Path","value":"a"}',
        '"a"',
    ]


def test_value_that_fits_no_member_is_refused() -> None:
    replica = Replica(Deposit | Transfer | Cat | Dog)
    with pytest.raises(InvalidParameters, match=r'value contains Withdrawal.*not fit to Cat \|'):
        replica.send(Withdrawal(1))
    with pytest.raises(InvalidParameters, match=r"value\['tricks'\]\[0\] contains 1"):
        replica.send({'name': 'a', 'tricks': [1]})
    with pytest.raises(ValueError, match=r'"\$type" is None, but must be one of'):
        replica.admit('{"value":{"to":"a"}}')


def renamed(cls: Any, name: str) -> Any:
    return make_dataclass(name, [*cls.__annotations__.items()])


@pytest.mark.parametrize(
    ('old', 'new'),
    [
        (Deposit | Transfer, Payment | Closing | Withdrawal | None),
        (Deposit | Transfer, Deposit | Withdrawal | Transfer),
        (Deposit | Withdrawal, renamed(Deposit, 'Z') | renamed(Withdrawal, 'A')),
        (str | None, Path | bytes | str | None),
        (Path, Path | None),
        (IPv4Address | IPv6Address, IPv6Address | IPv4Address | str),
        (deque[Transfer], deque[Payment]),
        (dict[tuple[int, int], Transfer], dict[tuple[int, int], Payment]),
        (Transfer, Payment),
        (Deposit, Deposit | Transfer),
        (Transfer | None, Deposit | Payment | Closing | None),
    ],
    ids=lambda it: str(it) if hasattr(it, '__origin__') else None,
)
def test_upgrade_that_reads_all_old_values_as_before_is_accepted(old: Any, new: Any) -> None:
    assert find_missing(Replica(new).machine.shape, Replica(old).active) == ''


@pytest.mark.parametrize(
    ('old', 'new'),
    [
        (Deposit | Withdrawal, Withdrawal | Deposit),
        (Deposit | Transfer, Withdrawal | Deposit | Transfer),
        (list[Deposit] | list[Withdrawal], list[Withdrawal] | list[Deposit]),
        (Deposit | Transfer | Closing, Deposit | Transfer),
        (Deposit, Deposit | Withdrawal),
        (Deposit, Withdrawal | Deposit),
        (Transfer, Deposit | Closing),
        (make_dataclass('Old', [('value', Path)]), Path | str),
        (Path | None, Path | str | None),
        (str, IPv4Address),
        (Path, IPv4Address),
        (dict[str, int], Counter[str]),
        (list[tuple[float, int]], dict[float, int]),
    ],
    ids=lambda it: str(it) if hasattr(it, '__origin__') else None,
)
def test_upgrade_that_would_read_an_old_value_as_another_is_refused(old: Any, new: Any) -> None:
    assert find_missing(Replica(new).machine.shape, Replica(old).active)


@pytest.mark.asyncio
async def test_versions_agree_until_the_new_one_is_active() -> None:
    old = Replica(deque[Deposit | Transfer])
    new = Replica(deque[Closing | Payment | Deposit], old.active)
    for entry in old.send(deque([Transfer('a', 1)])), new.send(deque([Payment(2, 'b')], 5)):
        old.apply(entry)
        new.apply(entry)
    for value in Closing(), Payment(3, 'c', deque('x')):
        with pytest.raises(NotInUse):
            new.send(deque([value]))
    new.state.values[0][0].notes.append('too early')
    assert new.machine.snapshot() == old.machine.snapshot()
    assert old.restore(new.capture()) == [deque([Transfer('a', 1)]), deque([Transfer('b', 2)])]
    await new.activate()
    new.add(deque([Closing()]))
    assert new.state.values == [
        deque([each]) for each in (Payment(1, 'a'), Payment(2, 'b'), Closing())
    ]


@pytest.mark.parametrize('rules', [LEGACY, CURRENT.for_plain_results])
def test_result_has_the_same_text_before_and_after_its_type_needs_a_conversion(
    rules: Rules,
) -> None:
    """Nodes compare the outcomes of commands."""
    old = make_dataclass('Old', [('size', float)])
    new = make_dataclass('New', [('size', float), ('at', Path, Path())])
    texts = [json.encode(Copier(each, 'it').write_result(each(1), rules)) for each in (old, new)]
    assert texts == [b'{"size":1}', b'{"size":1,"at":"."}']


@dataclass
class Mail:
    to: str
    subject: str = ''


@dataclass
class Sms:
    to: str
    kind: Literal['sms'] = 'sms'


@dataclass
class Push:
    to: str
    subject: str


@pytest.mark.parametrize('protocol', [3, 4, RELEASE])
@pytest.mark.asyncio
async def test_record_can_become_a_member_of_a_union(protocol: int) -> None:
    old = Replica(Mail, protocol=protocol)
    new = Replica(Sms | Mail, old.active, protocol)
    assert find_missing(new.machine.shape, old.active) == ''
    entry = old.send(Mail('a'))
    assert new.send(Mail('a')) == entry
    assert old.apply(entry) == new.apply(entry) == Mail('a')
    assert new.capture() == old.capture()
    assert new.restore(old.capture()) == [Mail('a')]
    with pytest.raises(NotInUse):
        new.send(Sms('b'))
    await new.activate()
    new.apply(entry)  # it was on its way, or is that of a timer
    new.apply(new.admit('{"value":{"to":"old client"}}'))
    new.add(Sms('b'))
    assert new.restore(new.capture()) == [Mail('a'), Mail('a'), Mail('old client'), Sms('b')]


def test_no_later_member_can_take_the_records_without_a_tag() -> None:
    active = Replica(Mail).active
    for type_ in Mail | Sms, Mail | Sms | Deposit:
        schema = Replica(type_).machine.shape
        assert find_missing(schema, active) == ''
        active = activate_schema(schema, active)
        assert (find_missing(schema, active), activate_schema(schema, active)) == ('', active)
    later = Replica(Mail | Sms | Deposit | Push).machine.shape
    assert 'give the new class a required field' in find_missing(later, active)
    assert find_missing(later, Replica(Mail | Sms).active) == ''


@pytest.mark.more
@pytest.mark.usefixtures('killed_at_stop')
def test_queue_gains_a_second_kind_of_job(tmp_path: Path) -> None:
    async def run() -> None:
        async with one_node(Queue[Mail](), tmp_path) as cluster:
            await cluster.state.put(Mail('in the snapshot'))
            await cluster.node.take_snapshot()
            await cluster.state.put(Mail('in the log'))
        with pytest.raises(ProgramOutdated, match=r'give the new class a required field.*undo'):
            await one_node(Queue[Mail | Push](), tmp_path).start()
        async with one_node(Queue[Sms | Mail](), tmp_path) as cluster:
            await cluster.state.put(Sms('new'))
        async with one_node(Queue[Sms | Mail](), tmp_path) as cluster:
            for expected in Mail('in the snapshot'), Mail('in the log'), Sms('new'):
                async with cluster.state.take() as job:
                    assert job == expected

    asyncio.run(run())
