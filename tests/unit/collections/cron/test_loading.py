"""`Cron.run(load)`: schedules that change while the processes run."""

import asyncio
import logging
import sys
import threading
from contextvars import ContextVar

import pytest

from consensual import BlockingCluster
from consensual.collections import Cron, JobStatus, Retry, Schedule
from tests.unit.collections.cron.sites import at
from tests.unit.collections.cron.tenants import Database, names

JOB = Schedule('job', '@daily', repr)


def test_edits_apply_within_six_seconds_and_interrupt_no_job(site, caplog):
    export = site.schedule('export', '30 8 * * *', seconds=10)
    database = Database(export, site.schedule('moved'), site.schedule('removed'))
    for name in 'ab':
        site.start(name, database.load, concurrency=3)
    site.visit(at(4, 8, 30))
    database.rows = [site.schedule('moved', '0 10 * * *'), site.schedule('added')]
    site.simulation.run(6)
    assert (site.status('moved').next_due, site.status('added').next_due) == (at(4, 10), at(4, 9))
    site.visit(at(4, 9))
    site.visit(at(4, 10))
    assert site.runs == [
        ('export', at(4, 8, 30), 1),
        ('added', at(4, 9), 1),
        ('moved', at(4, 10), 1),
    ]
    assert site.status('export').last_status == JobStatus('done', 1)
    assert caplog.messages == []


def test_next_attempt_uses_the_edited_job(site):
    database = Database(site.schedule(error=OSError(), retry=Retry(delay=10, spread=0)))
    site.start('a', database.load)
    site.visit(at(4, 9))
    database.rows = [site.schedule()]
    assert site.call(site.cron.runs.wait(1)).state == 'done'


def test_added_schedule_does_not_run_for_a_time_before_it_was_listed(site):
    database = Database()
    site.start('a', database.load)
    site.visit(at(4, 8, 59, 55), seconds=10)
    database.rows = [site.schedule()]
    site.simulation.run(6)
    assert (site.runs, site.status().next_due) == ([], at(5, 9))


def test_edit_wins_against_a_process_that_can_no_longer_load(site):
    database, replica = Database(site.schedule()), Database(site.schedule())
    site.start('a', database.load)
    site.start('b', replica.load)
    replica.error = OSError()
    database.rows = [site.schedule(cron='0 10 * * *')]
    site.simulation.run(40)
    assert (site.status().cron, site.status().host) == ('0 10 * * *', 'a')


@pytest.mark.parametrize('error', [OSError('down'), asyncio.CancelledError('down')])
def test_previous_list_stays_while_loading_fails(site, caplog, error):
    database = Database(site.schedule())
    site.start('a', database.load)
    database.error = error
    site.simulation.run(20)
    site.visit(at(4, 9))
    assert site.runs == [('job', at(4, 9), 1)]
    assert [(it.levelno, it.exc_info[1]) for it in caplog.records] == [(logging.ERROR, error)]
    database.error = None
    database.rows.append(site.schedule('added'))
    site.simulation.run(6)
    assert names(site) == ['added', 'job']


@pytest.mark.parametrize(
    ('load', 'cause'),
    [
        (lambda: None, 'has returned None'),
        (lambda: JOB, 'has returned Schedule('),
        (lambda: [JOB, 'a\nb'], r"contains 'a\nb'"),
        (lambda: [JOB, JOB], "2 schedules are named 'job'"),
        (lambda: next(iter(())), 'StopIteration'),
        (lambda: sys.exit(3), 'SystemExit: 3'),
    ],
)
def test_process_without_a_valid_list_takes_no_job_and_can_be_stopped(site, caplog, load, cause):
    site.start('gone', site.schedule(), ttl=1).crash()
    stop = threading.Event()
    client = site.start('a', load, stop=stop)
    site.simulation.run(2)
    site.call(site.cron.trigger('job'))
    site.simulation.run(1)
    assert (site.status().host, site.status().last_status) == (None, JobStatus('ready', 0))
    assert cause in caplog.text
    stop.set()
    assert client.main.result() is None


def test_function_that_hangs_is_logged_and_cannot_swallow_a_stop(site, caplog):
    async def load():
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            raise OSError('interrupted') from None

    stop = asyncio.Event()
    client = site.start('a', load, stop=stop)
    site.simulation.run(60)
    assert 'has taken over 60 s' in caplog.text
    stop.set()
    assert client.main.result() is None


def test_stop_during_the_first_load_counts_even_if_it_is_cleared_again(site):
    async def load():
        await asyncio.sleep(1)
        stop.set()
        stop.clear()
        await asyncio.Event().wait()

    stop = asyncio.Event()
    client = site.start('a', load, stop=stop)
    site.simulation.run(5)
    assert client.main.is_done
    assert client.main.result() is None


