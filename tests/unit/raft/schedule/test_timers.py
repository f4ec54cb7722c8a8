"""`Context.call_later`: a timer runs once, at one place in the log, and never early."""

import asyncio
import json
import pickle
from math import inf, nan
from typing import Any

import msgspec
import pytest

from consensual.raft import CommandHandler, Context
from consensual.raft.commands.built_in import RUN_DUE
from consensual.raft.driver.background.expiry import CLOCK_INTERVAL, MAX_BURST
from consensual.raft.errors import InvariantViolated, NotInUse, ProcessorFailed
from consensual.raft.records import Program
from consensual.raft.schedule import state
from consensual.raft.schema.compatibility import describe_names
from tests.support.cluster import url_of
from tests.support.marks import in_virtual_time
from tests.unit.raft.schedule.agenda import Agenda, agendas

pytestmark = in_virtual_time


async def test_timer_runs_once_on_every_node_at_its_time() -> None:
    async with agendas() as cluster:
        set_at = await cluster['b'].execute('set', [[3, 'note', 'x']])
        await asyncio.sleep(10)
        [[value, _, time]] = cluster.machines['a'].notes
        assert (value, time) == ('x', pytest.approx(set_at + 3, abs=0.06))
        assert time >= set_at + 3
        assert all(each.notes == cluster.machines['a'].notes for each in cluster.machines.values())


async def test_timers_run_in_the_order_of_their_times_and_then_as_they_were_set() -> None:
    async with agendas('a') as cluster:
        timers = [[2, 'note', 4], [1, 'note', 2, 'z'], [1, 'note', 3, 'a'], [-5, 'note', 1]]
        await cluster['a'].execute('set', timers)
        await asyncio.sleep(3)
        assert cluster.machines['a'].values == [1, 2, 3, 4]


async def test_same_key_replaces_a_timer_and_cancel_removes_it() -> None:
    async with agendas('a') as cluster:
        node = cluster['a']
        await node.execute('set', [[1, 'note', 1, 'k'], [2, 'note', 2, 'k'], [1, 'note', 3, 'c']])
        await node.execute('cancel', 'c')
        await node.execute('cancel', 'unknown')
        schedule = node.schedule
        assert (schedule.timer_count, *map(schedule.has_timer, 'kc')) == (1, True, False)
        await asyncio.sleep(3)
        assert (cluster.machines['a'].values, node.schedule.is_empty) == ([2], True)


async def test_burst_is_bounded_in_each_entry_and_each_timer_has_its_own_index() -> None:
    async with agendas() as cluster:
        await cluster['a'].execute('set', [[1, 'note', number] for number in range(600)])
        start = cluster.last_entry('a')
        await asyncio.sleep(1.2)
        await cluster['c'].execute('note', 600)
        indexes = [index for _, index, _ in cluster.machines['c'].notes]
        assert cluster.machines['c'].values == [*range(601)]
        assert indexes == sorted({*indexes})
        bursts = [len(each) for each in cluster.entries_after('a', start) if RUN_DUE in each]
        assert bursts == [MAX_BURST, MAX_BURST, 600 - 2 * MAX_BURST]


async def test_async_handlers_set_timers_and_run_as_timers() -> None:
    async with agendas() as cluster:
        chain = [[1, 'set_async', [[1, 'note_async', 1], [1, 'note', 2]]]]
        await cluster['a'].execute('set_async', chain)
        await asyncio.sleep(3)
        assert [each.values for each in cluster.machines.values()] == [[1, 2]] * 3


