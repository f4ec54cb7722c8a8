"""A coroutine that nobody awaits is an error. It never counts as a true value, or as work done."""

import asyncio
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any

import pytest

from consensual import (
    ConsensualError,
    InvalidParameters,
    after_migration,
    command,
    direct,
    metrics,
    query,
    with_timeout,
)
from consensual.collections import Counter, Set
from consensual.objects.machine import ObjectMachine
from consensual.raft import CommandHandler
from consensual.raft.commands.conditional import CONDITIONAL
from consensual.raft.errors import ProcessorFailed, WaitingInsideProcessor
from consensual.testing import Simulation
from tests.support.cluster import make_nodes, urls_of
from tests.support.objects.clusters import blocking_node, one_node
from tests.support.objects.migrating import back_up, migrate

ADVICE = r'write direct\(….contains\)'

DROPS_COROUTINE = pytest.mark.filterwarnings('ignore:coroutine .* was never awaited')


async def refuse(*_: object) -> bool:
    return False


@dataclass
class Site:
    admins: Set[str] = field(default_factory=Set[str])
    visits: int = 0

    @query
    def role(self, user: str) -> str:
        return 'admin' if self.admins.contains(user) else 'guest'

    @query
    def hurried_role(self, user: str) -> str:
        return 'admin' if with_timeout(self.admins.contains, 1)(user) else 'guest'

    @query
    def role_after_direct(self, user: str) -> str:
        direct(self.admins.contains)(user)
        return 'admin' if self.admins.contains(user) else 'guest'

    @query
    def correct_role(self, user: str) -> str:
        return 'admin' if direct(self.admins.contains)(user) else 'guest'

    @command(when=lambda self, user: not self.admins.contains(user))
    def visit(self, user: str) -> None:  # noqa: ARG002
        self.visits += 1

    @command(when=lambda self: refuse(self))  # noqa: PLW0108 - hides that it is async
    def async_when(self) -> None:
        self.visits += 1

    @command(when=lambda _: False, unless=lambda self: refuse(self))  # noqa: PLW0108
    def async_unless(self) -> None:
        self.visits += 1

    @command(when=lambda self: direct(self.hurried_role)('ann') == 'admin')
    def hurried_visit(self) -> None:
        self.visits += 1


@pytest.mark.asyncio
@pytest.mark.looptime
@pytest.mark.parametrize(
    'call',
    [
        lambda cluster: cluster.state.role('ann'),
        lambda cluster: cluster.state.hurried_role('ann'),
        lambda cluster: cluster.state.role_after_direct('ann'),
        lambda cluster: anext(cluster.watch(cluster.state.role, 'ann')),
        lambda cluster: direct(cluster.state.role)('ann'),
        lambda cluster: with_timeout(cluster.state.visit, 1)('ann'),
    ],
)
async def test_query_in_a_query_or_condition_names_the_direct_form(call: Any) -> None:
    async with one_node(Site()) as cluster:
        with pytest.raises(WaitingInsideProcessor, match=ADVICE):
            await call(cluster)
        assert await cluster.state.correct_role('ann') == 'guest'


@pytest.mark.parametrize('name', ['role', 'visit'])
def test_client_gets_that_advice(name: str) -> None:
    with Simulation(Site, seed=1, is_traced=False) as simulation:
        simulation.start_cluster(1)
        client = simulation.client()
        method = with_timeout(getattr(client.object(Site), name), 1)
        with pytest.raises((WaitingInsideProcessor, ProcessorFailed), match=ADVICE):
            client.call(method('ann')).result()


@pytest.mark.asyncio
@pytest.mark.looptime
async def test_query_in_metrics_is_a_problem() -> None:
    class Measured(Site):
        @metrics
        def measure(self, _: float) -> Any:
            return [] if self.admins.contains('ann') else ()

    async with one_node(Measured()) as cluster:
        (problem,) = cluster.node.measure_parts()
        assert 'direct(….contains)' in problem.text


@pytest.mark.asyncio
@pytest.mark.parametrize('is_eager', [False, True] if sys.version_info >= (3, 12) else [False])
async def test_other_tasks_and_threads_use_the_cluster_while_a_query_runs(is_eager: bool) -> None:
    calls = []

    async def read(page: Any) -> bool:
        return await page.admins.contains('ann')

    @dataclass
    class Page(Site):
        hits: Counter = field(default_factory=Counter)

        @query
        def show(self) -> None:
            options = {'eager_start': True} if is_eager else {}
            calls.append(asyncio.create_task(self.hits.add(1)))
            calls.append(asyncio.Task(read(self), loop=asyncio.get_running_loop(), **options))
            with ThreadPoolExecutor() as pool:
                calls.append(pool.submit(self.admins.contains, 'ann').result())

    async with one_node(Page()) as cluster:
        await cluster.state.show()
        assert await asyncio.gather(*calls) == [1, False, False]


@pytest.mark.asyncio
@pytest.mark.looptime
@pytest.mark.parametrize('name', ['when', 'unless'])
async def test_call_is_refused_if_its_condition_returns_a_coroutine(name: str) -> None:
    async with one_node(Site()) as cluster:
        with pytest.raises(InvalidParameters, match=f'`{name}` has returned a coroutine'):
            await getattr(cluster.state, f'async_{name}')()
        assert cluster.state.visits == 0


