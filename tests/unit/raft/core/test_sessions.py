"""The leader acknowledges outcomes on behalf of a client, so that its session can drop them."""

from msgspec.structs import replace

from consensual.raft.core.sessions import Sessions, acknowledge, is_acknowledgement
from tests.support.core_values import command


def test_gap_is_the_first_command_that_can_still_be_applied():
    """The leader can drop the outcomes before the gap without getting any command rejected."""
    sessions = Sessions()
    sessions.open(1)
    for sequence in (2, 3, 5):
        session = sessions.find(replace(command('x', sequence), lowest_pending=2))
        session.outcomes[sequence] = 'outcome'
    assert sessions.by_id[1].find_gap() == 4


def test_command_of_a_user_is_not_mistaken_for_an_acknowledgement():
    """A command with the same name is applied, so it can change the state."""
    acknowledgement = acknowledge(5, newest=3)
    assert is_acknowledgement(acknowledgement)
    assert not is_acknowledgement(replace(acknowledgement, lowest_pending=3))
    assert not is_acknowledgement(replace(acknowledgement, action='act'))