async def test_timer_that_raises_is_logged_and_harms_nothing(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async with agendas('a') as cluster:
        await cluster['a'].execute('set', [[1, 'fail', 'one\ntwo'], [1, 'note', 1]])
        await asyncio.sleep(10)
        assert cluster.machines['a'].values == [1]
    [message] = [record.getMessage() for record in caplog.records if record.levelname == 'WARNING']
    assert "'fail' raised ValueError" in message
    assert 'set a timer' in message
    assert '\n' not in message


@pytest.mark.more
async def test_waiting_timer_costs_one_entry_a_minute_and_none_afterwards() -> None:
    async with agendas(heartbeat=1.0) as cluster:
        await cluster['a'].execute('set', [[5.5 * CLOCK_INTERVAL, 'note', 1]])
        await asyncio.sleep(CLOCK_INTERVAL / 2)
        start = cluster.last_entry('a')
        await asyncio.sleep(4 * CLOCK_INTERVAL)
        assert cluster.entries_after('a', start) == [[RUN_DUE]] * 4
        await asyncio.sleep(2 * CLOCK_INTERVAL)
        start = cluster.last_entry('a')
        await asyncio.sleep(2 * CLOCK_INTERVAL)
        assert (cluster.last_entry('a'), cluster.machines['a'].values) == (start, [1])


async def test_idle_cluster_reaches_a_timer_although_it_is_restarted_more_often() -> None:
    async with agendas('a', heartbeat=1.0) as cluster:
        await cluster['a'].execute('set', [[300, 'note', 1]])
        for _ in range(3):
            await asyncio.sleep(140)
            await cluster.recover('a').start()
        await asyncio.sleep(10)
        assert cluster.machines['a'].values == [1]


@pytest.mark.parametrize('names', ['a', 'abc'])
async def test_clean_stop_records_the_time(names: str) -> None:
    async with agendas(names, heartbeat=0.5) as cluster:
        await cluster['a'].execute('set', [[50, 'note', 1]])
        await asyncio.sleep(40)
        await asyncio.gather(*(cluster[name].stop() for name in names))
        for name in names:
            await cluster.recover(name).start()
        await asyncio.sleep(11)
        assert cluster.machines['a'].values == [1]


@pytest.mark.parametrize('crash_after', [1.0, 2.0, 2.001])
async def test_timer_runs_once_although_the_leader_fails(crash_after: float) -> None:
    async with agendas() as cluster:
        set_at = await cluster['a'].execute('set', [[2, 'note', 1]])
        await asyncio.sleep(crash_after)
        cluster.crash('a')
        await asyncio.sleep(5)
        await cluster.recover('a').start()
        await asyncio.sleep(5)
        assert [each.values for each in cluster.machines.values()] == [[1]] * 3
        assert cluster.machines['a'].notes[0][2] >= set_at + 2


async def test_snapshot_keeps_timers_with_their_keys_and_their_order() -> None:
    async with agendas('ab') as cluster:
        values = [{'b': 'ü\n', 'a': [1.0, 10**30]}, *range(600)]
        timers = [[5, 'note', value] for value in values]
        await cluster['a'].execute('set', [*timers, [5, 'note', 'cancelled', 'k']])
        await cluster.until_equal()
        await cluster['b'].take_snapshot()
        await cluster.recover('b').start()
        await cluster['a'].execute('cancel', 'k')
        assert not (await cluster['a'].verify()).differing
        await asyncio.sleep(10)
        assert json.dumps(cluster.machines['b'].values) == json.dumps(values)


async def test_snapshot_has_no_schedule_once_it_is_empty() -> None:
    async with agendas('a') as cluster:
        await cluster['a'].execute('set', [[0, 'note', 1]])
        await asyncio.sleep(1)
        await cluster['a'].take_snapshot()
        data = cluster.storages['a'].copy_after_crash().load().snapshot.data
        assert json.loads(data).keys() == {'sessions', 'state'}


async def test_verify_finds_a_node_with_another_timer() -> None:
    async with agendas() as cluster:
        wrong = Agenda()
        wrong.processors['cancel'] = lambda _: None
        await cluster.recover('c', state_machine=wrong).start()
        await cluster['a'].execute('set', [[100, 'note', 1], [100, 'note', 2, 'k']])
        assert len((await cluster['a'].verify()).agreeing) == 3
        await cluster['a'].execute('cancel', 'k')
        assert (await cluster['a'].verify()).differing == (url_of('c'),)


async def test_reset_erases_the_timers() -> None:
    async with agendas() as cluster:
        await cluster['c'].execute('set', [[100, 'note', 1]])
        await cluster['c'].operations.leave()
        await cluster['c'].operations.reset()
        assert (cluster['a'].schedule.timer_count, cluster['c'].schedule.timer_count) == (1, 0)


@pytest.mark.parametrize(
    ('arguments', 'keywords', 'pattern'),
    [
        ((nan, 'note'), {}, 'invalid delay'),
        ((inf, 'note'), {}, 'invalid delay'),
        (('1', 'note'), {}, 'invalid delay'),
        ((1, 'unknown'), {}, 'unknown or not active'),
        ((1, RUN_DUE), {}, 'unknown or not active'),
        ((1, print), {}, 'pass the name of a command'),
        ((1, 'note', 1, 2), {}, 'one positional argument'),
        ((1, 'note'), {'value': 1}, 'one positional argument'),
        ((1, 'note', {1}), {}, 'JSON cannot represent'),
        ((1, 'note', 'x' * (1 << 20)), {}, 'too large'),
        ((1, 'typed', 'text'), {}, 'Expected `int`'),
        ((1, 'note'), {'key': ''}, 'invalid key'),
        ((1, 'note'), {'key': '\ud800'}, 'invalid key'),
        ((1, 'note'), {'key': 1}, 'invalid key'),
    ],
)
async def test_timer_that_could_stop_a_node_is_not_set(
    arguments: tuple[Any, ...], keywords: dict[str, Any], pattern: str
) -> None:
    processors = {
        'try': lambda _, *, context: context.call_later(*arguments, **keywords),
        'typed': CommandHandler(str, decode=msgspec.json.Decoder(int).decode),
    }
    async with agendas('a', processors=processors) as cluster:
        with pytest.raises(ProcessorFailed, match=pattern):
            await cluster['a'].execute('try')
        assert cluster['a'].schedule.is_empty


async def test_timer_gets_the_defaults_and_the_schema_of_the_entry_that_sets_it() -> None:
    calls: list[Any] = []
    handler = CommandHandler(
        lambda value: calls.append(value),  # noqa: PLW0108 - a list's own method is refused
        complete=lambda text: f'[{text},\n"default"]',
        narrow=lambda text, _: f'[{text}, "downgraded"]',
    )
    async with agendas('a', processors={'typed': handler}) as cluster:
        await cluster['a'].execute('set', [[1, 'typed', 1]])
        await cluster['a'].take_snapshot()
        await cluster['a'].stop()
        await cluster.recover('a').start()
        await asyncio.sleep(3)
        assert calls == [[[1, 'default'], 'downgraded']]


async def test_timer_for_a_command_that_is_not_active_fails_on_all_nodes_alike() -> None:
    async with agendas() as cluster:
        await cluster.recover('c', processors={'new': str}).start()
        failures = [await cluster[name].enqueue('set', [[1, 'new', 1]]) for name in 'ac']
        assert failures[0] == failures[1]
        assert 'unknown or not active yet' in str(failures[0])


async def test_node_that_lacks_the_command_of_a_timer_stops_instead_of_skipping_it() -> None:
    async with agendas() as cluster:
        await cluster['c'].execute('set', [[5, 'note', 1]])
        await cluster['c'].take_snapshot()
        older = Agenda()
        del older.processors['note']
        await cluster.recover('c', state_machine=older).start()
        await asyncio.sleep(10)
        with pytest.raises(InvariantViolated, match="no handler for the command 'note'"):
            await cluster['c'].execute('cancel', 'k')


@pytest.mark.parametrize(('limit', 'value'), [('MAX_TIMERS', 2), ('MAX_TIMERS_SIZE', 12)])
async def test_timer_beyond_a_limit_is_refused_but_one_can_be_replaced(
    monkeypatch: pytest.MonkeyPatch, limit: str, value: int
) -> None:
    monkeypatch.setattr(state, limit, value)
    async with agendas('a') as cluster:
        await cluster['a'].execute('set', [[1, 'note', 1, 'a'], [1, 'note', 2, 'b']])
        with pytest.raises(ProcessorFailed, match=r'Overloaded.*the limits are'):
            await cluster['a'].execute('set', [[1, 'note', 3, 'c']])
        await cluster['a'].execute('set', [[1, 'note', 4, 'a']])
        await asyncio.sleep(2)
        assert cluster.machines['a'].values == [2, 4]


async def test_nothing_of_this_is_in_use_before_protocol_version_3(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    earlier = Program(2, describe_names(Agenda().processors))
    monkeypatch.setattr('consensual.raft.node.describe', lambda *_: earlier)
    async with agendas() as cluster:
        monkeypatch.undo()
        await cluster.recover('b').start()  # the only node that was upgraded
        for action, parameters in ('set', [[1, 'note', 1]]), ('cancel', 'k'), ('take', 1):
            with pytest.raises(ProcessorFailed, match=r'NotInUse.*consensual 3'):
                await cluster['b'].execute(action, parameters)
        with pytest.raises(NotInUse, match=r'protocol version 3.*newest version on a, c'):
            async with cluster['b'].lease():
                pytest.fail('the body ran')
        cluster.machines['b'].queries = {'values': str}
        with pytest.raises(NotInUse, match='needs protocol version 3'):
            await anext(cluster['b'].watch_query('values'))
        actions = {action for entry in cluster.entries_after('a', 0) for action in entry}
        assert not [action for action in actions if action.startswith('@consensual')]


async def test_application_keeps_a_command_with_the_name_of_a_built_in_one() -> None:
    async with agendas('a', processors={RUN_DUE: lambda value: value + 1}) as cluster:
        assert await cluster['a'].execute(RUN_DUE, 1) == 2
        with pytest.raises(ProcessorFailed, match='NotInUse'):
            await cluster['a'].execute('set', [[1, 'note', 1]])


async def test_context_is_a_plain_record_that_acts_only_during_its_own_command() -> None:
    kept: list[Context] = []
    processors = {
        'keep': lambda _, *, context: kept.append(context),
        'reuse': lambda _: kept[0].call_later(1, 'note'),
    }
    async with agendas('a', processors=processors) as cluster:
        await cluster['a'].execute('keep')
        [context] = kept
        assert pickle.loads(pickle.dumps(context)) == Context(*msgspec.structs.astuple(context))  # noqa: S301
        with pytest.raises(RuntimeError, match='only by the handler'):
            context.call_later(1, 'note')
        with pytest.raises(ProcessorFailed, match='only by the handler'):
            await cluster['a'].execute('reuse')
