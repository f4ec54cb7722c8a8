"""How a follower receives the chunks of a snapshot (§7, docs/design.md §4)."""

from itertools import permutations

import pytest
from msgspec.structs import replace

from consensual.raft.core.message_codec import decode_request, encode
from consensual.raft.core.messages import MessageKind, Reason, Refused
from consensual.raft.errors import InvalidMessage
from tests.support.core_snapshots import CHUNK, TEN, SnapshotCore, pieces_of, snapshot_of
from tests.support.core_values import ELECTION_TIMEOUT, stored

SNAPSHOT = snapshot_of(['a long enough text', 'another long text', 'the last one'], index=9)
"""A snapshot of the entries up to 9, all of term 1."""

ALL_CHUNKS = pieces_of(SNAPSHOT, term=1)


def receiver(**options) -> SnapshotCore:
    """Return core a, a follower in term 1 whose log has only the first entry."""
    return SnapshotCore('a', stored('a', **options))


@pytest.mark.parametrize('order', [*permutations(range(3))])
def test_chunks_may_arrive_in_any_order(order):
    """Each chunk contains its offset, and early chunks are kept."""
    core = receiver()
    chunks = pieces_of(SNAPSHOT, term=1, size=len(SNAPSHOT.data) // 3 + 1)
    answers = [core.ask(chunks[place]) for place in order]
    assert answers[-1].is_installed
    assert core.restored == [SNAPSHOT]


def test_reply_contains_the_number_of_bytes_received_without_a_gap():
    """The leader continues from there."""
    core = receiver()
    chunks = pieces_of(SNAPSHOT, term=1, size=8)
    assert [core.ask(chunks[place]).received for place in (1, 3, 0, 0, 2)] == [0, 0, 16, 16, 32]


def test_repeated_chunks_change_nothing():
    """The snapshot is installed once."""
    core = receiver()
    for chunk in ALL_CHUNKS[:-1]:
        assert core.ask(chunk) == core.ask(chunk)
    assert core.ask(ALL_CHUNKS[-1]).is_installed
    assert all(core.ask(chunk).is_installed for chunk in ALL_CHUNKS)
    assert core.restored == [SNAPSHOT]


@pytest.mark.parametrize('place', range(len(ALL_CHUNKS)))
@pytest.mark.parametrize(
    'change',
    [
        {'data': b'?' * CHUNK},
        {'data': b''},
        {'data_checksum': 1},
        {'offset': len(SNAPSHOT.data)},
        {'size': CHUNK - 1},
        {'size': 1 << 40},
        {'last_time': float('nan')},
        {'last_index': 0},
        {'configuration_index': 10},
        {'configuration_term': 2},
        {'last_term': 2},
    ],
    ids=str,
)
def test_damaged_chunk_is_invalid(place, change):
    """Data, checksum, offset and all indexes and terms are checked."""
    damaged = replace(ALL_CHUNKS[place], **change)
    with pytest.raises(InvalidMessage):
        decode_request(MessageKind.INSTALL_SNAPSHOT, encode(damaged))


def test_chunk_is_unchanged_after_encoding():
    """A message consists of JSON types, so the bytes are encoded as text."""
    for chunk in ALL_CHUNKS:
        assert decode_request(MessageKind.INSTALL_SNAPSHOT, encode(chunk)) == chunk


def test_snapshot_with_a_wrong_checksum_is_not_installed():
    """Each chunk is valid, but the whole is not. The leader sends it again from the beginning."""
    core = receiver()
    other = snapshot_of(['a Long enough text', 'another long text', 'the last one'], index=9)
    assert len(other.data) == len(SNAPSHOT.data)
    wrong = [replace(chunk, checksum=SNAPSHOT.checksum) for chunk in pieces_of(other, term=1)]
    answers = [core.ask(chunk) for chunk in wrong]
    assert (answers[-1].received, answers[-1].is_installed) == (0, False)
    assert (core.restored, core.state.log.last_index) == ([], 1)
    assert len([text for text in core.notices if 'damaged' in text]) == 1
    for chunk in ALL_CHUNKS:
        answer = core.ask(chunk)
    assert answer.is_installed
    assert core.restored == [SNAPSHOT]


def test_late_chunk_of_an_older_snapshot_is_ignored():
    """The received part of the newer snapshot is kept."""
    core = receiver()
    later = snapshot_of([*TEN, 'a text'], index=20)
    chunks = pieces_of(later, term=1, number=10)
    core.ask(chunks[0])
    core.ask(chunks[1])
    assert not core.ask(ALL_CHUNKS[0]).is_installed
    assert core.ask(chunks[2]).received == 3 * CHUNK
    answer = [core.ask(chunk) for chunk in chunks[3:]][-1]
    assert answer.is_installed
    assert core.restored == [later]


def test_later_leader_continues_with_the_same_snapshot():
    """Both leaders took it at the same index, so the received chunks are kept."""
    core = receiver()
    for chunk in ALL_CHUNKS[:2]:
        core.ask(chunk)
    others = pieces_of(SNAPSHOT, term=2, sender='c')
    assert core.ask(others[0]).received == 2 * CHUNK
    for chunk in others[2:]:
        answer = core.ask(chunk)
    assert answer.is_installed
    assert core.restored == [SNAPSHOT]


@pytest.mark.parametrize('index', [7, 9, 12])
def test_later_leader_may_send_another_snapshot(index):
    """It replaces the received part, whether it covers more or fewer entries."""
    core = receiver()
    for chunk in ALL_CHUNKS[:2]:
        core.ask(chunk)
    other = snapshot_of(['what the other leader has put down'], index=index)
    for chunk in pieces_of(other, term=2, sender='c'):
        answer = core.ask(chunk)
    assert answer.is_installed
    assert core.restored == [other]


def test_chunks_restart_the_election_timeout():
    """They show that the leader is alive, as heartbeats do (§5.2)."""
    core = receiver()
    begun = core.clock.now
    chunks = pieces_of(SNAPSHOT, term=1, size=4)
    for chunk in chunks[:-1]:
        core.clock.now += 0.9 * ELECTION_TIMEOUT
        core.ask(chunk)
        assert core.state.leader == 'b'
        assert core.deadline >= core.clock.now + ELECTION_TIMEOUT
    assert core.clock.now > begun + 4 * ELECTION_TIMEOUT


def test_detached_node_refuses_chunks():
    """An empty node joins by AppendEntries only."""
    for disk in (None, stored('a')):
        core = SnapshotCore('a', disk)
        core.raft.state.is_attached = False
        chunk = ALL_CHUNKS[0]
        to_a = replace(chunk.route, receiver_incarnation=core.state.incarnation)
        assert core.ask(replace(chunk, route=to_a)) == Refused(Reason.DETACHED)
        assert core.state.incoming_snapshot is None


def test_follower_that_lost_acknowledged_entries_refuses_the_snapshot():
    """It may have lost a vote, too. The reply tells the leader to add its new incarnation."""
    core = receiver()
    answer = core.ask(replace(ALL_CHUNKS[0], acknowledged_index=3))
    incarnation = core.disk.hard_state.incarnation
    assert incarnation != 'a1'
    assert answer == Refused(Reason.INCARNATION, incarnation)
