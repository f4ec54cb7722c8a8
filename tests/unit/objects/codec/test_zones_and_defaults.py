"""Time zones, and defaults that do not fit, are kept from protocol version 4 on."""

import struct
import sys
from dataclasses import dataclass, field, make_dataclass
from datetime import datetime, time, tzinfo
from decimal import Decimal
from io import BytesIO
from itertools import product
from math import inf
from pathlib import Path
from typing import Any, NamedTuple
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import attrs
import pytest
from msgspec import UNSET, Struct, UnsetType

from consensual import command, context, direct
from consensual.objects.codec.comparison import FEW
from consensual.objects.machine import ObjectMachine
from consensual.raft import RELEASE
from consensual.raft.errors import InvalidParameters, ProcessorFailed
from tests.support.objects.clusters import one_node, use_protocol
from tests.support.objects.holders import Replica, exactly

BERLIN = ZoneInfo('Europe/Berlin')
NINE = datetime(2026, 3, 28, 9, tzinfo=BERLIN)
REPEATED = datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=BERLIN)


@pytest.mark.parametrize(
    ('protocol', 'entry'),
    [
        (3, '{"value":"2026-10-25T02:30:00+01:00"}'),
        (4, '{"$exact":true,"value":"2026-10-25T02:30:00+01:00[Europe/Berlin][_fold=1]"}'),
        (RELEASE, '{"$exact":true,"value":"2026-10-25T02:30:00+01:00[Europe/Berlin][_fold=1]"}'),
    ],
)
def test_entry_has_the_zone_once_all_nodes_read_it(protocol: int, entry: str) -> None:
    assert Replica(datetime, protocol=protocol).send(REPEATED) == entry


def test_caller_with_json_can_name_a_zone_and_gets_an_offset() -> None:
    replica = Replica(datetime)
    replica.apply(replica.admit('{"value":"2026-10-25T02:30:00+01:00[Europe/Berlin]"}'))
    assert exactly(replica.state.values) == exactly([REPEATED])
    assert replica.machine.queries['get']({}) == ['2026-10-25T02:30:00+01:00']


@pytest.mark.parametrize('zone', ['Mars/Olympus', 'Europe', '../UTC', 'localtime', 'Asia/Tokyo'])
def test_zone_that_is_unknown_or_contradicts_the_offset_is_refused(zone: str) -> None:
    with pytest.raises(ValueError, match=zone):
        Replica(datetime).admit(f'{{"value":"2026-03-28T09:00:00+01:00[{zone}]"}}')


def test_committed_zone_that_this_host_lacks_is_named() -> None:
    replica = Replica(datetime)
    with pytest.raises(ValueError, match="'Europe/Atlantis', which this host does not know"):
        replica.apply(replica.send(NINE).replace('Berlin', 'Atlantis'))


def in_zone_from_file(key: str | None) -> datetime:
    """Return `NINE` in a zone that is always an hour ahead of UTC (RFC 8536 §3)."""
    data = struct.pack('>4s16x6llBB4s', b'TZif', 0, 0, 0, 0, 1, 4, 3600, 0, 0, b'CET')
    return NINE.replace(tzinfo=ZoneInfo.from_file(BytesIO(data), key))


@pytest.mark.parametrize('protocol', [3, 4, 5, RELEASE])
@pytest.mark.parametrize('key', [None, 'local', '/etc/localtime', '', 'Asia/Tokyo'])
def test_date_in_a_zone_from_a_file_is_sent_with_its_offset(key: str | None, protocol: int) -> None:
    replica = Replica(datetime, protocol=protocol)
    copy = replica.add(in_zone_from_file(key))
    assert (copy, str(copy.tzinfo)) == (NINE, 'UTC+01:00')


class Foreign(tzinfo):
    """A zone of another package, such as dateutil."""

    def __init__(self, key: str) -> None:
        self.zone = ZoneInfo(key)

    def utcoffset(self, moment):
        return self.zone.utcoffset(moment)


def berlin_from_file() -> ZoneInfo:
    """Return a zone without a key, whose rule stands in the file's footer (RFC 8536 §3.3)."""
    block = struct.pack('>4sc15x6llBB4s', b'TZif', b'2', 0, 0, 0, 0, 1, 4, 3600, 0, 0, b'CET')
    return ZoneInfo.from_file(BytesIO(2 * block + b'\nCET-1CEST,M3.5.0,M10.5.0/3\n'))


@pytest.mark.parametrize(
    ('type_', 'value'),
    [
        (datetime, NINE.replace(tzinfo=Foreign('Europe/Berlin'))),
        (datetime, NINE.replace(tzinfo=berlin_from_file())),
        (datetime | None, NINE.replace(tzinfo=Foreign('Australia/Sydney'))),
        (dict[datetime, int], {NINE.replace(tzinfo=Foreign('Europe/Berlin')): 1}),
        (time, time(9, tzinfo=Foreign('Europe/Berlin'))),
    ],
)
def test_caller_refuses_a_zone_that_would_lose_its_daylight_saving_time(type_, value) -> None:
    with pytest.raises(InvalidParameters, match='daylight saving time'):
        Replica(type_).send(value)


