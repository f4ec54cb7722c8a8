"""A simulation fails at its end on an error that the test has not read, unless it is an outcome."""

import asyncio
import traceback
from collections.abc import Callable, Coroutine, Iterator
from contextlib import closing, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from consensual import ProcessorFailed, command, context, query
from consensual.collections import Queue, Retry
from consensual.testing import (
    ClientRequest,
    Clients,
    InvariantsBroken,
    SimulatedNode,
    Simulation,
    is_from_fault,
)

MISTAKES = [AssertionError, AttributeError, NameError, TypeError, UnboundLocalError]
CLASSES = {cls.__name__: cls for cls in (*MISTAKES, KeyError)}


@dataclass
class Shop:
    """Each method raises the exception whose name it gets."""

    jobs: Queue[str] = field(default_factory=Queue[str])

    @command
    def sell(self, name: str) -> None:
        raise CLASSES[name]('planted')

    @command(raises=(KeyError, TypeError))
    def refuse(self, name: str) -> None:
        raise CLASSES[name]('planted')

    @command
    def plan(self, name: str, is_declared: bool = False) -> None:
        context().call_later(0.1, self.refuse if is_declared else self.sell, name)

    @query
    def look(self, name: str) -> None:
        raise CLASSES[name]('planted')

    @query(raises=(KeyError, TypeError))
    def deny(self, name: str) -> None:
        raise CLASSES[name]('planted')


Start = Callable[[Simulation[Shop], str], Any]


