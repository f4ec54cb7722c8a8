"""The header of every 64th frame lies in two sectors, of which a power cut may write only one."""

from contextlib import closing
from pathlib import Path

import pytest
from msgspec.structs import replace

from consensual.raft import Write
from consensual.raft.errors import StorageCorrupted
from consensual.storage.sqlite.writer import Database
from tests.support.sqlite.sqlite_files import (
    FRAME,
    HARD_STATE,
    append,
    command,
    copy_of,
    count_commands,
    wal_of,
    written_in,
)
from tests.unit.storage.kill_points import load

pytestmark = pytest.mark.usefixtures('unsynced')

SPLIT = 32 + 41 * FRAME
"""The offset of frame 42. A sector ends after its commit mark, before its salts."""


def write_until(database: Database, path: Path, end: int) -> int:
    """Write single commands until the log ends at that offset; return how many."""
    database.load()
    for number in range(1, 50):
        database.write(append(number))
        if written_in(wal_of(path).read_bytes()) == end:
            return number
    raise AssertionError(f'no transaction ends at {end}')


def overwrite(path: Path, offset: int, data: bytes) -> None:
    with wal_of(path).open('r+b') as file:
        file.seek(offset)
        file.write(data)


@pytest.mark.parametrize('frames_before', [0, 2])
def test_old_commit_mark_in_a_torn_write_is_not_damage(tmp_path: Path, frames_before: int) -> None:
    path = tmp_path / 'node.db'
    with closing(Database(path)) as database:
        count = write_until(database, path, SPLIT - frames_before * FRAME)
        database.write(Write(99, None, count + 1, [*map(command, range(count + 1, 700))]))
        cut = copy_of(path, 'cut.db')
    old_sector = b'\1' * (512 if frames_before else 8)  # an acknowledged frame keeps its end
    overwrite(cut, SPLIT + 8 - len(old_sector), old_sector)
    assert count_commands(load(cut)) == count


def test_damage_is_found_in_a_transaction_that_ends_with_such_a_frame(tmp_path: Path) -> None:
    path = tmp_path / 'node.db'
    with closing(Database(path)) as database:
        count = write_until(database, path, SPLIT - FRAME)
        vote = replace(HARD_STATE, current_term=8)
        database.write(replace(append(count + 1), hard_state=vote))
        assert written_in(wal_of(path).read_bytes()) == SPLIT + FRAME
        database.write(append(count + 2))
        killed = copy_of(path, 'killed.db')
    overwrite(killed, SPLIT - 999, b'damage')
    with pytest.raises(StorageCorrupted, match='frame 41 fails its checksum'):
        load(killed)


def test_damage_is_found_in_such_a_frame_if_two_transactions_follow(tmp_path: Path) -> None:
    path = tmp_path / 'node.db'
    with closing(Database(path)) as database:
        write_until(database, path, SPLIT + 3 * FRAME)
        killed = copy_of(path, 'killed.db')
    overwrite(killed, SPLIT + 999, b'damage')
    with pytest.raises(StorageCorrupted, match='frame 42 fails its checksum'):
        load(killed)
