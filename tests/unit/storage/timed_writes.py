"""Writes for which the event loop may wait."""

from consensual.raft import Write
from consensual.raft.core.log import Command, Entry

LONG = 60.0
"""A limit within which any disk is fast."""


def write_of(index: int, text: str = '1') -> Write:
    return Write(index, first_index=index, entries=[Entry(7, 9.0, Command(1, index, 0, 'a', text))])
