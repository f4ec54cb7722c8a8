"""A deadline that a node notices late is extended once (docs/design.md §4).

The node's process was stalled, so messages that came in meanwhile may still be unread.
"""

import pytest

from consensual.raft.core.events import DeadlineReached
from consensual.raft.core.messages import Accepted, AppendEntries, Inquire, Reason, Refused
from tests.support.core import Core, follower_core, settled_leader
from tests.support.core_values import (
    ATTACH_TIMEOUT,
    ELECTION_TIMEOUT,
    HEARTBEAT,
    configuration,
    request_pre_vote,
    stored,
)


def wake_late(core: Core, by: float = 2 * HEARTBEAT) -> None:
    """Let the core notice its deadline `by` seconds late."""
    core.clock.now = core.deadline + by
    core.step(DeadlineReached())


@pytest.mark.parametrize('role', ['follower', 'candidate'])
def test_election_timeout_that_is_noticed_late_is_extended_once(role):
    """docs/design.md §4: a late election deadline is extended by one heartbeat, and only once.

    The second time, the node times out and asks for pre-votes (§5.2).
    """
    core = follower_core([1])
    if role == 'candidate':
        core.become_candidate()
    wake_late(core)
    assert (core.role, core.deadline) == (role, core.clock.now + HEARTBEAT)
    wake_late(core)
    assert core.role == 'pre_candidate'


def test_leader_that_notices_two_deadlines_very_late_steps_down():
    """Thesis §6.2: a leader that hears no majority for an election timeout steps down.

    If the leader itself was stalled, the others get more time to answer, but only once.
    """
    core = settled_leader()
    wake_late(core, by=2 * ELECTION_TIMEOUT)
    assert core.role == 'leader'
    wake_late(core, by=2 * ELECTION_TIMEOUT)
    assert core.role == 'follower'


def test_leader_that_notices_every_deadline_a_little_late_steps_down():
    """Thesis §6.2: a leader without a majority steps down, even if every deadline is late.

    Its waiting reads fail, and it grants pre-votes to others again (thesis §4.2.3).
    """
    core = settled_leader()
    call = core.read()
    begun = core.clock.now
    while core.clock.now < begun + 6 * ELECTION_TIMEOUT and core.role == 'leader':
        wake_late(core)
    assert core.role == 'follower'
    assert core.answers[call] == Refused(Reason.NOT_LEADER)
    assert core.ask(request_pre_vote(term=9, last=(9, 9))).granted


def test_deadline_is_extended_again_after_one_that_was_noticed_in_time():
    """Design §4: here the leader stalls three times, with a heartbeat on time in between."""
    core = settled_leader()
    for _ in range(3):
        wake_late(core, by=2 * ELECTION_TIMEOUT)
        core.acknowledge_all('b', 'c')
        core.time_out()
        core.acknowledge_all('b', 'c')
    assert core.role == 'leader'


def test_leader_refuses_no_removal_because_of_replies_that_it_has_not_read_yet():
    """The request arrives after the stall, and before the leader notices its deadline."""
    core = settled_leader()
    core.clock.now = core.deadline + 2 * ELECTION_TIMEOUT
    assert isinstance(core.detach('c'), Accepted)
    core.step(DeadlineReached())
    core.acknowledge_all('b', 'c')
    assert core.state.configuration == configuration('ab')


def test_leader_removes_no_learner_whose_replies_it_has_not_read_yet():
    """A command arrives after the stall, and before the leader notices its deadline."""
    core = settled_leader()
    core.attach('d')
    core.answer_inquire('d')
    core.acknowledge_all('b', 'c')
    core.clock.now = core.deadline + ATTACH_TIMEOUT
    core.propose('x')
    assert [member.id for member in core.state.configuration.learners] == ['d']


def test_learner_that_is_silent_after_a_stall_is_not_promoted():
    """Node a, the only voter, has added d and e, and d has caught up first.

    During the stall, d crashes. If it became a voter now, a could not commit anything without it.
    """
    core = Core('a', stored('a', voters='a'))
    core.time_out()
    core.attach('de')
    for id_ in 'de':
        core.answer_inquire(id_)
    core.acknowledge_all('d')
    wake_late(core, by=2 * ELECTION_TIMEOUT)
    assert core.state.configuration == configuration('a', learners='de')


def test_leader_asks_no_member_to_erase_its_data_before_a_majority_has_replied():
    """Node b came back with old data and the new incarnation b2. Then a stalls, and c is down.

    At the Inquire, b would erase its copy, although it cannot be readmitted without c.
    """
    core = settled_leader()
    core.time_out()
    core.reply(core.sent(AppendEntries, 'b'), Refused(Reason.INCARNATION, 'b2'))
    wake_late(core, by=ELECTION_TIMEOUT)
    assert core.drain(Inquire) == []
    core.clock.now += HEARTBEAT / 2
    core.acknowledge_all('c')
    assert core.sent(Inquire, 'b').incarnation_to_replace == 'b2'


def test_stall_does_not_end_the_time_in_which_a_new_node_has_to_reply():
    """The leader is stalled after it has asked d to join. Then it reads d's reply."""
    core = settled_leader()
    core.attach('d')
    wake_late(core, by=4 * ELECTION_TIMEOUT)
    core.acknowledge_all('b', 'c')
    core.answer_inquire('d')
    assert [member.id for member in core.state.configuration.learners] == ['d']
