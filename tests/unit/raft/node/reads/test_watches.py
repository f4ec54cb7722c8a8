"""Watches and conditional commands of a plain state machine."""

import asyncio
from time import perf_counter

import pytest

from consensual.raft import CommandHandler
from consensual.raft.errors import InvalidParameters, UnknownAction, UnknownQuery
from consensual.testing import Simulation


class Accounts:
    """Its sum is wrong while a command is being applied."""

    def __init__(self) -> None:
        self.reset()
        self.processors = {
            'add': self.add,
            'move': CommandHandler(self.move, when=lambda amount: self.left >= amount),
        }
        self.queries = {'sum': lambda _: self.left + self.right, 'slowly': asyncio.sleep}

    def add(self, amount: int) -> None:
        self.left += amount

    async def move(self, amount: int, *, context) -> int:
        self.left -= amount
        await asyncio.sleep(0.01)
        self.right += amount
        return context.index

    def reset(self) -> None:
        self.left = self.right = 0


def test_watch_never_sees_a_command_that_is_half_applied() -> None:
    async def collect(results) -> None:
        async for value in results:
            sums.append(value)  # noqa: PERF401 - the test reads them meanwhile

    with Simulation(Accounts, seed=1) as simulation:
        a, b, _ = simulation.start_cluster(3)
        sums = []
        b.call(collect(b.node.watch_query('sum')))
        moving = [b.execute_when('move', 2) for _ in range(3)]
        simulation.run(1)
        a.execute('add', 5).result()
        simulation.run(1)
        assert (sums, [each.is_done for each in moving]) == ([0, 5], [True, True, False])
        assert (moving[0].result() < moving[1].result(), b.machine.left) == (True, 1)


@pytest.mark.parametrize(
    ('call', 'error'),
    [
        (lambda node: anext(node.watch_query('other')), UnknownQuery),
        (lambda node: anext(node.watch_query('slowly', 1)), InvalidParameters),
        (lambda node: node.execute_when('add', 1), UnknownAction),
    ],
)
def test_what_cannot_be_waited_for_is_refused(call, error) -> None:
    with Simulation(Accounts, seed=1) as simulation:
        (node,) = simulation.start_cluster(1)
        with pytest.raises(error):
            node.call(call(node.node)).result()


@pytest.mark.parametrize('error', [asyncio.CancelledError, GeneratorExit])
def test_query_that_raises_a_base_exception_fails_only_its_own_watch(error) -> None:
    def fail(_):
        raise error

    def make() -> Accounts:
        accounts = Accounts()
        accounts.queries['fail'] = fail
        return accounts

    with Simulation(make, seed=1) as simulation:
        (node,) = simulation.start_cluster(1)
        moving = node.spawn('move', node.node.execute_when('move', 1))
        failing = node.call(anext(node.node.watch_query('fail')))
        simulation.run(1)
        node.execute('add', 1).result()
        simulation.run(1)
        assert (type(failing.error), moving.is_done) == (error, True)


def test_simulation_with_watches_does_not_depend_on_the_speed_of_the_machine() -> None:
    def count_steps(seconds: float) -> int:
        def compute(_) -> None:
            end = perf_counter() + seconds
            while perf_counter() < end:
                pass

        def make() -> Accounts:
            accounts = Accounts()
            accounts.queries['compute'] = compute
            return accounts

        with Simulation(make, seed=1) as simulation:
            (node,) = simulation.start_cluster(1)
            for number in range(6):
                node.call(anext(node.node.watch_query('compute', number)))
            simulation.run(1)
            return simulation.timeline.steps

    assert count_steps(0.006) == count_steps(0)


def test_condition_without_a_leader_is_not_checked_again_and_again() -> None:
    checks = []

    def make() -> Accounts:
        accounts = Accounts()
        accounts.processors['never'] = CommandHandler(accounts.add, when=checks.append)
        return accounts

    with Simulation(make, seed=1) as simulation:
        node, *_ = simulation.start_cluster(3)
        waiting = node.spawn('never', node.node.execute_when('never', 1))
        simulation.isolate(node.name)
        simulation.run(10)
        checks.clear()
        simulation.run(10)
        assert (len(checks) <= 2, waiting.is_done) == (True, False)
