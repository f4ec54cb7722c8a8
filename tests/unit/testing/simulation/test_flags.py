"""A simulation runs with the flags of production, and so does each replay of its commands."""

from contextlib import closing
from dataclasses import dataclass
from typing import Generic, TypeVar

import pytest

from consensual import command, context
from consensual.raft.errors import ProgramOutdated
from consensual.raft.records import RELEASE
from consensual.testing import Simulation, settle
from consensual.testing.strategies import Setup

T = TypeVar('T')


@dataclass
class Shop:
    @command
    def list_flags(self) -> list[str]:
        return sorted(context().changes & {'new', 'old', 'next'})


def flags_on(node):
    return node.call(node.machine.list_flags()).result()


def test_node_that_is_added_later_has_the_flags(cluster):
    simulation = cluster(Shop, nodes=1, changes=['new'], retired=['old'])
    added = simulation.add('n2')
    assert simulation['n1'].attach_nodes('n2').result() is None
    assert flags_on(added) == ['new', 'old']


def test_generated_cluster_has_the_flags():
    with Setup(0, ('n1',), 0.0, 10).simulate(Shop, changes=['new']) as simulation:
        assert flags_on(simulation['n1']) == ['new']


def test_restart_with_defaults_to_the_flags_of_the_simulation(cluster):
    simulation = cluster(Shop, nodes=1, changes=['new'], retired=['old'])
    node = simulation['n1']
    node.restart_with(Shop, changes=['new', 'next'], hold=True).result()
    node.restart_with(Shop).result()
    simulation.run(2)
    assert flags_on(node) == ['new', 'old']


def test_restart_with_can_drop_a_flag_of_the_simulation(cluster):
    node = cluster(Shop, nodes=1, changes=['new'])['n1']
    flags_on(node)
    with pytest.raises(ProgramOutdated, match='new'):
        node.restart_with(Shop, changes=()).result()


class Forgetful:
    """Counts only with a flag and the latest protocol version. Its snapshots lack the count."""

    def __init__(self):
        self.reset()
        self.processors = {'argument': self.count_if_new, 'function': self.ask_for_context}

    def ask_for_context(self, _):
        return self.count_if_new(None, context=context())

    def count_if_new(self, _, *, context):
        self.count += 'new' in context.changes and context.protocol_version == RELEASE
        return self.count

    def reset(self):
        self.count = 0

    def snapshot(self):
        return None

    def restore(self, _):
        self.reset()


class GenericForgetful(Forgetful, Generic[T]):
    pass


@pytest.mark.parametrize(
    ('make', 'action'),
    [(Forgetful, 'argument'), (Forgetful, 'function'), (GenericForgetful[int], 'argument')],
)
def test_settle_replays_with_the_flags_and_the_protocol_version(make, action):
    with closing(Simulation(make, changes=['new'])) as simulation:
        simulation.start_cluster(1)[0].execute(action).result()
        settle(simulation)
        assert [each.invariant for each in simulation.broken] == ['restored_is_what_was_taken']
