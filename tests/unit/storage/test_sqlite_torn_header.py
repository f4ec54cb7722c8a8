"""A power cut can tear the header of the write-ahead log when SQLite begins to overwrite the log.

By then, a checkpoint has copied all frames of the log into the main file, so nothing is lost.
"""

import sqlite3
import struct
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace

from consensual.storage.sqlite import wal, writer
from consensual.storage.sqlite.writer import Database
from tests.support.sqlite.sqlite_files import append, count_commands, wal_of
from tests.unit.storage.conftest import Unsynced
from tests.unit.storage.kill_points import Files, Recorder, load, recorded
from tests.unit.storage.killed_files import killed_after

pytestmark = pytest.mark.usefixtures('unsynced')

HEADER = 32
"""Bytes of the header of a write-ahead log."""


@pytest.fixture(autouse=True)
def _frequent_checkpoints(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(writer, 'CHECKPOINT_FRAMES', 3)


def check(files: Files, copy: Path) -> None:
    """Start with these files, and write one more command. All acknowledged ones must be there."""
    with closing(Database(files.write(copy))) as database:
        count = count_commands(database.load())
        database.write(append(count + 1))
    assert files.acknowledged <= count <= files.acknowledged + 1


def torn_headers(recorder: Recorder) -> list[Files]:
    """Return the recorded states in which the header of the log was being overwritten.

    Some of its words are new then, and the frames are those from before.
    """
    states: list[Files] = []
    for before, after in zip(recorder.copies, recorder.copies[1:], strict=False):
        if not before.wal or not after.wal or before.wal[:HEADER] == after.wal[:HEADER]:
            continue
        old, new = before.wal[:HEADER], after.wal[:HEADER]
        for end in range(4, HEADER, 4):
            torn = {new[:end] + old[end:], old[:end] + new[end:]} - {old, new}
            states += [replace(before, wal=header + before.wal[HEADER:]) for header in sorted(torn)]
    return states


def write(path: Path, recorder: Recorder, count: int) -> None:
    """Open the database and write some commands, with checkpoints in between."""
    with closing(Database(path)) as database:
        first = count_commands(database.load()) + 1
        for number in range(first, first + count):
            database.write(append(number))
            recorder.acknowledged = number
            database.checkpoint_if_due()


@pytest.fixture(name='states')
def provide_states(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> list[Files]:
    """Return states that a power cut can leave when a log is overwritten."""
    with recorded(tmp_path / 'node.db', monkeypatch) as recorder:
        write(tmp_path / 'node.db', recorder, 12)
    states = torn_headers(recorder)
    assert len(states) > 20
    return states


@pytest.mark.more
def test_node_starts_after_a_power_cut_has_torn_the_header_of_its_log(
    tmp_path: Path, states: list[Files]
) -> None:
    for state in states:
        check(state, tmp_path / 'copy.db')


@pytest.mark.more
def test_start_after_a_torn_header_can_be_interrupted_at_any_moment(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, states: list[Files]
) -> None:
    """Also by a power cut that tears the header once more."""
    copy = tmp_path / 'copy.db'
    for state in states[::5]:
        with recorded(state.write(copy), monkeypatch) as recorder:
            recorder.acknowledged = state.acknowledged
            write(copy, recorder, 1)
        for again in (*torn_headers(recorder), *recorder.kill_points()):
            check(again, copy)


def test_second_power_cut_can_tear_the_header_after_the_first_one_has_torn_a_frame(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a clean stop, the main file is complete until the next start is, too."""
    path, copy = tmp_path / 'node.db', tmp_path / 'copy.db'
    for count in (5, 1):
        with recorded(path, monkeypatch) as recorder:
            write(path, recorder, count)
    log = next(files.wal for files in recorder.copies if files.wal)
    stopped = recorder.copies[0]
    assert not stopped.wal
    with recorded(Files(stopped.main, log[:2000], 5).write(copy), monkeypatch) as recorder:
        recorder.acknowledged = 5
        write(copy, recorder, 1)
    states = torn_headers(recorder)
    assert len(states) > 10
    for state in states:
        check(state, copy)


def big_endian_checksum(content: bytes) -> bytes:
    """See https://sqlite.org/fileformat2.html#checksum_algorithm."""
    first = second = 0
    for even, odd in struct.iter_unpack('>2I', content):
        first = (first + even + second) % 2**32
        second = (second + odd + first) % 2**32
    return struct.pack('>2I', first, second)


def test_torn_header_is_restored_on_a_big_endian_host(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    salts = b'saltSALT'
    header = struct.pack('>4I', 0x377F0683, 3007000, 4096, 7) + salts
    commit = struct.pack('>2I', 1, 1)
    page = bytes(range(256)) * 16
    frame = commit + salts + big_endian_checksum(header + commit + page) + page
    log = tmp_path / 'node.db-wal'
    log.write_bytes(header + bytes(8) + frame)
    monkeypatch.setattr(wal, 'sys', SimpleNamespace(byteorder='big'))
    wal.restore_header(log, len(page))
    assert log.read_bytes() == header + big_endian_checksum(header) + frame


def test_torn_header_is_restored_if_sqlite_has_another_default_page_size(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def connect(*arguments: Any, **options: Any) -> sqlite3.Connection:
        connection = Unsynced(*arguments, **options)
        connection.execute('PRAGMA page_size = 1024')
        return connection

    with monkeypatch.context() as patch:
        patch.setattr(sqlite3, 'connect', connect)
        killed = killed_after(tmp_path / 'node.db', 3)
    wal_of(killed).write_bytes(bytes(16) + wal_of(killed).read_bytes()[16:])
    assert count_commands(load(killed)) == 3
