"""A batch means the same as its commands in entries of their own (design §4, Batches)."""

from hypothesis import given
from hypothesis import strategies as st

from consensual.raft.core.command_batches import MAX_LENGTH, MAX_SIZE, pack, unpack
from consensual.raft.core.log import Command, Entry, Log, NoOp, OpenSession, payload_count


def commands(count: int, text: str = '1') -> list[Command]:
    return [Command(10, sequence, 0, 'put', text) for sequence in range(count)]


def test_batch_has_a_line_for_the_actions_and_one_for_each_command() -> None:
    """Logs keep this format for ever."""
    put, delete = Command(10, 7, 5, 'put', '{"key":"a"}'), Command(10, 8, 5, 'de\nlete', '"b"')
    text = '*["put","de\\nlete"]\n{"key":"a"}\n"b"'
    assert pack([put, delete]) == [Command(10, 7, 5, '@batch', text)]


small = st.integers(0, 2)
payloads = st.lists(
    st.just(OpenSession('id'))
    | st.builds(Command, small, small, small, st.text(max_size=2), st.sampled_from(['1', '"*"']))
    | st.builds(Command, st.just(1), small, st.just(0), st.just('@batch'), st.just('[]'))
)


@given(payloads)
def test_unpacking_returns_what_was_packed(given_payloads: list[Command | OpenSession]) -> None:
    unpacked = [
        each
        for payload in pack(given_payloads)
        for each in (unpack(payload) if isinstance(payload, Command) else [payload])
    ]
    assert unpacked == given_payloads


def test_only_consecutive_commands_with_the_same_numbers_share_a_batch() -> None:
    first = Command(10, 7, 5, 'put', '1')
    for other in (10, 9, 5), (10, 7, 5), (11, 8, 5), (10, 8, 6):
        apart = [first, Command(*other, 'put', '2')]
        assert pack(apart) == apart


def test_markers_of_nodes_stay_alone() -> None:
    """A node acts on a marker between two entries."""
    markers = [Command(0, sequence, 0, '@verify', 'null') for sequence in range(2)]
    assert pack(markers) == markers


def test_command_is_not_moved_ahead_of_a_marker_or_a_new_session() -> None:
    first, second = commands(2)
    for between in OpenSession('id'), Command(0, 0, 0, '@verify', 'null'):
        assert pack([first, between, second]) == [first, between, second]


def test_command_with_line_breaks_counts_as_one() -> None:
    """As a batch, it would seem to have later numbers, so a finished command would be repeated."""
    (command,) = commands(1, '[\n1,\n2\n]')
    assert payload_count(command) == 1


def test_batch_has_a_limit_of_commands_and_of_characters() -> None:
    assert [*map(payload_count, pack(commands(MAX_LENGTH + 2)))] == [MAX_LENGTH, 2]
    assert [*map(payload_count, pack(commands(5, '1' * (MAX_SIZE // 2))))] == [2, 2, 1]


def test_log_counts_a_batch_as_its_commands() -> None:
    (batch,) = pack(commands(5))
    log = Log([Entry(1, 0.0, payload) for payload in (NoOp(), batch, NoOp(), batch, batch)])
    log.truncate(5)
    log.compact(1)
    assert [log.count(2, last) for last in range(1, 5)] == [0, 5, 6, 11]
    assert [log.first_index_of_last(count, 4) for count in (1, 5, 6, 7, 99)] == [4, 4, 3, 2, 2]