def test_repeated_calls_share_a_task_and_its_context(site):
    """Applications keep connections by task, as SQLAlchemy's scoped sessions do."""
    count, calls = ContextVar('count', default=0), []

    async def load():
        count.set(count.get() + 1)
        calls.append((asyncio.current_task(), count.get()))
        return [site.schedule()]

    site.start('a', load)
    site.simulation.run(30)
    tasks, counts = zip(
        *calls[1:], strict=True
    )  # the first list is loaded before the worker starts
    assert (len({*tasks}), counts[:5]) == (1, (1, 2, 3, 4, 5))


@pytest.mark.parametrize('delay', [None, 2], ids=['at once', 'between calls'])
def test_function_that_cancels_its_task_does_not_end_the_scheduler(site, delay):
    database = Database()

    async def load():
        if delay is None:
            asyncio.current_task().cancel()
        else:
            asyncio.get_running_loop().call_later(delay, asyncio.current_task().cancel)
        return database.rows

    site.start('a', load)
    site.simulation.run(20)
    database.rows = [site.schedule()]
    site.simulation.run(10)
    assert names(site) == ['job']


def test_plain_function_can_return_a_coroutine(site):
    site.start('a', lambda: Database(JOB).load())
    assert names(site) == ['job']


def test_plain_function_can_return_a_query_that_is_both_awaitable_and_iterable(site):
    class Query:
        def __await__(self):
            return Database(JOB).load().__await__()

        def __iter__(self):
            raise RuntimeError('the rows were not fetched')

    site.start('a', Query)
    assert names(site) == ['job']


async def yield_schedules():
    yield JOB


@pytest.mark.parametrize('arguments', [[lambda _: []], [yield_schedules], [list, JOB], [Schedule]])
def test_function_that_can_never_load_is_refused(site, arguments):
    with pytest.raises(TypeError, match='function'):
        site.call(site.cron.run(*arguments))


def test_blocking_call_runs_a_generator_in_a_thread_that_ends_with_the_call():
    threads, stop = [], threading.Event()

    def note_thread(_=None):
        threads.append(threading.current_thread())

    def load():
        note_thread()
        cron.schedules()  # would raise on the event loop
        yield from (Schedule(name, '0 0 29 2 *', note_thread) for name in 'abc')

    with BlockingCluster('memory://a', peers=['memory://a'], state=Cron(), data=None) as cluster:
        cron = cluster.object()
        caller = threading.Thread(target=cron.run, args=[load], kwargs={'stop': stop})
        caller.start()
        try:
            next(it for it in cluster.watch(cron.schedules) if len(it) == 3)
            assert (cron.pause('a'), cron.resume('a')) == (True, True)
            for name in 'abc':
                assert cron.runs.wait(cron.trigger(name), timeout=60).state == 'done'
        finally:
            stop.set()
            caller.join()
    assert len({*threads}) == 2  # one loads, and the jobs share the other
    for thread in threads:
        thread.join(60)
        assert not thread.is_alive()


def test_many_calls_get_one_warning_that_names_the_function(site, caplog):
    for number in range(12):
        site.node.spawn('cron', site.cron.run(site.schedule(f'job {number}')))
        site.simulation.run(0.1)
        assert caplog.text.count('run(load)') == (number >= 9)


def test_list_with_the_name_of_a_job_of_another_call_is_not_used(site, caplog):
    async def load():
        return [Schedule('job', '0 9 * * *', print)]

    site.node.spawn('fixed', site.cron.run(site.schedule()))
    site.node.spawn('loaded', site.cron.run(load))
    site.simulation.run(1)
    for day in 4, 5:
        site.visit(at(day, 9))
    assert site.runs == [('job', at(4, 9), 1), ('job', at(5, 9), 1)]
    assert "different job named 'job'" in caplog.text


def test_two_calls_can_share_a_function_that_creates_its_jobs_anew(site, caplog):
    async def load():
        return [site.schedule()]

    for name in 'ab':
        site.node.spawn(name, site.cron.run(load))
    site.simulation.run(6)
    assert caplog.messages == []


def test_two_functions_can_exchange_their_schedules(site):
    first, second = Database(site.schedule('a')), Database(site.schedule('b'))
    site.node.spawn('first', site.cron.run(first.load))
    site.node.spawn('second', site.cron.run(second.load))
    site.simulation.run(1)
    first.rows, second.rows = [site.schedule('b'), site.schedule('c')], [site.schedule('a')]
    site.simulation.run(12)
    assert names(site) == ['a', 'b', 'c']
