"""Backup files: they are complete or do not exist, and damage is noticed."""

import os
import stat
import sys
from contextlib import closing
from pathlib import Path
from random import Random
from zlib import crc32

import pytest
from msgspec.structs import replace

from consensual.raft.errors import StorageCorrupted, StorageError, StorageFailed, StorageFull
from consensual.storage.backup import check_writable, read_backup, write_backup
from consensual.storage.sqlite.files import wal_of
from consensual.storage.sqlite.reader import open_read_only
from consensual.storage.sqlite.writer import Database
from tests.support.sqlite.sqlite_files import SNAPSHOT, make
from tests.unit.storage.example_backup import BACKUP, DATA


def test_backup_is_read_as_it_was_written(tmp_path: Path) -> None:
    """It has all data of a cluster, so only its owner can read the file."""
    path = tmp_path / 'backup.db'
    write_backup(path, BACKUP)
    before = path.read_bytes()
    assert read_backup(path) == BACKUP
    assert path.read_bytes() == before
    assert [*tmp_path.iterdir()] == [path]
    if sys.platform != 'win32':
        assert stat.S_IMODE(path.stat().st_mode) == 0o600


def test_path_of_a_backup_can_be_text(tmp_path: Path) -> None:
    path = str(tmp_path / 'backup.db')
    check_writable(path, replace=False)
    write_backup(path, BACKUP)
    assert read_backup(path) == BACKUP


@pytest.mark.skipif(sys.platform != 'linux', reason='needs /proc')
def test_backup_is_not_opened_for_writing(tmp_path: Path) -> None:
    """A mounted bucket may refuse to read a file that is open for writing."""
    fcntl = pytest.importorskip('fcntl')
    path = tmp_path.resolve() / 'backup.db'
    write_backup(path, BACKUP)
    with closing(open_read_only(path)):
        (link,) = [it for it in Path('/proc/self/fd').iterdir() if it.resolve() == path]
        assert fcntl.fcntl(int(link.name), fcntl.F_GETFL) & os.O_ACCMODE == os.O_RDONLY


def test_path_of_a_backup_is_not_read_as_a_uri(tmp_path: Path) -> None:
    """Each path begins with two separators, like that of a Windows share."""
    if sys.platform == 'win32':
        path = rf'\\?\{tmp_path}\é %41#&.db'
    else:
        path = f'/{tmp_path}/é %41?mode=rw#&.db'
    write_backup(path, BACKUP)
    assert read_backup(path) == BACKUP


def test_existing_backup_is_replaced_only_on_request(tmp_path: Path) -> None:
    path = tmp_path / 'backup.db'
    write_backup(path, BACKUP)
    other = replace(BACKUP, hard_state=replace(BACKUP.hard_state, current_term=9))
    with pytest.raises(StorageFailed, match='exists already'):
        write_backup(path, other)
    assert read_backup(path) == BACKUP
    write_backup(path, other, replace=True)
    assert read_backup(path) == other


@pytest.mark.asyncio
@pytest.mark.parametrize('is_damaged', [False, True])
async def test_database_of_a_node_is_never_replaced_by_a_backup(
    is_damaged: bool, tmp_path: Path
) -> None:
    """A damaged one may have the only copy of an acknowledged command."""
    path = await make(tmp_path / 'node.db')
    if is_damaged:
        path.write_bytes(path.read_bytes().replace(b'incarnation', b'incarnatio!'))
    before = path.read_bytes()
    with pytest.raises(StorageFailed, match='the data of a node'):
        write_backup(path, BACKUP, replace=True)
    assert path.read_bytes() == before


@pytest.mark.skipif(sys.platform == 'win32', reason='Windows has no devices in folders')
def test_device_is_never_replaced_by_a_backup() -> None:
    """An operator with all rights would delete it for all programs."""
    with pytest.raises(StorageFailed, match='not a regular file'):
        check_writable(Path('/dev/null'), replace=True)