def test_foreign_zone_without_daylight_saving_time_is_sent_with_its_offset() -> None:
    value = NINE.replace(tzinfo=Foreign('Asia/Tokyo'))
    assert Replica(datetime).add(value).isoformat() == '2026-03-28T09:00:00+09:00'


class Reminders:
    @command
    def repeat(self, day: datetime) -> datetime:
        return day

    @command
    def repeat_directly(self) -> str:
        return direct(self.repeat)(NINE.replace(tzinfo=Foreign('Europe/Berlin'))).isoformat()

    @command
    def repeat_by_mistake(self) -> None:
        self.repeat(NINE.replace(tzinfo=Foreign('Europe/Berlin')))


@pytest.mark.asyncio
async def test_foreign_zone_inside_a_command_has_the_outcome_of_earlier_releases() -> None:
    async with one_node(reminders := Reminders()):
        assert await reminders.repeat_directly() == '2026-03-28T09:00:00+01:00'
        with pytest.raises(ProcessorFailed, match='WaitingInsideProcessor'):
            await reminders.repeat_by_mistake()


def test_zone_from_a_file_is_kept_if_its_key_fits() -> None:
    assert exactly(Replica(datetime).add(in_zone_from_file('Europe/Berlin'))) == exactly(NINE)


@dataclass
class Calendar:
    days: list[datetime] = field(default_factory=list)

    @command
    def add(self, day: datetime) -> None:
        self.days.append(day)

    @command
    def add_local(self) -> None:
        direct(self.add)(in_zone_from_file('local'))

    @command
    def plan(self) -> None:
        direct(self.add)(NINE)
        context().call_later(0, self.add, NINE)

    @command(when=lambda self: len(self.days) == 3)
    def zones(self) -> set[str]:
        return {str(each.tzinfo) for each in self.days}


