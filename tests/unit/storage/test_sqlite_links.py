"""A storage whose path is a symbolic link is checked like any other.

SQLite keeps the write-ahead log beside the target of the link, and names it after that target.
"""

import os
import re
import shutil
import signal
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from consensual.raft.errors import StorageCorrupted, StorageFailed
from consensual.storage import SQLiteStorage
from consensual.storage.backup import check_writable
from consensual.storage.sqlite import files, reader, storage
from consensual.storage.sqlite.writer import Database
from tests.support.sqlite.sqlite_files import (
    FRAME,
    append,
    copy_of,
    count_commands,
    files_beside,
    written_in,
)
from tests.unit.storage.kill_points import load

pytestmark = pytest.mark.skipif(os.name != 'posix', reason='SQLite follows links only on POSIX')

WRITE_AND_DIE = """
import os, signal, sys
from pathlib import Path
from consensual.storage.sqlite.writer import Database
from tests.support.sqlite.sqlite_files import append

database = Database(Path(sys.argv[1]))
database.load()
for number in range(1, 21):
    database.write(append(number))
os.kill(os.getpid(), signal.SIGKILL)
"""


@pytest.fixture
def target(tmp_path: Path) -> Path:
    """Return the path of a file that does not exist yet, in a folder of its own."""
    (tmp_path / 'disk').mkdir()
    return tmp_path / 'disk' / 'target.db'


@pytest.fixture
def log(target: Path) -> Path:
    """Return the path of the write-ahead log, without relying on the code that is tested."""
    return target.with_name('target.db-wal')


@pytest.fixture
def link(tmp_path: Path, target: Path) -> Path:
    """Return a relative link to the target."""
    (tmp_path / 'node.db').symlink_to(target.relative_to(tmp_path))
    return tmp_path / 'node.db'


def make_files_of_killed_node(target: Path) -> None:
    """Write 20 commands, and create the files that `kill -9` would leave."""
    other = target.with_name('other.db')
    with closing(Database(other)) as database:
        database.load()
        for number in range(1, 21):
            database.write(append(number))
        copy_of(other, target.name)


def damage(log: Path, frame: int) -> bytes:
    """Flip a bit in the page of a frame, counted from 1; return the new content of the log."""
    content = bytearray(log.read_bytes())
    content[32 + (frame - 1) * FRAME + 999] ^= 1
    log.write_bytes(content)
    return bytes(content)


@pytest.mark.more
def test_damaged_log_of_a_killed_process_is_refused_and_kept(link: Path, log: Path) -> None:
    """SQLite alone would drop the acknowledged writes that follow the damaged frame."""
    process = subprocess.run(
        [sys.executable, '-c', WRITE_AND_DIE, link], cwd=Path(__file__).parents[3], check=False
    )
    assert process.returncode == -signal.SIGKILL
    intact, damaged = log.read_bytes(), damage(log, 6)
    with pytest.raises(StorageCorrupted, match=re.escape(f'{log}: frame 6 fails its checksum')):
        load(link)
    assert log.read_bytes() == damaged
    log.write_bytes(intact)
    assert count_commands(load(link)) == 20


@pytest.mark.parametrize(
    'name', ['link-to-link.db', 'link-to-folder/target.db', 'link-to-folder/../node.db']
)
def test_damaged_log_is_found_through_any_links(
    tmp_path: Path, link: Path, target: Path, log: Path, name: str
) -> None:
    (tmp_path / 'link-to-link.db').symlink_to(link)
    (tmp_path / 'link-to-folder').symlink_to(target.parent)
    make_files_of_killed_node(target)
    damage(log, 6)
    with pytest.raises(StorageCorrupted, match='frame 6 fails its checksum'):
        load(tmp_path / name)


def test_log_that_was_left_beside_the_link_counts_as_missing(
    tmp_path: Path, link: Path, target: Path, log: Path
) -> None:
    """An operator has moved only the main file to another disk. SQLite does not read that log."""
    make_files_of_killed_node(target)
    left = log.rename(tmp_path / 'node.db-wal')
    problem = f'{target}: the write-ahead log is missing'
    with pytest.raises(StorageCorrupted, match=re.escape(problem)):
        load(link)
    left.rename(log)
    assert count_commands(load(link)) == 20


