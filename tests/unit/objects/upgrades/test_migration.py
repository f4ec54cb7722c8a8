"""`migrate_backup` keeps all that it is not told to drop, or writes nothing."""

import asyncio
from dataclasses import dataclass, field
from datetime import datetime
from decimal import Context, Decimal, localcontext
from typing import Any, NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest
from msgspec import Struct

from consensual import InvalidParameters, after_migration, command, context, migrate_backup
from consensual.raft.errors import StorageFailed
from tests.support.marks import in_virtual_time
from tests.support.objects.migrating import (
    back_up,
    check_refusal,
    holder,
    migrate,
    restored,
    start,
    store,
)
from tests.support.waiting import until

pytestmark = in_virtual_time


@dataclass(frozen=True)
class Mail:
    to: str
    note: str = ''


@dataclass(frozen=True)
class ShortMail:
    to: str


@dataclass(frozen=True)
class Sms:
    number: int
    note: str = ''


class Pair(NamedTuple):
    first: int
    second: int


class Single(NamedTuple):
    first: int


class Sparse(Struct, omit_defaults=True):
    to: str
    note: str = ''


@dataclass
class Loose:
    limit: float = float('inf')


@dataclass
class Exact:
    limit: int = 0


@pytest.mark.parametrize(
    ('old', 'value', 'new', 'place'),
    [
        (float, 1.5, int, 'state.value'),
        (Loose, Loose(), Exact, 'state.value.limit'),
        (dict[int, Mail], {7: Mail('a')}, dict[int, ShortMail], "value[7] has the field 'note'"),
        (set[Mail], {Mail('a', 'x')}, set[ShortMail], "value[0] has the field 'note'"),
        (list[Mail | Sms], [Sms(1), Mail('a')], list[ShortMail | Sms], 'value[1] has the field'),
        (list[Mail | Sms], [Sms(1)], list[Mail | ShortMail], 'state.value[0]'),
        (Pair, Pair(1, 2), Single, 'state.value'),
        (list[Mail], [Mail('a'), Mail('a')], set[Mail], "1 of state['value'][…]"),
        (dict[str, int], {'a' * 32: 1, 'A' * 32: 2}, dict[UUID, int], "lose state['value']['a"),
    ],
)
async def test_value_that_would_not_arrive_whole_is_named(tmp_path, old, value, new, place):
    await store(tmp_path, holder(old, value))
    check_refusal(tmp_path, holder(new), None, place)


@pytest.mark.parametrize(
    ('old', 'value', 'new', 'expected'),
    [
        (list[ShortMail], [ShortMail('b'), ShortMail('a')], set[Mail], {Mail('a'), Mail('b')}),
        (list[ShortMail | Sms], [ShortMail('a'), Sms(1)], set[Mail | Sms], {Mail('a'), Sms(1)}),
        (list[Mail], [Mail('a')] * 600, list[Sparse], [Sparse('a')] * 600),
        (Loose, Loose(), Loose, Loose()),
        (dict[str, Any], {'$set': {'a': True}}, dict[str, Any], {'$set': {'a': True}}),
    ],
)
async def test_value_that_fits_needs_no_conversion(tmp_path, old, value, new, expected):
    await store(tmp_path, holder(old, value))
    migrate(tmp_path, holder(new))
    async with restored(tmp_path, holder(new)) as cluster:
        assert cluster.state.value == expected


@dataclass
class Alarm:
    rung: list[str] = field(default_factory=list)

    @command
    def set(self, key: str) -> None:
        moment = datetime(2026, 1, 1, tzinfo=ZoneInfo('Europe/Berlin'))
        context().call_later(30, self.ring, Mail(key), moment, key=key)

    @command
    def cancel(self, key: str) -> None:
        context().cancel(key)

    @command
    def ring(self, mail: Mail, moment: datetime) -> None:
        self.rung.append(f'{mail.to} {moment.tzinfo}')


@dataclass
class Room:
    alarm: Alarm = field(default_factory=Alarm)


@dataclass
class House:
    room: Room = field(default_factory=Room)
    price: float | None = 1.0


async def store_alarms(folder):
    async with start(Room()) as cluster:
        for key in 'abc':
            await cluster.state.alarm.set(key)
        await back_up(cluster, folder)


def move_in(state, timers):
    state['room'] = {'alarm': state.pop('alarm')}
    for timer in timers:
        timer['command'] = f'room.{timer["command"]}'


async def test_timers_of_a_moved_part_keep_their_time_order_and_keys(tmp_path):
    await store_alarms(tmp_path)
    migrate(tmp_path, House(price=5.0), move_in)
    async with restored(tmp_path, House()) as cluster:
        alarm = cluster.state.room.alarm
        await alarm.cancel('b')
        assert alarm.rung == []
        await until(lambda: not cluster.node.schedule.timer_count, pause=1)
        assert cluster.state == House(Room(Alarm(['a Europe/Berlin', 'c Europe/Berlin'])), 5.0)


