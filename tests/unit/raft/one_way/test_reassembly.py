"""Pieces are joined in any order, and incomplete messages take bounded memory."""

from itertools import permutations
from unittest.mock import Mock

import pytest

from consensual.raft.errors import InvalidMessage
from consensual.raft.one_way.packets import Packet
from consensual.raft.one_way.reassembly import MAX_COMPLETED_NAMES, Reassembly

MEBIBYTE = b'x' * (1 << 20)


def test_message_is_returned_once_for_any_order_and_duplicates():
    for order in {*permutations([0, 0, 1, 1, 2, 2])}:
        reassembly = Reassembly(Mock())
        texts = [reassembly.add(Packet('n', index, 3, b'%d' % index), 0) for index in order]
        assert [*filter(None, texts)] == [b'012']


def test_duplicated_pieces_do_not_count_towards_the_size_of_their_message():
    reassembly = Reassembly(Mock())
    for _ in range(70):
        reassembly.add(Packet('n', 0, 2, MEBIBYTE), 0)
    assert reassembly.find_missing('n', 2) == [1]


def test_completed_messages_are_forgotten_in_the_end():
    reassembly = Reassembly(Mock())
    for number in range(2 * MAX_COMPLETED_NAMES):
        for index in range(2):
            reassembly.add(Packet(str(number), index, 2, b'x'), 0)
    assert reassembly.find_missing('0', 2) == [0, 1]


def test_endless_message_is_discarded():
    reassembly = Reassembly(Mock())
    for index in range(24):
        reassembly.add(Packet('n', index, 30, MEBIBYTE), 0)
    with pytest.raises(InvalidMessage):
        reassembly.add(Packet('n', 24, 30, b'x'), 0)
    assert reassembly.find_missing('n', 30) == [*range(30)]


def test_pieces_must_agree_on_their_number():
    reassembly = Reassembly(Mock())
    reassembly.add(Packet('n', 0, 2, b'x'), 0)
    with pytest.raises(InvalidMessage):
        reassembly.add(Packet('n', 2, 3, b'x'), 0)


def test_lack_of_memory_discards_the_message_that_has_been_idle_longest():
    reassembly = Reassembly(on_overflow := Mock())
    for number in range(64):
        reassembly.add(Packet('busy', number, 65, b'x'), 0)
        reassembly.add(Packet(str(number), 0, 2, MEBIBYTE), 0)
    assert reassembly.find_missing('busy', 65) == [64]
    assert [reassembly.find_missing(name, 2) for name in '01'] == [[0, 1], [1]]
    on_overflow.assert_called_once()


def test_abandoned_message_is_discarded_after_a_minute():
    reassembly = Reassembly(Mock())
    reassembly.add(Packet('n', 0, 2, b'x'), 0)
    for now, missing in (59, [1]), (60, [0, 1]):
        reassembly.add(Packet('-', 0, 1, b'x'), now)
        assert reassembly.find_missing('n', 2) == missing
