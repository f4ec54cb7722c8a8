"""An `Applier` without a node, and entries and snapshots to give to it."""

import asyncio
import logging
from collections.abc import Callable
from typing import Any
from zlib import crc32

from consensual.raft import Entry, Snapshot
from consensual.raft.commands.handlers import Outcome
from consensual.raft.core.configuration import Configuration
from consensual.raft.core.log import Command, OpenSession, Reconfiguration
from consensual.raft.core.sessions import Sessions
from consensual.raft.driver.apply.applier import Applier
from consensual.raft.driver.apply.snapshot_codec import encode_copy, join_lines, session_lines
from consensual.raft.errors import ConsensualError


class WordList:
    """State machine with an asynchronous processor, which a test completes.

    processor_result: the future that the processor returns, after it has changed the state.
    """

    def __init__(self) -> None:
        self.words: list[str] = []
        self.processor_result: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.processors: dict[str, Callable[[str], Any]] = {'say': self.say}

    def say(self, word: str) -> 'asyncio.Future[None]':
        self.words.append(word)
        return self.processor_result

    def snapshot(self) -> list[str]:
        return [*self.words]

    def restore(self, value: list[str]) -> None:
        self.words = value

    def reset(self) -> None:
        self.words.clear()


def make_applier(machine: WordList) -> Applier:
    failures: list[ConsensualError] = []
    applier = Applier(
        'a', machine.processors, machine, logging.getLogger(__name__), failures.append
    )
    applier.start(asyncio.get_running_loop())
    return applier


def say_command(sequence: int, word: str) -> Entry:
    command = Command(
        session=1, sequence=sequence, lowest_pending=0, action='say', parameters=f'"{word}"'
    )
    return Entry(term=1, time=0.0, payload=command)


def open_session() -> Entry:
    """Return the entry that opens session 1, to which the commands belong."""
    return Entry(term=1, time=0.0, payload=OpenSession('me'))


def apply_each(applier: Applier, *entries: Entry) -> None:
    """Apply each entry in a run of its own.

    On a busy machine, the applier may pause after any entry, so that one run would not apply all.
    """
    for index, entry in enumerate(entries, applier.applied_index + 1):
        applier.add_committed(index, [entry])
        applier.worker.run()


def snapshot_of(index: int, *words: str) -> Snapshot:
    sessions: Sessions[Outcome] = Sessions()
    sessions.open(1)
    data = b''.join(join_lines([*session_lines(sessions), *encode_copy([*words])]))
    return Snapshot(
        index,
        term=1,
        time=0.0,
        configuration_index=1,
        configuration_term=1,
        configuration=Reconfiguration(Configuration()),
        data=data,
        checksum=crc32(data),
    )
