"""What the library changes outside SQLite is synced, so that a power cut cannot undo it."""

import errno
import os
import shutil
import stat
import sys
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest
from msgspec.structs import replace
from yarl import URL

from consensual import Cluster
from consensual.cli.config import Config, Secrets
from consensual.cli.serve.main import serve
from consensual.cli.text_input import ConfigError
from consensual.machines import Lock
from consensual.raft.errors import StorageError, StorageFailed, StorageFull
from consensual.storage.backup import read_backup, write_backup
from consensual.storage.directory import adopt_readdressed
from consensual.storage.sqlite.files import sync_directory, sync_if_supported, wal_of
from consensual.storage.sqlite.reader import PREALLOCATED_WAL_SIZE, check_wal
from consensual.storage.sqlite.writer import Database
from tests.support.sqlite.sqlite_files import FRAME, HARD_STATE, append, count_commands, written_in
from tests.unit.storage.example_backup import BACKUP
from tests.unit.storage.failing_checkpoints import failing_steps
from tests.unit.storage.kill_points import load
from tests.unit.storage.killed_files import killed_after

fcntl = pytest.importorskip('fcntl')

F_FULLFSYNC = 51


@pytest.mark.parametrize(
    ('is_supported', 'expected'), [(True, [F_FULLFSYNC]), (False, [F_FULLFSYNC, 'fsync'])]
)
def test_macos_gets_a_full_sync_where_the_file_system_has_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, is_supported: bool, expected: list[object]
) -> None:
    calls: list[object] = []

    def control(_descriptor: int, command: int) -> None:
        calls.append(command)
        if not is_supported:
            raise OSError(errno.ENOTSUP, 'Operation not supported')

    with monkeypatch.context() as patch:
        patch.setattr(sys, 'platform', 'darwin')
        patch.setattr(fcntl, 'F_FULLFSYNC', F_FULLFSYNC, raising=False)
        patch.setattr(fcntl, 'fcntl', control)
        patch.setattr(os, 'fsync', lambda _: calls.append('fsync'))
        sync_directory(tmp_path)
    assert calls == expected


def fail_directory_syncs(monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    def sync(descriptor: int, *_: object) -> None:
        if stat.S_ISDIR(os.fstat(descriptor).st_mode):
            raise OSError(getattr(errno, name), name)

    monkeypatch.setattr(os, 'fsync', sync)
    monkeypatch.setattr(fcntl, 'fcntl', sync)  # for macOS


@pytest.mark.parametrize('name', ['EINVAL', 'EBADF', 'ENOTSUP', 'ENOSYS', 'EACCES'])
def test_directory_that_cannot_be_synced_is_usable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    fail_directory_syncs(monkeypatch, name)
    Cluster('memory://a', peers=['memory://a'], data=tmp_path / 'data')
    load(tmp_path / 'node.db')
    write_backup(tmp_path / 'backup.db', BACKUP)
    assert read_backup(tmp_path / 'backup.db') == BACKUP


@pytest.mark.parametrize('name', ['EIO', 'ENOSPC'])
def test_failed_sync_of_a_directory_is_an_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    fail_directory_syncs(monkeypatch, name)
    with pytest.raises(StorageError, match=name):
        load(tmp_path / 'node.db')
    with pytest.raises(StorageError, match=name):
        write_backup(tmp_path / 'backup.db', BACKUP)


Synced = dict[Path, bytes | list[str]]


@pytest.fixture(name='synced')
def record_syncs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, unsynced: None) -> Synced:  # noqa: ARG001
    """Return the content of each file, and the names in each directory, at its latest sync."""
    synced: Synced = {}

    def record(descriptor: int, *_: object) -> None:
        for path in tmp_path, *tmp_path.rglob('*'):
            if os.path.samestat(path.stat(), os.fstat(descriptor)):
                names = sorted(each.name for each in path.glob('*'))
                synced[path] = names if path.is_dir() else path.read_bytes()

    monkeypatch.setattr('fcntl.fcntl' if sys.platform == 'darwin' else 'os.fsync', record)
    return synced


def without_logs(names: list[str]) -> list[str]:
    """Leave out the files that Apple's SQLite keeps beside a closed database."""
    return [name for name in names if not name.endswith(('-wal', '-shm'))]


def test_name_of_a_new_database_is_synced(tmp_path: Path, synced: Synced) -> None:
    load(tmp_path / 'node.db')
    assert synced == {tmp_path: ['node.db', 'node.db-wal']}


def test_new_directories_of_a_cluster_are_synced(tmp_path: Path, synced: Synced) -> None:
    Cluster('memory://a', peers=['memory://a'], data=tmp_path / 'var' / 'data')
    assert synced == {tmp_path: ['var'], tmp_path / 'var': ['data']}


