"""A protocol version that cannot be activated does not make the members compare without end."""

from contextlib import contextmanager

import pytest

from consensual.raft import RELEASE
from consensual.testing import Simulation
from tests.support.objects.clusters import use_protocol

pytestmark = pytest.mark.more


class Register:
    def __init__(self):
        self.value = 0
        self.captures = 0
        self.processors = {'set': self.restore}

    def reset(self):
        self.value = 0

    def snapshot(self):
        self.captures += 1
        return self.value

    def restore(self, value):
        self.value = value


@contextmanager
def upgraded(monkeypatch):
    """Yield a cluster whose new protocol version is due in ten seconds, and a follower."""
    use_protocol(monkeypatch, RELEASE - 1)
    with Simulation(Register, heartbeat=0.5, is_watched=False, is_traced=False) as simulation:
        simulation.start_peers(3)[0].execute('set', 0, timeout=20).result()
        monkeypatch.undo()
        monkeypatch.setattr('consensual.raft.core.upgrades.UPGRADE_DELAY', 20)
        for node in simulation:
            node.restart()
        simulation.run(10)
        yield simulation, next(node for node in simulation if node is not simulation.leader)


def test_no_state_is_captured_while_a_voter_is_down(monkeypatch):
    with upgraded(monkeypatch) as (simulation, follower):
        follower.crash()
        simulation.run(60)
        assert simulation.leader.machine.captures == 1  # the check at its start
        follower.restart()
        simulation.run(25)
        assert follower.status.protocol_version == RELEASE


def test_differing_states_are_compared_ever_more_rarely_but_an_operator_need_not_wait(monkeypatch):
    with upgraded(monkeypatch) as (simulation, follower):
        follower.machine.value = 1
        simulation.run(100)
        assert (follower.machine.captures, follower.status.protocol_version) == (5, RELEASE - 1)
        follower.machine.value = 0
        follower.call(follower.node.operations.upgrade()).result()
        assert follower.status.protocol_version == RELEASE
