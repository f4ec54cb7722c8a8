"""Other processes apply a command with its feature flags and its protocol version."""

import random
from dataclasses import dataclass

import pytest

from consensual import InvalidParameters, command, context
from consensual.raft.records import RELEASE
from consensual.testing import CopiesDiffer, Simulation, check_commands
from consensual.testing.hash_order import find_difference

pytestmark = pytest.mark.more


def is_new(context):
    return 'new' in context.changes and context.protocol_version == RELEASE


@dataclass
class Lottery:
    draws: int = 0

    @command
    def draw(self) -> float:
        """Only the repetition of a call goes wrong."""
        self.draws += 1
        return random.random() if self.draws > 1 and is_new(context()) else 0.0


@pytest.mark.parametrize('option', ['changes', 'retired'])
def test_check_commands_repeats_calls_with_the_flags(option):
    with pytest.raises(CopiesDiffer):
        check_commands(Lottery, ['draw'], **{option: ['new']})


@pytest.mark.parametrize('option', ['changes', 'retired'])
def test_check_commands_refuses_a_name_in_place_of_a_list(option):
    with pytest.raises(InvalidParameters, match='pass a list'):
        check_commands(Lottery, ['draw'], **{option: 'new'})


def make_handlers():
    return {'hash': lambda text, *, context: hash(text) if is_new(context) else 0}


def replay(changes):
    with Simulation(make_handlers, changes=changes) as simulation:
        simulation.start_cluster(1)[0].execute('hash', 'text').result()
    return find_difference()


def test_simulation_without_flags_does_not_hide_the_same_one_with_flags():
    assert replay([]) is None
    assert 'does not do the same on every node' in replay(['new'])