async def test_each_mistake_of_a_conversion_is_named(tmp_path):
    mistakes = {
        'state.cellar': lambda state, _: state.update(cellar={}),
        'state.room.alarm.x': lambda state, _: state['room']['alarm'].update(x=1),
        'state.room must': lambda state, _: state.update(room=None),
        "state['price'] is nan": lambda state, _: state.update(price=float('nan')),
        "state['price'] is <object": lambda state, _: state.update(price=object()),
        "no command 'alarm.ring'": lambda _, timers: timers[1].update(command='alarm.ring'),
        "field 'cc'": lambda _, timers: timers[0]['arguments']['mail'].update(cc=''),
        '`moment`': lambda _, timers: timers[0]['arguments'].pop('moment'),
        'timers[2]: it would replace': lambda _, timers: timers[2].update(key='a'),
        "no part 'hall'": lambda _, timers: timers[0].update(set_by='hall'),
        '`when`': lambda _, timers: timers[0].update(when=0),
    }
    await store_alarms(tmp_path)
    for place, mistake in mistakes.items():

        def convert(state, timers, mistake=mistake):
            move_in(state, timers)
            mistake(state, timers)

        check_refusal(tmp_path, House(), convert, place)
    check_refusal(tmp_path, Room(), lambda state, _: state.update(hall={}), "state['hall']")
    check_refusal(tmp_path, Room(), lambda state, _: {**state}, 'in place')


class Journal:
    def __init__(self):
        self.lines = ['a', 'b']

    @command
    def add(self, line: str) -> None:
        self.lines.append(line)

    def snapshot(self):
        return [*self.lines]

    def restore(self, value):
        del value[3:]
        self.lines = value


async def test_own_snapshot_is_converted_unless_its_restore_loses_something(tmp_path):
    await store(tmp_path, Journal())
    check_refusal(tmp_path, Journal(), lambda state, _: state['$snapshot'].extend('cd'), '1 of')
    migrate(tmp_path, Journal(), lambda state, _: state['$snapshot'].append('c'))
    async with restored(tmp_path, Journal()) as cluster:
        assert cluster.state.lines == ['a', 'b', 'c']


class Probe:
    @command
    def look(self) -> tuple[list[str], Decimal]:
        return sorted(context().changes & {'old', 'kept', 'done'}), Decimal(1) / 3


async def test_flags_are_dropped_only_if_the_call_lists_those_that_stay(tmp_path):
    async with start(Probe(), changes=['old']) as cluster:
        await back_up(cluster, tmp_path)

    with pytest.raises(InvalidParameters, match=r"flags 'old'.*changes=\[\]"):
        migrate(tmp_path, Probe())
    assert not (tmp_path / 'new.db').exists()

    migrate(tmp_path, Probe(), changes=[])
    async with restored(tmp_path, Probe()) as cluster:
        assert (await cluster.state.look())[0] == []


async def test_only_the_named_flags_stay_and_so_does_the_decimal_context(tmp_path):
    with localcontext(Context(prec=3)):
        async with start(Probe(), changes=['old', 'kept']) as cluster:
            await back_up(cluster, tmp_path)
    migrate(tmp_path, Probe(), changes=['kept'], retired=['done'])
    async with restored(tmp_path, Probe(), changes=['kept'], retired=['done']) as cluster:
        assert await cluster.state.look() == (['done', 'kept'], Decimal('0.333'))


@pytest.mark.more
async def test_held_lock_lasts_for_its_lease_and_tokens_go_on_rising(tmp_path):
    async with start(Room()) as cluster:
        async with cluster.lock('door', ttl=40):
            await back_up(cluster, tmp_path)
        async with cluster.lock('door') as last:
            pass
    migrate(tmp_path, House(), move_in)
    clock = asyncio.get_running_loop().time
    async with restored(tmp_path, House()) as cluster:
        began = clock()
        async with cluster.lock('door') as token:
            assert 30 < clock() - began < 50
            assert token > last


async def test_files_and_running_objects_are_not_overwritten(tmp_path):
    old = tmp_path / 'old.db'
    new = tmp_path / 'new.db'
    async with start(Room()) as cluster:
        await back_up(cluster, tmp_path)
        check_refusal(tmp_path, cluster.state, None, 'running')
    source = old.read_bytes()
    new.write_bytes(b'mine')
    with pytest.raises(StorageFailed, match='exists already'):
        migrate(tmp_path, Room())
    assert new.read_bytes() == b'mine'
    with pytest.raises(ValueError, match='another target'):
        migrate_backup(old, old, state=House(), convert=move_in, replace=True)
    migrate(tmp_path, House(), move_in, replace=True)
    assert new.read_bytes() != b'mine'
    assert old.read_bytes() == source


async def test_only_a_plain_method_can_run_after_a_migration():
    async def waits(_self, _timers): ...

    @command
    def replicated(_self, _timers: list[int]) -> None: ...

    for method in waits, replicated, staticmethod(len):
        with pytest.raises(TypeError, match='needs a plain method'):
            after_migration(method)