@DROPS_COROUTINE
@pytest.mark.asyncio
@pytest.mark.looptime
@pytest.mark.parametrize('name', ['async_when', 'async_unless', 'hurried_visit'])
async def test_entry_with_such_a_condition_is_applied_as_by_earlier_releases(name: str) -> None:
    async with one_node(Site()) as cluster:
        await cluster.node.execute(name + CONDITIONAL, {})
        assert cluster.state.visits == 1


@pytest.mark.parametrize('every', [None, 0.001])
def test_blocking_job_that_returns_a_coroutine_is_refused(every: float | None) -> None:
    tokens = []

    def job(token: int) -> object:
        if tokens:
            pytest.fail('the first run has counted as complete')
        tokens.append(token)
        return refuse()

    with blocking_node() as cluster:
        with pytest.raises(InvalidParameters, match="job 'report' has returned a coroutine"):
            cluster.run_exclusively('report', job, every=every)
        assert cluster.run_exclusively('report', lambda _: 'done') == 'done'


@DROPS_COROUTINE
def test_snapshot_does_not_count_as_restored_by_an_async_method() -> None:
    class Own(Counter):
        restore = refuse

        def snapshot(self) -> int:
            return 1

    machine = ObjectMachine(Own())
    with pytest.raises(InvalidParameters, match=r'Own.restore\(\) has returned a coroutine'):
        machine.restore(machine.snapshot())


def test_simulation_does_not_take_a_coroutine_for_a_met_condition() -> None:
    with Simulation(Site, seed=1) as simulation, pytest.raises(InvalidParameters):
        simulation.run_until(refuse)


def generate(*_: object) -> Any:
    yield


async def generate_slowly(*_: object) -> Any:
    yield


class Generating:
    __call__ = generate


def pass_as(place: str, function: Any) -> None:
    """Give a node that function, in one of the places where it needs an ordinary one."""
    machine = SimpleNamespace(processors={}, reset=list, snapshot=list, restore=list)
    if place in ('reset', 'restore'):
        setattr(machine, place, function)
    elif place == 'processor':
        machine.processors['add'] = function
    elif place != 'written':
        machine.processors['add'] = CommandHandler(repr, **{place: function})
    (node,) = make_nodes(urls_of('a'), state_machine=machine)
    node.observe(SimpleNamespace(**{place: function}))


@pytest.mark.parametrize('function', [refuse, generate, generate_slowly, Generating()])
@pytest.mark.parametrize(
    'place', ['processor', 'check', 'validate', 'when', 'unless', 'reset', 'restore', 'written']
)
def test_function_that_would_never_run_is_refused_at_once(place: str, function: Any) -> None:
    if (place, function) == ('processor', refuse):
        pass_as(place, function)  # a processor may be async
        return
    with pytest.raises(InvalidParameters, match=f'{place}.* would never run'):
        pass_as(place, function)


@pytest.mark.asyncio
@pytest.mark.looptime
@pytest.mark.parametrize('function', [refuse, generate])
@pytest.mark.parametrize('name', ['check', 'validate'])
async def test_command_is_refused_if_its_check_has_not_run(name: str, function: Any) -> None:
    added: list[int] = []
    handler = CommandHandler(added.append, **{name: lambda *_: function()})
    (node,) = make_nodes(urls_of('a'), processors={'add': handler})
    async with node:
        await node.solo()
        with pytest.raises(InvalidParameters, match=f"`{name}` of 'add' has returned a"):
            await node.execute('add', 1)
    assert added == []


@pytest.mark.asyncio
@pytest.mark.looptime
async def test_timer_whose_validation_has_not_run_is_set_as_by_earlier_releases() -> None:
    processors = {
        'add': CommandHandler(repr, validate=lambda _: generate()),
        'later': lambda _, *, context: context.call_later(60, 'add', 1),
    }
    (node,) = make_nodes(urls_of('a'), processors=processors)
    async with node:
        await node.solo()
        await node.execute('later')
        assert node.overview().timers == 1


@pytest.mark.asyncio
@pytest.mark.looptime
@pytest.mark.parametrize('function', [refuse, generate])
@pytest.mark.parametrize('name', ['reset', 'restore'])
async def test_node_stops_if_a_method_of_its_machine_has_not_run(name: str, function: Any) -> None:
    machine = SimpleNamespace(processors={}, reset=list, snapshot=list, restore=list)
    setattr(machine, name, lambda *_: function())
    (node,) = make_nodes(urls_of('a'), state_machine=machine)

    async def reset_and_restore() -> None:
        await node.solo()
        backup = await node.operations.back_up()
        await node.operations.leave()
        await node.operations.reset()
        await node.operations.restore(backup)

    async with node:
        with pytest.raises(ConsensualError, match=rf'{name}\(\) has returned a'):
            await reset_and_restore()
        assert node.status.failure is not None


@pytest.mark.asyncio
@pytest.mark.looptime
async def test_migration_fails_if_a_hook_returns_a_coroutine(tmp_path: Any) -> None:
    class Checked(Counter):
        @after_migration
        def check(self, _: object) -> object:
            return refuse()

    async with one_node(Counter()) as cluster:
        await back_up(cluster, tmp_path)
    with pytest.raises(ValueError, match='check has returned a coroutine'):
        migrate(tmp_path, Checked())


@pytest.mark.asyncio
@pytest.mark.looptime
async def test_warning_of_a_dropped_call_names_the_method() -> None:
    async with one_node(site := Site()) as cluster:
        proxy = cluster.object(Site)
        for add in site.admins.add, proxy.admins.add, with_timeout(site.admins.add, 1):
            with pytest.warns(RuntimeWarning, match=r"coroutine 'Set\.add' was never awaited"):
                add('ann')
