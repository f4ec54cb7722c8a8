"""A follower knows that it is catching up from the leader's commit index (docs/design.md §4)."""

from msgspec.structs import replace

from consensual.raft.core.commitment import is_commit_index_current
from consensual.raft.core.events import SoloRequested
from consensual.raft.core.messages import AppendEntries
from tests.support.core import follower_core, leader_core
from tests.support.core_values import SETTINGS, append_entries, log_of


def receive(core, *, up_to, commit, after=0.0, term=1):
    """Deliver the next entries after some seconds; return whether the follower is catching up."""
    core.clock.now += after
    last = core.state.log.last_index
    entries = log_of([1] * up_to)[last:]
    core.ask(append_entries(term=term, prev=(last, 1), entries=entries, commit=commit))
    return core.state.is_catching_up


def test_leader_sends_its_whole_commit_index_to_a_lagging_follower():
    """Figure 2: leaderCommit is the leader's commitIndex."""
    core = leader_core()
    core.propose('x', 'y')
    core.acknowledge_all('b')
    core.send_heartbeats(5, 'b')
    request = core.drain(AppendEntries, 'c')[-1]
    assert request.prev_log_index + len(request.entries) < request.leader_commit
    assert request.leader_commit == core.state.commit_index


def test_restarted_follower_is_catching_up_until_it_has_what_is_committed():
    core = follower_core()
    assert core.state.is_catching_up
    assert receive(core, up_to=5, commit=9)
    assert not receive(core, up_to=9, commit=9, after=30)


def test_follower_learns_of_its_lag_from_a_message_that_it_rejects():
    core = follower_core()
    assert not receive(core, up_to=1, commit=1)
    core.clock.now += 30
    assert not core.ask(append_entries(term=1, prev=(9, 1), commit=9)).success
    assert core.state.is_catching_up


def test_follower_that_is_always_a_moment_behind_is_not_catching_up():
    core = follower_core()
    receive(core, up_to=1, commit=1)
    assert not any(receive(core, up_to=n, commit=n + 2, after=0.4) for n in range(2, 50))


def test_follower_is_still_catching_up_after_a_long_round():
    core = follower_core()
    receive(core, up_to=2, commit=50)
    assert receive(core, up_to=50, commit=60, after=30)
    assert not receive(core, up_to=60, commit=61, after=0.5)


def test_delayed_message_does_not_hide_the_lag():
    core = follower_core()
    receive(core, up_to=2, commit=9)
    assert receive(core, up_to=2, commit=1)


def test_election_does_not_hide_the_lag():
    core = follower_core()
    receive(core, up_to=2, commit=9)
    assert receive(core, up_to=3, commit=9, term=2)


def test_follower_does_not_wait_for_the_commits_of_a_lost_history():
    core = follower_core()
    receive(core, up_to=2, commit=9)
    assert not receive(core, up_to=3, commit=3, term=2)


def test_follower_on_a_slow_network_may_be_behind_by_an_election_timeout():
    settings = replace(SETTINGS, heartbeat=10, election_timeout=50)
    core = follower_core(settings=settings)
    receive(core, up_to=1, commit=1)
    assert not receive(core, up_to=2, commit=9, after=30)
    assert receive(core, up_to=3, commit=9, after=30)


def test_leader_is_never_catching_up():
    core = follower_core()
    receive(core, up_to=2, commit=9)
    core.step(SoloRequested())
    assert not core.state.is_catching_up


def test_commit_index_is_current_once_an_entry_of_the_leaders_term_is_committed():
    """From then on, the readiness probe does not count uncommitted entries as lag."""
    core = follower_core()
    core.ask(append_entries(term=2, prev=(1, 1), entries=log_of([1, 2, 2])[1:], commit=1))
    assert not is_commit_index_current(core.state)
    core.ask(append_entries(term=2, prev=(3, 2), commit=2))
    assert is_commit_index_current(core.state)
