"""A part that an upgrade adds starts with the values that its factory passes."""

from dataclasses import dataclass, field

import pytest

from consensual import command
from consensual.collections import Queue
from tests.unit.objects.deployments import call, kill_all, problems, running, stop_all


@dataclass
class Limiter:
    limit: int = 1000
    names: list[str] = field(default_factory=list)

    @command
    def take(self) -> None:
        self.limit -= 1


class Mails(Queue[str]):
    pass


@dataclass
class Before:
    count: int = 0

    @command
    def add(self) -> None:
        self.count += 1


def with_part(cls, **arguments):
    @dataclass
    class After(Before):
        part: cls = field(default_factory=lambda: cls(**arguments))

    return After


def deploy(simulation, cls):
    stop_all(simulation)
    for node in simulation:
        node.restart_with(cls)
    simulation.run(10)


@pytest.mark.parametrize(
    ('cls', 'name', 'value'),
    [(Limiter, 'limit', 1), (Limiter, 'names', ['a']), (Mails, 'max_size', 5)],
)
def test_added_part_has_the_arguments_of_its_factory(cls, name, value):
    with running(Before) as simulation:
        call(simulation, 'add')

        deploy(simulation, with_part(cls, **{name: value}))

        assert [getattr(node.machine.part, name) for node in simulation] == [value] * 3


@pytest.mark.parametrize('first', [{}, {'limit': 7}], ids=['class default', 'argument'])
def test_later_edit_of_the_factory_does_not_change_the_past(first):
    with running(Before) as simulation:
        call(simulation, 'add')
        deploy(simulation, with_part(Limiter, **first))
        simulation.leader.call(simulation.leader.machine.part.take()).result()

        kill_all(simulation, with_part(Limiter, limit=3))  # so that the nodes replay the upgrade

        remaining = first.get('limit', 1000) - 1
        assert [node.machine.part.limit for node in simulation] == [remaining] * 3
        assert [problems(node) for node in simulation] == [[]] * 3