@pytest.fixture(autouse=True)
def _keep_traces(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv('CONSENSUAL_TRACES', str(tmp_path))


@pytest.fixture(name='simulation')
def start_node() -> Iterator[Simulation[Shop]]:
    with closing(Simulation(Shop, is_traced=False)) as simulation:
        simulation.start_cluster(1)
        yield simulation


async def fail(name: str) -> None:
    raise CLASSES[name]('planted')


def on_node(use: Callable[[Shop, str], Coroutine[Any, Any, Any]]) -> Start:
    return lambda simulation, name: simulation['n1'].call(use(simulation['n1'].machine, name))


def on_client(use: Callable[[Shop, str], Coroutine[Any, Any, Any]]) -> Start:
    def start(simulation: Simulation[Shop], name: str) -> Any:
        client = simulation.client()
        return client.call(use(client.object(Shop), name))

    return start


def keep_task(process: Any, name: str) -> 'asyncio.Task[None]':
    async def start() -> 'asyncio.Task[None]':
        task = asyncio.create_task(fail(name))
        await asyncio.wait([task])
        return task

    task: asyncio.Task[None] = process.call(start()).result()
    return task


def keep_task_and_crash(simulation: Simulation[Shop], name: str) -> object:
    task = keep_task(simulation['n1'], name)
    simulation['n1'].restart()
    return task


def keep_task_and_cancel(simulation: Simulation[Shop], name: str) -> None:
    keep_task(simulation['n1'], name).cancel()  # and forget it


def run_job(simulation: Simulation[Shop], name: str) -> None:
    node = simulation['n1']
    node.call(node.machine.jobs.put(name))
    node.spawn('worker', node.machine.jobs.work(fail, retry=Retry(attempts=1)))


def run_exclusively(simulation: Simulation[Shop], name: str) -> None:
    simulation.client(main=lambda client: client.run_exclusively('job', lambda _: fail(name)))


def send_by_clients(simulation: Simulation[Shop], name: str) -> None:
    Clients(simulation, lambda _: ClientRequest('sell', {'name': name}))


async def sell_in_a_group(shop: Shop, name: str) -> None:
    async with asyncio.TaskGroup() as group:
        group.create_task(shop.sell(name))


async def sell_and_wrap(shop: Shop, name: str) -> None:
    try:
        await shop.sell(name)
    except ProcessorFailed as error:
        raise RuntimeError('planted') from error


NO_OUTCOMES: dict[str, Start] = {
    'call': lambda simulation, name: simulation['n1'].call(fail(name)),
    'spawn': lambda simulation, name: simulation['n1'].spawn('worker', fail(name)),
    'call of a client': lambda simulation, name: simulation.client().call(fail(name)),
    'kept task': lambda simulation, name: keep_task(simulation['n1'], name),
    'kept task of a client': lambda simulation, name: keep_task(simulation.client(), name),
    'timer': on_node(lambda shop, name: shop.plan(name)),
    'query': on_node(lambda shop, name: shop.look(name)),
    'query by name': lambda simulation, name: simulation['n1'].query('look', {'name': name}),
    'query of a client': on_client(lambda shop, name: shop.look(name)),
}
OUTCOMES: dict[str, Start] = {
    'command': on_node(lambda shop, name: shop.sell(name)),
    'command of a client': on_client(lambda shop, name: shop.sell(name)),
    'command in a task group': on_node(sell_in_a_group),
    'command as a cause': on_node(sell_and_wrap),
    'execute': lambda simulation, name: simulation['n1'].execute('sell', {'name': name}),
    'enqueue': lambda simulation, name: simulation['n1'].enqueue('sell', {'name': name}),
    'Clients': send_by_clients,
    'job': run_job,
    'exclusive job': run_exclusively,
    'task of a crashed process': keep_task_and_crash,
    'cancelled task': keep_task_and_cancel,
}
DECLARED: dict[str, Start] = {
    'command': on_node(lambda shop, name: shop.refuse(name)),
    'command of a client': on_client(lambda shop, name: shop.refuse(name)),
    'execute': lambda simulation, name: simulation['n1'].execute('refuse', {'name': name}),
    'query': on_node(lambda shop, name: shop.deny(name)),
    'query of a client': on_client(lambda shop, name: shop.deny(name)),
    'timer': on_node(lambda shop, name: shop.plan(name, is_declared=True)),
}


def report_of(simulation: Simulation[Any]) -> str:
    """Run a simulation for a second, and close it; return the traceback of its error, or ''."""
    simulation.run(1)
    try:
        simulation.close()
    except Exception as error:  # noqa: BLE001 - its class is that of the unread error
        return ''.join(traceback.format_exception(error))
    return ''


@pytest.mark.parametrize('start', NO_OUTCOMES.values(), ids=NO_OUTCOMES)
def test_any_error_of_a_call_a_task_or_a_timer_fails_the_test(
    simulation: Simulation[Shop], start: Start
) -> None:
    _kept = start(simulation, 'KeyError')
    report = report_of(simulation)
    assert 'KeyError' in report
    assert 'never read' in report


@pytest.mark.parametrize('name', ['AttributeError', 'KeyError'])
@pytest.mark.parametrize('start', OUTCOMES.values(), ids=OUTCOMES)
def test_only_a_mistake_fails_the_test_where_raising_is_an_outcome(
    simulation: Simulation[Shop], start: Start, name: str
) -> None:
    _kept = start(simulation, name)
    report = report_of(simulation)
    assert (name in report, bool(report)) == (name == 'AttributeError',) * 2
    assert simulation.broken == []


@pytest.mark.parametrize('mistake', MISTAKES)
def test_failed_assert_and_each_kind_of_typo_is_a_mistake(
    simulation: Simulation[Shop], mistake: type[Exception]
) -> None:
    OUTCOMES['command'](simulation, mistake.__name__)
    assert mistake.__name__ in report_of(simulation)


@pytest.mark.parametrize('name', ['KeyError', 'TypeError'])
@pytest.mark.parametrize('start', DECLARED.values(), ids=DECLARED)
def test_declared_exception_fails_no_test(
    simulation: Simulation[Shop], start: Start, name: str
) -> None:
    call = start(simulation, name)
    assert report_of(simulation) == ''
    assert name in repr([call.error, simulation.handler_errors])


def test_own_error_is_not_declared_although_its_cause_has_the_same_class(
    simulation: Simulation[Shop],
) -> None:
    async def translate(shop: Shop) -> None:
        try:
            await shop.refuse('KeyError')
        except KeyError as error:
            raise KeyError('translated') from error

    simulation['n1'].call(translate(simulation['n1'].machine))
    assert 'translated' in report_of(simulation)


def test_misspelt_action_fails_the_test(simulation: Simulation[Shop]) -> None:
    simulation['n1'].execute('sel')
    assert 'UnknownAction' in report_of(simulation)


READERS: dict[str, tuple[Start, Callable[[Simulation[Shop], Any], object]]] = {
    'call.error': (NO_OUTCOMES['call'], lambda _, call: call.error),
    'call.result()': (OUTCOMES['enqueue'], lambda _, call: call.result()),
    'task.exception()': (NO_OUTCOMES['kept task'], lambda _, task: task.exception()),
    'simulation.handler_errors': (NO_OUTCOMES['timer'], lambda run, _: run.handler_errors),
}


@pytest.mark.parametrize('is_read', [False, True])
@pytest.mark.parametrize('advice', READERS)
def test_advice_in_the_error_makes_the_test_pass(
    simulation: Simulation[Shop], advice: str, *, is_read: bool
) -> None:
    start, read = READERS[advice]
    started = start(simulation, 'TypeError')
    simulation.run(1)
    if is_read:
        read(simulation, started)
    report = report_of(simulation)
    assert (f'read `{advice}`' in report, bool(report)) == (not is_read,) * 2


@pytest.mark.parametrize('kind', ['call', 'timer'])
def test_reading_before_the_error_does_not_count(simulation: Simulation[Shop], kind: str) -> None:
    call = NO_OUTCOMES[kind](simulation, 'KeyError')
    assert (call.error, simulation.handler_errors) == (None, [])
    assert 'KeyError' in report_of(simulation)


def test_error_of_enqueue_is_not_read_by_its_empty_error(simulation: Simulation[Shop]) -> None:
    call = OUTCOMES['enqueue'](simulation, 'TypeError')
    simulation.run(1)
    assert call.error is None
    assert 'TypeError' in report_of(simulation)


def test_faults_and_cancellations_fail_no_test() -> None:
    with closing(Simulation(Shop, timeout=0.2)) as simulation:
        node = simulation.start_cluster(2)[0]
        simulation.isolate(node)
        timed_out = node.call(node.machine.jobs.put('a'))
        cancelled = node.spawn('worker', asyncio.sleep(60))
        crashed = node.spawn('worker', asyncio.sleep(60))
        cancelled.cancel()
        simulation.run(1)
        node.crash()
    assert is_from_fault(timed_out.error)
    assert is_from_fault(crashed.error)
    assert cancelled.is_cancelled


def test_error_that_a_crash_keeps_from_its_handler_fails_no_test(
    simulation: Simulation[Shop],
) -> None:
    node: SimulatedNode[Shop] = simulation['n1']

    async def look() -> None:
        with suppress(KeyError):
            await node.machine.look('KeyError')

    call = node.call(look())
    history = simulation.history
    assert simulation.run_until(lambda: 'planted' in repr(list(history)))
    assert not call.is_done
    node.crash()
    assert report_of(simulation) == ''


def test_error_of_a_job_keeps_its_traceback(simulation: Simulation[Shop]) -> None:
    run_job(simulation, 'TypeError')
    assert ', in fail\n' in report_of(simulation)


def test_end_of_the_block_raises_the_first_error_with_the_seed_and_ends_the_nodes() -> None:
    simulation = Simulation(Shop, seed=7)
    node = simulation.start_cluster(1)[0]
    node.spawn('first', fail('KeyError'))
    node.spawn('second', fail('TypeError'))
    simulation.run(0.1)
    with pytest.raises(KeyError) as raised, simulation:
        pass
    origin, count, replay = raised.value.__notes__
    assert 'n1: first' in origin
    assert count.startswith('2 errors')
    assert replay.startswith('seed 7; ')
    assert not node.is_up
    simulation.close()


def test_unread_error_is_a_note_of_another_failure(simulation: Simulation[Shop]) -> None:
    simulation['n1'].call(fail('KeyError'))
    simulation.run(0.1)
    with pytest.raises(ZeroDivisionError, match=r'also unread: KeyError'), simulation:
        raise ZeroDivisionError


def test_unread_error_hides_no_broken_invariant() -> None:
    simulation = Simulation(Shop)
    simulation.start_cluster(1)[0].call(fail('KeyError'))
    simulation.run(0.1)
    with pytest.raises(InvariantsBroken), simulation:
        simulation.world.checker.report('no_node_fails', 'a failure')
    simulation.close()


def test_unwatched_simulation_ignores_unread_errors() -> None:
    simulation = Simulation(Shop, is_watched=False)
    keep = keep_task(simulation.start_cluster(1)[0], 'TypeError')
    call = simulation['n1'].call(fail('TypeError'))
    assert report_of(simulation) == ''
    assert keep.exception() is not None
    assert call.error is not None
