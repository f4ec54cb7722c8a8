"""Which functions are accepted as a job, a handler, a list of schedules or a state machine."""

import asyncio
import sys
from functools import lru_cache, partial, wraps
from unittest.mock import Mock

import pytest

from consensual import InvalidParameters
from consensual.cli.serve.main import load_state_machine
from consensual.cli.text_input import ConfigError
from consensual.collections import Cron, Queue, Schedule
from tests.support.objects.clusters import LIMIT, blocking_node
from tests.support.objects.workers import one_node, working
from tests.support.waiting import until


def decorate(call):
    """Return a decorator whose wrapper passes its function and its arguments to `call`."""
    return lambda function: wraps(function)(lambda *arguments: call(function, *arguments))


traced = decorate(lambda function, *arguments: function(*arguments))
with_session = decorate(lambda function, *arguments: function('a session', *arguments))
with_keyword = decorate(lambda function, *arguments: function(*arguments, session='a session'))
without_arguments = decorate(lambda function, *_: function())

each_correct_job = pytest.mark.parametrize(
    'job',
    [
        with_session(lambda session, _: session),
        with_keyword(lambda _, *, session: session),
        traced(with_session(lambda session, _: session)),
        partial(with_session(lambda session, _name, _: session), 'a name'),
        lru_cache(lambda _: 'a session'),
        'a session'.format,
    ],
)


@each_correct_job
def test_decorator_may_supply_an_argument_of_an_exclusive_job(job):
    with blocking_node() as cluster:
        assert cluster.run_exclusively('job', job) == 'a session'


@pytest.mark.asyncio
@pytest.mark.parametrize(
    'job',
    [
        None,
        lambda: None,
        lambda _token, _other: None,
        traced(lambda: None),
        traced(lambda *, _token: None),
        lru_cache(lambda: None),
        wraps(lambda _token: None)(lambda: None),
    ],
)
async def test_exclusive_job_that_cannot_take_its_token_is_refused(job):
    async with one_node(Queue[int]()) as cluster, asyncio.timeout(LIMIT):
        with pytest.raises(InvalidParameters, match='takes the token'):
            await cluster.run_exclusively('job', job)


@pytest.mark.asyncio
@pytest.mark.parametrize(
    'handler', [with_session(lambda session, _: session), without_arguments(lambda: 'a session')]
)
async def test_decorator_may_supply_or_keep_an_argument_of_a_handler(handler):
    Schedule('report', '@daily', handler)
    async with one_node(queue := Queue[int]()), working(queue, handler):
        assert (await queue.wait(await queue.put(1, keep=600))).result == 'a session'


@pytest.mark.asyncio
async def test_decorator_may_supply_the_argument_of_a_function_that_loads_schedules():
    load = with_session(lambda session: [Schedule(session, '0 0 29 2 *', print)])
    async with one_node(cron := Cron()):
        running = asyncio.create_task(cron.run(load, stop=(stop := asyncio.Event())))
        await until(cron.schedules)
        assert [*await cron.schedules()] == ['a session']
        stop.set()
        await running


def make_queue(_session):
    return Queue[int]()


make_decorated_queue = with_session(make_queue)


def test_decorator_may_supply_the_argument_of_a_state_machine():
    assert 'put' in load_state_machine(f'{__name__}:make_decorated_queue').processors
    with pytest.raises(ConfigError, match='callable without arguments'):
        load_state_machine(f'{__name__}:make_queue')


def mock_of(function):
    """Return a mock that claims to be a decorated function, but has no code to inspect."""
    return Mock(spec=traced(function), side_effect=function)


make_mocked_queue = mock_of(lambda: Queue[int]())  # noqa: PLW0108 - the mock needs a function


@pytest.mark.asyncio
async def test_mock_of_a_decorated_function_is_accepted():
    assert 'put' in load_state_machine(f'{__name__}:make_mocked_queue').processors
    job = mock_of(lambda _: asyncio.sleep(0, 'a result'))
    async with one_node(Queue[int]()) as cluster:
        assert await cluster.run_exclusively('job', job) == 'a result'


@pytest.mark.asyncio
@pytest.mark.skipif(sys.version_info < (3, 14), reason='annotations are evaluated at once')
async def test_function_whose_annotation_cannot_be_evaluated_is_accepted():
    @lru_cache
    def load() -> 'list[Schedule]' | None:
        return [Schedule('report', '0 0 29 2 *', print)]

    async with one_node(cron := Cron()):
        running = asyncio.create_task(cron.run(load, stop=(stop := asyncio.Event())))
        await until(cron.schedules)
        assert [*await cron.schedules()] == ['report']
        stop.set()
        await running
