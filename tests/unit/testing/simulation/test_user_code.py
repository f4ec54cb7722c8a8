"""Errors in the processors, queries and coroutines of a user reach the caller of the simulation."""

import asyncio
import logging
import sys
import time
from collections import defaultdict
from datetime import date
from itertools import count
from typing import Any

import pytest

from consensual.raft.commands.parameters import SIZE_LIMIT
from consensual.raft.errors import ClusterForming, TooLarge
from consensual.testing import Simulation, settle
from tests.support.adder import Adder
from tests.unit.simulation.ledger import broken_invariants


def test_query_may_raise_any_error(simulation: Simulation) -> None:
    with pytest.raises(LookupError):
        simulation['n1'].query('broken').result()
    assert broken_invariants(simulation) == set()


def test_query_that_changes_the_state_is_found() -> None:
    """Only the node that answered the query has another state, and no command comes after it."""

    class Scores(Adder):
        def __init__(self) -> None:
            super().__init__()
            self.scores = defaultdict[str, int](int)
            self.queries = {'score': lambda name: self.scores[name]}  # adds missing names

        def snapshot(self) -> Any:
            return dict(self.scores)

    simulation = Simulation(Scores)
    simulation.start_cluster(3)
    simulation['n1'].execute('add', 1).result()
    assert simulation['n2'].query('score', 'Ann').result() == 0
    settle(simulation)
    assert [broken.text for broken in simulation.broken] == [
        'n2 has the state {"Ann":0}, but after the last command it was {}: only commands may '
        'change the state, not queries'
    ]
    simulation.close()


def test_spawned_coroutine_may_raise_any_error(simulation: Simulation) -> None:
    async def fail() -> None:
        assert await simulation['n1'].node.execute('add', 1) == 1
        raise LookupError('mine')

    with pytest.raises(LookupError, match='mine'):
        simulation['n1'].spawn('mine', fail()).result()
    assert broken_invariants(simulation) == set()


def test_pytest_fail_in_a_spawned_coroutine_reaches_the_caller(
    simulation: Simulation,
) -> None:
    async def fail() -> None:
        pytest.fail('inside')

    with pytest.raises(pytest.fail.Exception, match='inside'):
        simulation['n1'].spawn('mine', fail()).result()


def test_processor_may_raise_cancelled_error() -> None:
    def cancel(_: Any) -> None:
        raise asyncio.CancelledError

    with Simulation(lambda: {'cancel': cancel}) as simulation:
        simulation.start_cluster(3)
        call = simulation['n2'].execute('cancel')
        assert simulation.run_until(lambda: call.is_done)
        assert type(call.error).__name__ == 'ProcessorFailed'


def test_parameters_may_be_changed_after_a_call() -> None:
    parameters = [1]
    with Simulation(lambda: {'sum': sum}) as simulation:
        simulation.start_cluster(3)
        call = simulation['n1'].execute('sum', parameters)
        parameters.append(5)
        assert call.result() == 1


def test_result_cannot_be_called_inside_the_simulation(
    simulation: Simulation,
) -> None:
    async def call_result() -> Any:
        return simulation['n2'].execute('add', 1).result()

    with pytest.raises(RuntimeError, match='await'):
        simulation['n1'].spawn('call_result', call_result()).result()


def test_unfinished_generator_is_closed_in_its_own_process(simulation: Simulation) -> None:
    closed: list[object] = []

    async def numbers() -> Any:
        try:
            for number in range(3):
                yield number
        finally:
            closed.append(asyncio.get_running_loop())

    async def leave_loop() -> None:
        async for _ in numbers():
            break
        await asyncio.sleep(0.1)

    simulation['n1'].spawn('leave_loop', leave_loop()).result()
    assert closed == [simulation['n1'].node.loop]


def test_spawned_coroutine_may_crash_its_own_node(simulation: Simulation) -> None:
    async def crash() -> None:
        simulation['n1'].crash()

    call = simulation['n1'].spawn('crash', crash())
    simulation.run(1.0)
    assert call.is_done
    assert not simulation['n1'].is_up
    assert broken_invariants(simulation) == set()


def test_clock_of_a_log_record_is_not_named_as_the_cause_of_a_difference() -> None:
    """Each log record has a time. A command may write one."""
    numbers = count()

    def make_machine() -> dict[str, Any]:
        def log(_: Any) -> int:
            logging.getLogger(__name__).warning('applied')
            return next(numbers)

        return {'log': log}

    simulation = Simulation(make_machine)
    simulation.start_cluster(2)[0].execute('log').result()
    simulation.run(1.0)
    simulation.close()
    assert [broken.text.partition('on the first node')[2] for broken in simulation.broken] == [
        ' that applied it'
    ]


@pytest.mark.skipif(sys.platform == 'win32', reason='Windows has no time.tzset')
def test_command_that_uses_the_date_of_its_host_is_found() -> None:
    """All nodes run on the same day here, so each has another time zone."""
    time_zone = time.tzname

    def make_machine() -> dict[str, Any]:
        return {'today': lambda _: str(date.today())}  # noqa: DTZ011

    simulation = Simulation(make_machine)
    simulation.start_cluster(2)[0].execute('today').result()
    simulation.run(1.0)
    simulation.close()
    assert broken_invariants(simulation) == {'applied_is_the_same_everywhere'}
    assert time.tzname == time_zone


# The attributes of a processor


def make_processors(**attributes: Any) -> dict[str, Any]:
    def count_items(items: Any) -> int:
        return len(items)

    vars(count_items).update(attributes)
    return {'count': count_items}


def refuse() -> None:
    raise ClusterForming('not now')


@pytest.mark.parametrize(
    ('attributes', 'error'),
    [({'check': refuse}, ClusterForming), ({'size_limit': 2000}, TooLarge)],
)
def test_simulated_node_refuses_a_command_that_a_real_one_refuses(
    attributes: dict[str, Any], error: type[Exception]
) -> None:
    with Simulation(lambda: make_processors(**attributes)) as simulation:
        [node] = simulation.start_cluster(1)
        with pytest.raises(error):
            node.execute('count', 'x' * 100_000).result()


def test_processor_may_have_a_higher_size_limit() -> None:
    with Simulation(lambda: make_processors(size_limit=2 * SIZE_LIMIT)) as simulation:
        [node] = simulation.start_cluster(1)
        assert node.execute('count', 'x' * SIZE_LIMIT).result() == SIZE_LIMIT


def test_processor_may_replace_missing_parameters() -> None:
    """The log has the same text for both calls, so the checker must count them as one command."""
    with Simulation(lambda: make_processors(empty='[1,2]')) as simulation:
        [node] = simulation.start_cluster(1)
        assert node.execute('count').result() == node.execute('count', [1, 2]).result() == 2