@pytest.mark.parametrize(
    ('protocol', 'zone'), [(3, 'UTC+01:00'), (4, 'Europe/Berlin'), (RELEASE, 'Europe/Berlin')]
)
@pytest.mark.asyncio
async def test_calls_inside_of_commands_follow_the_active_version(
    protocol: int, zone: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    use_protocol(monkeypatch, protocol)
    async with one_node(calendar := Calendar()):
        await calendar.add(NINE)
        await calendar.plan()
        assert await calendar.zones() == {zone}


@pytest.mark.asyncio
async def test_command_can_pass_a_zone_from_a_file_except_in_entries_of_version_4(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with one_node(calendar := Calendar()):
        await calendar.add_local()
        assert calendar.days == [NINE]
    use_protocol(monkeypatch, 4)
    async with one_node(calendar := Calendar()):
        with pytest.raises(ProcessorFailed):
            await calendar.add_local()


@pytest.mark.asyncio
async def test_initial_state_keeps_its_zones() -> None:
    async with one_node(calendar := Calendar([REPEATED])):
        assert exactly(calendar.days) == exactly([REPEATED])


@pytest.mark.asyncio
async def test_entry_has_no_marks_while_no_version_is_active(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr('consensual.raft.node.describe', lambda *_: None)
    async with one_node(calendar := Calendar()):
        await calendar.add(NINE)
        assert str(calendar.days[0].tzinfo) == 'UTC+01:00'


@dataclass
class Part:
    size: int = 0


@dataclass
class Booking:
    seats: list[int]
    price: Decimal = 0  # type: ignore[assignment]
    part: Part = None  # type: ignore[assignment]
    limit: float = inf
    row: int = ''  # type: ignore[assignment]


@pytest.mark.parametrize('size', [1, FEW + 1])
def test_defaults_that_do_not_fit_are_captured(size: int) -> None:
    replica = Replica(Booking)
    replica.state.values.append(Booking([1] * size))
    assert exactly(replica.restore(replica.capture())) == exactly([Booking([1] * size)])
    assert replica.machine.snapshot()['parts']['']['values'][0] == {
        'seats': [1] * size,
        'price': '0',
        'part': None,
        'limit': 'inf',
        'row': '',
        '$as': {'price': 'default', 'limit': 'float', 'row': 'json'},
    }


@pytest.mark.asyncio
async def test_call_can_leave_out_the_only_argument_that_could_have_marks() -> None:
    class Desk:
        @command
        def book(self, booking: Booking | UnsetType = UNSET) -> bool:
            return booking is UNSET

    async with one_node(Desk()) as cluster:
        assert await cluster.state.book() is True


class Sparse(Struct, omit_defaults=True):
    count: int = 1


@pytest.mark.parametrize('protocol', [2, 3, 4, RELEASE])
def test_entry_has_the_defaults_that_its_record_omits(protocol: int) -> None:
    assert Replica(Sparse, protocol=protocol).admit('{"value":{}}') == '{"value":{"count":1}}'


def test_json_that_leaves_out_such_defaults_ends_no_snapshots() -> None:
    replica = Replica(Booking)
    add: Any = replica.machine.processors['add']
    assert '$as' not in add(add.decode(replica.admit('{"value":{"seats":[]}}')))
    assert exactly(replica.restore(replica.capture())) == exactly([Booking([], Decimal(0))])


@pytest.mark.parametrize(
    ('protocol', 'fields'),
    [
        *product(
            [4, RELEASE],
            [
                '"price":"NaN"',
                r'"price":"s\u004eaN"',
                '"price":null',
                '"row":"a","$as":{"row":"json"}',
                '"limit":"nan","$as":{"limit":"float"}',
            ],
        ),
        (3, '"price":"NaN"'),
        (3, '"part":null'),
        (3, '"row":"","$as":{"row":"json"}'),
    ],
)
def test_json_that_could_not_be_stored_is_refused(protocol: int, fields: str) -> None:
    with pytest.raises(ValueError, match=r'value'):
        Replica(Booking, protocol=protocol).admit(f'{{"value":{{"seats":[],{fields}}}}}')


@pytest.mark.asyncio
async def test_versions_agree_on_marks_until_the_new_one_is_active() -> None:
    part = make_dataclass('Part', [('colour', str, '')], bases=(Part,))
    later = make_dataclass('Booking', [('part', part, None), ('tax', Decimal, 0)], bases=(Booking,))
    old = Replica(Booking)
    new = Replica(later, old.active)
    assert new.send(later([])) == old.send(Booking([]))
    old.state.values.append(Booking([]))
    new.state.values.append(later([]))
    assert new.capture() == old.capture()
    await new.activate()
    assert exactly(new.restore(new.capture())) == exactly([later([])])


def test_default_that_is_corrected_later_reads_as_its_annotation() -> None:
    before, after = (make_dataclass('It', [('price', Decimal, it)]) for it in (0, Decimal(1)))
    old = Replica(before)
    old.state.values.append(before())
    assert exactly(Replica(after).restore(old.capture())) == exactly([after(Decimal(0))])


@attrs.define
class Secret:
    _uses: int = 0


@pytest.mark.parametrize(
    ('type_', 'value', 'protocol'),
    [(Secret, '{"_uses":2}', 3), (Secret, '{"_uses":2}', 1), (Secret | Booking, '{}', 1)],
)
def test_json_that_an_earlier_release_would_not_read_is_refused(
    type_: Any, value: str, protocol: int
) -> None:
    Replica(type_).admit(text := f'{{"value":{value}}}')
    with pytest.raises(ValueError, match='value'):
        Replica(type_, protocol=protocol).admit(text)


class Point(NamedTuple):
    x: int
    label: str = None  # type: ignore[assignment]


@dataclass(eq=False)
class Stamped:
    tag: UUID = field(init=False)

    def __post_init__(self) -> None:
        self.tag = uuid4()


@pytest.mark.parametrize('other', [str, Path])
def test_other_types_do_not_change_what_is_accepted(other: Any) -> None:
    replica, stamped = Replica(tuple[Point | None, Stamped, other | None]), Stamped()
    assert exactly(replica.add(((1, None), stamped, None))) == exactly((Point(1), stamped, None))


@pytest.mark.skipif(sys.version_info < (3, 14), reason='annotations are evaluated at once')
def test_annotation_can_name_a_later_class_without_quotes() -> None:
    @dataclass
    class Shop:
        last: Later | None = None  # noqa: F821

        def is_new(self, item: Later) -> bool:  # noqa: F821
            return item != self.last

        @command(when=is_new)
        def add(self, item: Later) -> Later:  # noqa: F821
            return item

    @dataclass
    class Later:
        name: str

    assert 'add' in ObjectMachine(Shop()).commands
    assert direct(Shop().add)(Later('a')) == Later('a')


@dataclass(frozen=True)
class Auth:
    token: str = field(default='', repr=False, compare=False)


@dataclass(frozen=True)
class Bearer(Auth):
    scope: str = field(default='', repr=False, compare=False)


@dataclass
class Fetch:
    auth: Auth = Bearer()


@pytest.mark.parametrize('auth', [Bearer('abc'), Bearer(scope='all')])
def test_value_that_only_prints_like_its_default_is_refused(auth: Bearer) -> None:
    with pytest.raises(InvalidParameters, match='its type must be Auth, not Bearer'):
        Replica(Fetch).send(Fetch(auth))


def test_copy_of_a_default_that_does_not_fit_is_accepted() -> None:
    assert Replica(Fetch).add(Fetch(Bearer())) == Fetch()


class Fetches:
    @command
    def make(self) -> Fetch:
        return Fetch(Bearer('abc'))


@pytest.mark.asyncio
async def test_result_that_prints_like_its_default_fails_from_protocol_version_10_on(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with one_node(fetches := Fetches()):
        with pytest.raises(ProcessorFailed, match='not Bearer'):
            await fetches.make()
    use_protocol(monkeypatch, 9)
    async with one_node(fetches := Fetches()):
        assert (await fetches.make()).auth.token == ''
