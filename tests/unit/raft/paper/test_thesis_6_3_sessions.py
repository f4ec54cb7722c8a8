"""Thesis §6.3: a command is applied once, even if it is in the log several times.

A client opens a session, and numbers its commands in it. A repeated command has the same number.
"""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from consensual.raft.core.log import Command, OpenSession
from consensual.raft.core.messages import Accepted, Propose
from consensual.raft.core.sessions import Rejection, Sessions
from tests.support.core import leader_core


def command_of(session: int, sequence: int, lowest: int = 0) -> Command:
    """Return the command with the number `sequence` in a session.

    lowest: the lowest number for which the client still waits.
    """
    return Command(
        session=session, sequence=sequence, lowest_pending=lowest, action='act', parameters='null'
    )


def apply(sessions: Sessions[str], command: Command) -> str:
    """Apply a command once, as the driver does; return its outcome."""
    session = sessions.find(command)
    if session is None:
        return 'unknown'
    return session.outcomes.setdefault(command.sequence, f'outcome {command.sequence}')


def table_with(*ids: int) -> Sessions[str]:
    """Return a table of the sessions with these ids."""
    sessions: Sessions[str] = Sessions()
    for id_ in ids:
        sessions.open(id_)
    return sessions


def test_session_is_opened_by_a_committed_entry():
    """The index of the entry is the id of the session."""
    core = leader_core([1], voters='a')
    assert core.ask(Propose(core.to_itself(), [OpenSession('me')])) == Accepted(core.to_itself())
    index, entry = core.applied[-1]
    assert (index, entry.payload) == (3, OpenSession('me'))


def test_repeated_command_gets_the_first_outcome():
    """A duplicate is recognised by its session and sequence number."""
    sessions = table_with(5)
    assert apply(sessions, command_of(5, 0)) == 'outcome 0'
    assert sessions.find(command_of(5, 0)).outcomes == {0: 'outcome 0'}


def test_commands_of_one_session_may_be_applied_in_any_order():
    """A client may have several commands in progress."""
    sessions = table_with(5)
    assert [apply(sessions, command_of(5, sequence)) for sequence in (2, 0, 1)] == [
        'outcome 2',
        'outcome 0',
        'outcome 1',
    ]
    assert set(sessions.by_id[5].outcomes) == {0, 1, 2}


def test_outcomes_below_the_lowest_pending_sequence_are_discarded():
    """The client has received them, so it will not repeat these commands."""
    sessions = table_with(5)
    for sequence in range(4):
        apply(sessions, command_of(5, sequence))
    apply(sessions, command_of(5, 4, lowest=3))
    assert sessions.by_id[5].outcomes == {3: 'outcome 3', 4: 'outcome 4'}
    assert sessions.by_id[5].lowest_pending == 3


def test_command_below_the_lowest_pending_sequence_is_not_applied():
    """It may have been applied before, but its outcome was discarded."""
    sessions = table_with(5)
    apply(sessions, command_of(5, 4, lowest=3))
    assert sessions.find(command_of(5, 2)) is None


def test_lowest_pending_sequence_never_decreases():
    """A delayed command contains an older value."""
    sessions = table_with(5)
    apply(sessions, command_of(5, 6, lowest=5))
    apply(sessions, command_of(5, 5, lowest=1))
    assert sessions.by_id[5].lowest_pending == 5
    assert sessions.find(command_of(5, 3)) is None


@pytest.mark.parametrize('lowest', [10**18, 2**63 - 1])
def test_very_large_lowest_pending_sequence_is_handled_quickly(lowest):
    """Thesis §6.3: the time to discard outcomes depends on how many are kept, not on the numbers.

    A client may send any number, also a huge one.
    """
    sessions = table_with(5)
    for sequence in range(3):
        apply(sessions, command_of(5, sequence))
    session = sessions.find(command_of(5, lowest + 1, lowest))
    assert (session.lowest_pending, session.outcomes) == (lowest, {})
    assert sessions.find(command_of(5, 2)) is None


def test_pending_outcomes_are_kept_when_the_client_skips_many_numbers():
    """The client gave up commands 0 to 9. It may still repeat commands 10 and 11."""
    sessions = table_with(5)
    for sequence in (9, 10, 11):
        apply(sessions, command_of(5, sequence))
    session = sessions.find(command_of(5, 10, lowest=10))
    assert session.outcomes == {10: 'outcome 10', 11: 'outcome 11'}


def test_command_of_an_unknown_session_is_not_applied():
    """The session may have expired, so the command may be a duplicate."""
    assert table_with(5).find(command_of(6, 0)) is None


def test_table_says_why_a_command_is_rejected():
    """After `FINISHED`, the other commands of the session can still be applied."""
    sessions = table_with(5)
    apply(sessions, command_of(5, 4, lowest=3))
    commands = command_of(6, 3), command_of(5, 2), command_of(5, 3)
    reasons = [*map(sessions.rejection_of, commands)]
    assert reasons == [Rejection.NO_SESSION, Rejection.FINISHED, None]


def test_least_recently_used_session_is_evicted():
    """The order of the log decides, so all nodes evict the same session."""
    sessions = table_with(1, 2, 3)
    apply(sessions, command_of(1, 0))
    sessions.open(4, capacity=3)
    assert list(sessions.by_id) == [3, 1, 4]
    assert sessions.find(command_of(2, 0)) is None


def test_same_sequence_number_in_two_sessions_is_two_commands():
    sessions = table_with(1, 2)
    apply(sessions, command_of(1, 0))
    assert sessions.by_id[2].outcomes == {}


@given(
    st.lists(
        st.one_of(
            st.just(None),  # opens a session
            # A command: its session, its number, and the lowest number that is pending.
            st.tuples(st.integers(0, 6), st.integers(0, 5), st.integers(0, 5)),
        ),
        max_size=40,
    )
)
def test_no_command_is_applied_twice(log):
    """The log repeats commands, and sessions are opened and evicted, in random order."""
    sessions: Sessions[bool] = Sessions()
    applied = []
    for index, item in enumerate(log):
        if item is None:
            sessions.open(index, capacity=3)
            continue
        command = command_of(*item)
        session = sessions.find(command)
        if session is not None and command.sequence not in session.outcomes:
            session.outcomes[command.sequence] = True
            applied.append((command.session, command.sequence))
    assert len(applied) == len(set(applied))
    assert len(sessions.by_id) <= 3
    for session in sessions.by_id.values():
        assert all(sequence >= session.lowest_pending for sequence in session.outcomes)
