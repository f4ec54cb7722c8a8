"""Commands and reads make the core take no steps that they do not need."""

import pytest

from consensual.raft.core import membership
from consensual.raft.core.events import WatchChanged
from tests.support.core import settled_leader


@pytest.fixture
def fail_on_forgotten_wake():
    """Leave out the check around all tests of Raft, because it takes those steps itself."""


def test_commands_make_a_settled_leader_look_for_no_membership_change(monkeypatch):
    core = settled_leader()
    calls = []
    monkeypatch.setattr(membership, 'advance_change', lambda *_: calls.append(None))
    core.propose('x')
    core.acknowledge_all('b')
    assert core.state.commit_index == core.state.log.last_index
    assert calls == []


def test_time_of_the_core_never_goes_back():
    raft = settled_leader().raft
    now = raft.state.now
    raft.step(WatchChanged(is_watched=True), now - 1)
    assert raft.state.now == now
    raft.take_effects(now - 1)
    assert raft.state.now == now
