"""Watches and conditional commands of a plain state machine."""

import asyncio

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
