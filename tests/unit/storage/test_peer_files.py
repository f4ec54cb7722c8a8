"""A peer's file that no node uses is stray if it may hold commands. It prevents a bootstrap."""

from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from consensual.raft.records import Address, Entry, Founding, NoOp, Write
from consensual.storage.sqlite.peer_files import StorageBesidePeers
from tests.support.sqlite.sqlite_files import (
    ALICE,
    HARD_STATE,
    RECONFIGURATION,
    SNAPSHOT,
    close,
    execute,
    load,
    loaded,
    make,
    wal_of,
)
from tests.unit.storage.killed_files import killed_after

pytestmark = [pytest.mark.asyncio, pytest.mark.usefixtures('unsynced')]

FORMING = Entry(
    5, 1.0, replace(RECONFIGURATION, founding=Founding((Address(ALICE.id, ALICE.url),)))
)
NO_OP = Entry(5, 1.0, NoOp())
OPENED = Entry(5, 1.0, RECONFIGURATION)


async def is_stray(file: Path) -> bool:
    storage = StorageBesidePeers(file.with_name('own.db'), {'peer': file})
    await storage.load()
    try:
        return await storage.is_stray('peer')
    finally:
        await close(storage)


@pytest.mark.parametrize(
    ('write', 'expected'),
    [
        pytest.param(Write(1, HARD_STATE), False, id='no log'),
        pytest.param(Write(1, HARD_STATE, 1, [FORMING, NO_OP]), False, id='forming'),
        pytest.param(Write(1, HARD_STATE, 4, [FORMING], SNAPSHOT, 4), False, id='restoring'),
        pytest.param(Write(1, HARD_STATE, 1, [FORMING, NO_OP, OPENED]), True, id='opened'),
        pytest.param(Write(1, HARD_STATE, 4, [NO_OP], SNAPSHOT, 4), True, id='compacted'),
    ],
)
async def test_file_is_stray_once_its_cluster_has_finished_its_bootstrap(
    tmp_path: Path, write: Write, expected: bool
) -> None:
    async with loaded(tmp_path / 'peer.db') as (storage, _):
        await storage.write(write)
    assert await is_stray(tmp_path / 'peer.db') == expected


async def test_file_that_was_never_written_is_not_stray(tmp_path: Path) -> None:
    file = tmp_path / 'peer.db'
    assert not await is_stray(file)
    file.touch()
    assert not await is_stray(file)
    await load(file)
    assert not await is_stray(file)


async def test_file_without_its_write_ahead_log_is_stray(tmp_path: Path) -> None:
    """The main file looks empty, but the log had commands."""
    killed = killed_after(tmp_path / 'peer.db', 3)
    wal_of(killed).unlink()
    assert await is_stray(killed)


async def test_file_in_use_is_not_stray_and_is_opened_only_by_sqlite(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """On POSIX systems, closing it otherwise would release the lock of a peer in this process."""
    file = await make(tmp_path / 'peer.db')
    open_file = Path.open

    def open_other_file(path: Path, *arguments: Any, **options: Any) -> object:
        assert path != file
        return open_file(path, *arguments, **options)

    async with loaded(file):
        monkeypatch.setattr(Path, 'open', open_other_file)
        assert not await is_stray(file)


async def test_file_with_a_damaged_schema_is_stray(tmp_path: Path) -> None:
    file = await make(tmp_path / 'peer.db')
    file.write_bytes(file.read_bytes().replace(b'CREATE TABLE log', b'CREATE \xffABLE log'))
    assert await is_stray(file)


async def test_file_whose_log_has_lost_its_keys_is_stray(tmp_path: Path) -> None:
    file = await make(tmp_path / 'peer.db')
    execute(file, 'ALTER TABLE log RENAME TO intact')
    execute(file, 'CREATE TABLE log AS SELECT NULL AS last, entries, checksum FROM intact')
    assert await is_stray(file)