@pytest.mark.asyncio
async def test_new_directory_of_serve_is_synced(
    tmp_path: Path, synced: Synced, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr('consensual.cli.serve.main.on_shutdown_signal', lambda _: None)
    config = Config(URL('http://127.0.0.1:7000'), tmp_path / 'data', quota=1)
    with pytest.raises(ConfigError, match='quota'):  # which ends it before it listens
        await serve(config, Secrets(), Lock())
    assert synced == {tmp_path: ['data']}


def test_final_name_of_a_backup_is_synced(tmp_path: Path, synced: Synced) -> None:
    write_backup(tmp_path / 'backup.db', BACKUP)
    assert without_logs(synced[tmp_path]) == ['backup.db']


def test_regular_file_is_synced_on_request(tmp_path: Path, synced: Synced) -> None:
    with (tmp_path / 'export').open('wb', buffering=0) as file:
        file.write(b'data')
        sync_if_supported(file.fileno())
    assert synced == {tmp_path / 'export': b'data'}


def test_new_name_of_a_readdressed_file_is_synced(tmp_path: Path, synced: Synced) -> None:
    with closing(Database(tmp_path / 'old.db')) as database:
        database.load()
        hard_state = replace(HARD_STATE, is_attached=False, node_id='a')
        database.write(replace(append(1), hard_state=hard_state))
    assert adopt_readdressed([tmp_path / 'old.db'], URL('memory://a'), tmp_path / 'new.db')
    assert without_logs(synced[tmp_path]) == ['new.db']


def test_names_of_a_rescued_file_and_its_directory_are_synced(
    tmp_path: Path, synced: Synced
) -> None:
    data = tmp_path / 'data'
    data.mkdir()
    with closing(Database(data / 'node.db')) as database:
        database.load()
        shutil.rmtree(data)
        database.check_files()
    assert synced == {tmp_path: ['data'], data: ['node.db']}


@pytest.mark.skipif(sys.version_info >= (3, 12), reason='SQLite never deletes that log there')
def test_name_of_a_log_that_was_put_back_is_synced(tmp_path: Path, synced: Synced) -> None:
    load(tmp_path / 'node.db')
    synced.clear()
    with failing_steps(range(2, 3)), pytest.raises(StorageError):
        load(tmp_path / 'node.db')
    assert 'node.db-wal' in synced[tmp_path]


def test_preallocated_log_is_synced(tmp_path: Path, synced: Synced) -> None:
    with closing(Database(tmp_path / 'node.db')) as database:
        database.load()
        database.write(append(1))
        database.checkpoint_if_due()
    assert len(synced[tmp_path / 'node.db-wal']) == PREALLOCATED_WAL_SIZE


def test_restored_header_of_the_log_is_synced(tmp_path: Path, synced: Synced) -> None:
    killed = killed_after(tmp_path / 'node.db', 3)
    content = wal_of(killed).read_bytes()
    wal_of(killed).write_bytes(bytes(16) + content[16:])
    check_wal(killed)
    assert synced[wal_of(killed)] == content


def test_log_of_a_killed_node_is_synced_before_it_grows(tmp_path: Path, synced: Synced) -> None:
    """Otherwise a power cut could tear its last write and keep the next: that looks like damage."""
    killed = killed_after(tmp_path / 'node.db', 3)
    content = wal_of(killed).read_bytes()
    load(killed)
    assert synced[wal_of(killed)] == content


@pytest.mark.parametrize(('name', 'expected'), [('EIO', StorageFailed), ('ENOSPC', StorageFull)])
def test_failed_sync_of_the_log_of_a_killed_node_is_a_storage_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str, expected: type[StorageError]
) -> None:
    killed = killed_after(tmp_path / 'node.db', 3)
    failure = Mock(side_effect=OSError(getattr(errno, name), name))
    with monkeypatch.context() as patch:
        patch.setattr(os, 'fsync', failure)
        patch.setattr(fcntl, 'fcntl', failure)  # for macOS
        with pytest.raises(expected, match=name):
            load(killed)
    assert count_commands(load(killed)) == 3


def test_erased_end_of_a_torn_write_is_synced(tmp_path: Path, synced: Synced) -> None:
    killed = killed_after(tmp_path / 'node.db', 3)
    content = bytearray(wal_of(killed).read_bytes())
    end = written_in(content)
    content[end - 1] ^= 1
    wal_of(killed).write_bytes(content)
    load(killed)
    assert written_in(synced[wal_of(killed)]) == end - FRAME


@pytest.mark.parametrize('frames_after', [0, 1])
def test_intact_frames_of_a_torn_write_are_erased_too(
    tmp_path: Path, synced: Synced, frames_after: int
) -> None:
    killed = killed_after(tmp_path / 'node.db', 1)  # a frame each for hard state and entry
    content = bytearray(wal_of(killed).read_bytes())
    end = written_in(content)
    content[end - frames_after * FRAME - 1] ^= 1
    wal_of(killed).write_bytes(content)
    assert load(killed) is None
    assert written_in(synced[wal_of(killed)]) == end - 2 * FRAME


@pytest.mark.skipif(not Path('/proc/thread-self/io').exists(), reason='needs the counters of Linux')
def test_small_write_counts_as_a_few_pages(tmp_path: Path) -> None:
    def count_bytes() -> int:
        words = Path('/proc/thread-self/io').read_text('ascii').split()
        return int(words[words.index('write_bytes:') + 1])

    with closing(Database(tmp_path / 'node.db')) as database:
        database.load()
        database.write(append(1))
        database.checkpoint_if_due()
        before = count_bytes()
        for number in range(2, 102):
            database.write(append(number))
        assert (count_bytes() - before) / 100 < 8 * os.sysconf('SC_PAGE_SIZE')


@pytest.mark.skipif(os.name != 'posix', reason='only POSIX systems sync directories')
def test_sync_of_a_directory_leaks_no_descriptor(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A process that saves backups regularly would run out of them."""
    descriptors = []
    monkeypatch.setattr('consensual.storage.sqlite.files.sync', descriptors.append)
    sync_directory(tmp_path)
    with pytest.raises(OSError, match=os.strerror(errno.EBADF)):
        os.fstat(descriptors[0])