def test_backup_that_was_damaged_on_its_way_is_not_written(tmp_path: Path) -> None:
    damaged = replace(SNAPSHOT, data=DATA[:-1] + b'!', checksum=crc32(DATA))
    with pytest.raises(StorageCorrupted, match='was damaged before'):
        write_backup(tmp_path / 'backup.db', replace(BACKUP, snapshot=damaged))
    assert [*tmp_path.iterdir()] == []


@pytest.mark.skipif(sys.platform == 'win32', reason='Windows has no limit for the size of files')
def test_full_disk_leaves_no_file(tmp_path: Path) -> None:
    import resource  # noqa: PLC0415 - not on every platform

    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (len(DATA) // 2, hard))
    try:
        with pytest.raises(StorageFull):
            write_backup(tmp_path / 'backup.db', BACKUP)
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))
    assert [*tmp_path.iterdir()] == []


def test_backup_that_is_still_in_the_write_ahead_log_is_not_complete(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If the disk is full when SQLite copies the log into the file, the file lacks most data.

    The log still has them, so all records can be read. But it is deleted with the temporary file.
    """

    class FullDisk(Database):
        def close(self) -> None:
            (path,) = tmp_path.glob('*.part')
            before = {file: file.read_bytes() for file in (path, wal_of(path))}
            super().close()
            for file, content in before.items():
                file.write_bytes(content)

    monkeypatch.setattr('consensual.storage.backup.Database', FullDisk)
    with pytest.raises(StorageFull, match='twice the size'):
        write_backup(tmp_path / 'backup.db', BACKUP)
    assert [*tmp_path.iterdir()] == []


@pytest.mark.parametrize('suffix', ['-journal', '-wal', '-wal.kept', '-shm'])
def test_interrupted_backup_leaves_only_the_earlier_file(
    suffix: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Interrupted(Database):
        def close(self) -> None:
            super().close()
            (temporary,) = tmp_path.glob('*.part')
            Path(f'{temporary}{suffix}').touch()
            raise KeyboardInterrupt

    path = tmp_path / 'backup.db'
    path.write_bytes(b'earlier')
    monkeypatch.setattr('consensual.storage.backup.Database', Interrupted)
    with pytest.raises(KeyboardInterrupt):
        write_backup(path, BACKUP, replace=True)
    assert ([*tmp_path.iterdir()], path.read_bytes()) == ([path], b'earlier')


@pytest.mark.more
def test_damaged_byte_is_noticed_wherever_it_is(tmp_path: Path) -> None:
    """SQLite leaves some bytes of a file unused. Damage there changes nothing that is restored."""
    path = tmp_path / 'backup.db'
    write_backup(path, BACKUP)
    content = path.read_bytes()
    random, noticed = Random(2), 0
    # All of the first pages, which have the tables, and some bytes of the data.
    places = [*range(100), *random.sample(range(100, len(content)), 300)]
    for place in places:
        changed = bytearray(content)
        changed[place] ^= 1 << random.randrange(8)
        path.write_bytes(changed)
        try:
            found = read_backup(path)
        except StorageError:
            noticed += 1
        else:
            assert found == BACKUP, place
    assert noticed > 0.8 * 300


@pytest.mark.asyncio
async def test_other_files_are_not_taken_for_a_backup(tmp_path: Path) -> None:
    node, text = await make(tmp_path / 'node.db'), tmp_path / 'text'
    text.write_text('not a database ' * 100)
    for path, reason in (
        (node, 'is the database of a node, not a backup'),
        (text, 'is not an SQLite file'),
        (tmp_path / 'none', 'there is no file'),
    ):
        with pytest.raises(StorageError, match=reason):
            read_backup(path)


@pytest.mark.skipif(os.name != 'posix' or os.getuid() == 0, reason='needs file modes that apply')
def test_forbidden_folder_raises_the_documented_error(tmp_path: Path) -> None:
    (tmp_path / 'private').mkdir(mode=0)
    with pytest.raises(StorageFailed, match='Permission denied'):
        read_backup(tmp_path / 'private' / 'backup.db')
    with pytest.raises(StorageFailed, match='Permission denied'):
        write_backup(tmp_path / 'private' / 'backups' / 'backup.db', BACKUP)