def test_log_is_kept_if_the_target_is_missing(link: Path, target: Path, log: Path) -> None:
    """SQLite would create an empty file, and delete the log."""
    make_files_of_killed_node(target)
    target.unlink()
    content = log.read_bytes()
    with pytest.raises(StorageCorrupted, match='is missing or empty, but its write-ahead log'):
        load(link)
    assert log.read_bytes() == content
    assert not target.exists()


def test_torn_write_is_erased_at_the_start(
    link: Path, target: Path, log: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise a second torn write at the same place would be reported as damage."""
    make_files_of_killed_node(target)
    frames = (written_in(log.read_bytes()) - 32) // FRAME
    damage(log, frames)
    monkeypatch.setattr('consensual.storage.sqlite.writer.checkpoint_or_postpone', lambda *_: None)
    with closing(Database(link)) as database:
        database.load()
        assert written_in(log.read_bytes()) == 32 + (frames - 1) * FRAME


def test_error_names_the_missing_folder_of_the_target(link: Path, target: Path) -> None:
    """As if its disk were not mounted."""
    target.parent.rmdir()
    with pytest.raises(StorageFailed, match=re.escape(f'{target.parent} does not exist')):
        load(link)


@pytest.mark.parametrize('name', ['node.db', '/', 'file/node.db'])
def test_link_that_cannot_lead_to_a_file_is_refused(tmp_path: Path, name: str) -> None:
    """A link to itself, to a folder, and into a file."""
    (tmp_path / 'file').touch()
    (tmp_path / 'node.db').symlink_to(name)
    with pytest.raises(StorageFailed, match='cannot be opened'):
        load(tmp_path / 'node.db')


def test_name_of_a_new_target_is_made_durable(
    link: Path, target: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    synced: list[Path] = []
    monkeypatch.setattr(reader, 'sync_directory', synced.append)
    load(link)
    assert synced == [target.parent]


def test_files_and_disk_of_the_target_are_measured(
    link: Path, target: Path, log: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    free = {link.parent: 1, target.parent: 2}
    usage = shutil.disk_usage(link.parent)
    monkeypatch.setattr(storage, 'disk_usage', lambda folder: usage._replace(free=free[folder]))
    make_files_of_killed_node(target)
    assert SQLiteStorage(link).measure_disk() == (target.stat().st_size + log.stat().st_size, 2)


def test_open_storage_keeps_its_files_if_the_link_is_changed(
    tmp_path: Path, link: Path, target: Path, log: Path
) -> None:
    """It preallocates its own log, and removes only its own shared memory file."""
    for name in (f'{target}-shm', 'new.db-wal', 'new.db-shm'):
        (tmp_path / name).touch()
    with closing(Database(link)) as database:
        database.load()
        link.unlink()
        link.symlink_to('new.db')
        database.write(append(1))
        database.checkpoint_if_due()
        assert log.stat().st_size == reader.PREALLOCATED_WAL_SIZE
    assert files_beside(target) == ['target.db']
    assert [file.stat().st_size for file in tmp_path.glob('new.db-*')] == [0, 0]


def test_backup_does_not_replace_the_link_to_a_killed_node(link: Path, target: Path) -> None:
    """All data are in the log, so the main file does not show that it belongs to a node."""
    make_files_of_killed_node(target)
    with pytest.raises(StorageFailed, match='may have the only copy'):
        check_writable(link, replace=True)


def test_windows_keeps_the_log_beside_the_link_and_needs_no_posix_call(
    link: Path, target: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SQLite does not follow the link there, so checks at the target would miss the log."""
    target.touch()
    monkeypatch.setattr(files, 'os', SimpleNamespace(name='nt', path=os.path))
    assert files.wal_of(link) == link.with_name('node.db-wal')
    files.make_private(link)
    files.sync_directory(link.parent)
