"""Large snapshots stay on the disk while they are taken, sent, restored and backed up."""

import asyncio
import os
import re
import sqlite3
from contextlib import closing
from math import ceil
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from consensual._host.critical_section import CriticalSection
from consensual.machines import KeyValueStore
from consensual.raft import MessageKind, Stored, Write
from consensual.raft.driver.apply import capture
from consensual.raft.driver.apply.machine import GuardedMachine, PendingRestore
from consensual.raft.driver.background import snapshots
from consensual.raft.errors import SnapshotFailed, StorageCorrupted
from consensual.raft.interfaces import SnapshotData, streaming_of
from consensual.storage import MemoryStorage, SQLiteStorage
from consensual.storage.backup import read_backup, write_backup
from tests.support.cluster import NodeCluster, hang, urls_of
from tests.support.objects.clusters import use_protocol
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio

TEXTS = [letter * 400_000 for letter in 'wxyz']
OPTIONS: dict[str, Any] = {'recorder': None, 'election_timeout': 60}


class Plain(SQLiteStorage):
    """A subclass that knows nothing of streaming."""

    written: Any = None

    def write(self, write: Write) -> Any:
        if write.snapshot is not None:
            self.written = write.snapshot.data
        return super().write(write)


class Streaming(Plain):
    async def load_streamed(self) -> Stored | None:
        return await super().load_streamed()


async def fill(cluster: NodeCluster) -> None:
    for text in TEXTS:
        await cluster['a'].execute('add', text, timeout=60)
    await cluster['a'].take_snapshot()


@pytest.mark.more
@pytest.mark.parametrize('slice_time', [-1.0, 60.0])
@pytest.mark.parametrize(('cls', 'kind'), [(Streaming, SnapshotData), (Plain, bytes)])
async def test_new_member_gets_a_stored_snapshot_and_restarts_with_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, slice_time: float, cls: Any, kind: type
) -> None:
    monkeypatch.setattr(capture, 'SLICE_TIME', slice_time)
    monkeypatch.setattr(snapshots, 'SNAPSHOT_LIMIT', 100)  # it is only for earlier releases
    storages = {'a': Streaming(tmp_path / 'a'), 'b': cls(tmp_path / 'b')}
    async with NodeCluster(
        'a', idle='b', storages=storages, snapshot_every=2, **OPTIONS
    ) as cluster:
        await fill(cluster)
        assert await cluster['a'].attach_nodes(urls_of('b')) is None
        assert [type(each.written) for each in storages.values()] == [SnapshotData, kind]
        await cluster['b'].stop()
        await cluster.make('b', storage=cls(tmp_path / 'b')).start()
        await until(lambda: cluster.ledgers['b'].entries == TEXTS)
        assert len((await cluster['a'].operations.verify(timeout=300)).agreeing) == 2
    assert sorted(await asyncio.to_thread(os.listdir, tmp_path)) == ['a', 'b']


@pytest.mark.more
async def test_stored_piece_is_read_once_for_a_batch_of_chunks(tmp_path: Path) -> None:
    """The first chunk is read alone, and the other seven of the window together."""
    storages = {'a': Streaming(tmp_path / 'a')}
    async with NodeCluster(
        'a', idle='b', storages=storages, snapshot_every=2, **OPTIONS
    ) as cluster:
        await fill(cluster)
        data = storages['a'].written
        data.read_chunk = Mock(wraps=data.read_chunk)
        cluster.network.add(hang, kinds=[MessageKind.INSTALL_SNAPSHOT])
        attaching = asyncio.create_task(cluster['a'].attach_nodes(urls_of('b')))
        await until(lambda: cluster.network.sent['a', 'b', MessageKind.INSTALL_SNAPSHOT] == 8)
        attaching.cancel()
        assert data.read_chunk.call_count == 2


@pytest.mark.more
async def test_streamed_backup_is_restored_by_any_storage_and_stays_usable(tmp_path: Path) -> None:
    storages = {name: SQLiteStorage(tmp_path / name) for name in 'ab'} | {'c': MemoryStorage()}
    async with NodeCluster('a', idle='bc', storages=storages, **OPTIONS) as cluster:
        await fill(cluster)
        plain: Any = await cluster['a'].operations.back_up()
        streamed: Any = await cluster['a'].operations.back_up(streamed=True)
        assert (type(plain.snapshot.data), type(streamed.snapshot.data)) == (bytes, SnapshotData)
        write_backup(tmp_path / 'backup', streamed)
        loaded: Any = read_backup(tmp_path / 'backup')
        assert loaded.snapshot.data == bytes(streamed.snapshot.data)
        backup = read_backup(tmp_path / 'backup', streamed=True)
        for name in 'bc':
            await cluster[name].operations.restore(backup)
            assert cluster.ledgers[name].entries == TEXTS
            await cluster[name].stop()


@pytest.mark.more
async def test_leader_replaces_a_snapshot_that_is_damaged_in_its_file(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    def damage() -> None:
        with (tmp_path / 'a').open('r+b') as file:
            for found in re.finditer(b'w{2000}', file.read()):
                file.seek(found.start() + 100)
                file.write(b'v')

    storages = {'a': SQLiteStorage(tmp_path / 'a')}
    async with NodeCluster(
        'a', idle='b', storages=storages, snapshot_every=2, **OPTIONS
    ) as cluster:
        for _ in range(4):  # more than SQLite caches
            await fill(cluster)
        await cluster['a'].execute('add', 1, timeout=60)  # it follows the snapshot's checkpoint
        damage()
        assert await cluster['a'].attach_nodes(urls_of('b')) is None
        assert await cluster['b'].query('entries', timeout=60) == [*TEXTS * 4, 1]
        assert 'cannot read its snapshot' in caplog.text
        assert 'snapshot' not in [problem.kind for problem in cluster['a'].problems()]


@pytest.mark.more
async def test_damaged_snapshot_is_a_problem_until_it_is_replaced(tmp_path: Path) -> None:
    storages = {'a': Streaming(tmp_path / 'a')}
    async with NodeCluster(
        'a', idle='b', storages=storages, snapshot_every=2, **OPTIONS
    ) as cluster:
        await fill(cluster)
        storages['a'].written.read_chunk = Mock(side_effect=StorageCorrupted('damaged'))
        cluster.ledgers['a'].entries.append(object())  # so that the next snapshot fails
        attaching = asyncio.create_task(cluster['a'].attach_nodes(urls_of('b')))
        await until(lambda: 'cannot read its snapshot' in str(cluster['a'].problems()))
        cluster.ledgers['a'].entries.pop()
        await cluster['a'].take_snapshot()
        assert await attaching is None
        assert await cluster['b'].query('entries', timeout=60) == TEXTS


async def test_wrapper_that_forwards_attributes_has_not_opted_in(tmp_path: Path) -> None:
    storage = SQLiteStorage(tmp_path / 'a')

    class Wrapper:
        def __getattr__(self, name: str) -> Any:
            return getattr(storage, name)

    assert (streaming_of(storage), streaming_of(Wrapper())) == (storage, None)


@pytest.mark.more
async def test_snapshot_beyond_the_limit_of_earlier_releases_fails_and_the_log_stays(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    use_protocol(monkeypatch, 3)
    monkeypatch.setattr(snapshots, 'SNAPSHOT_LIMIT', 1000)
    async with NodeCluster('a', **OPTIONS) as cluster:
        await cluster['a'].take_snapshot()
        index = cluster['a'].status.snapshot_index
        await cluster['a'].execute('add', 'x' * 1000)
        with pytest.raises(SnapshotFailed, match='earlier releases accept at most 1000 bytes'):
            await cluster['a'].take_snapshot()
        assert cluster['a'].status.snapshot_index == index > 0


@pytest.mark.more
async def test_same_node_sends_its_snapshot_after_a_restart_and_frees_old_ones(
    tmp_path: Path,
) -> None:
    storages = {name: SQLiteStorage(tmp_path / name) for name in 'ab'}
    options = OPTIONS | {'election_timeout': 1}  # a restart waits for an election
    async with NodeCluster(
        'a', idle='b', storages=storages, snapshot_every=2, **options
    ) as cluster:
        await fill(cluster)
        await cluster['a'].stop()
        await cluster['a'].start()
        assert await cluster['a'].attach_nodes(urls_of('b')) is None
        for text in 'pqr':
            await cluster['b'].execute('add', text, timeout=60)
            for name in 'ab':
                await cluster[name].take_snapshot()
        assert cluster.ledgers['a'].entries == cluster.ledgers['b'].entries == [*TEXTS, *'pqr']
        chunks = ceil(sum(map(len, TEXTS)) / SnapshotData.CHUNK_SIZE)
    for name in 'ab':
        with closing(sqlite3.connect(tmp_path / name)) as file:
            assert file.execute('SELECT count(*) FROM piece').fetchone() == (2 * chunks,), name


async def test_restore_that_is_cancelled_just_after_decoding_changes_nothing() -> None:
    """The node may have been reset, and would apply a new log to the state of the old cluster."""
    loop, store = asyncio.get_running_loop(), KeyValueStore()
    initial, decoding = store.snapshot(), loop.create_future()
    restoring = PendingRestore(Mock(data=b'', configuration=Mock(program=None)))
    restoring.start(
        Mock(wraps=loop, time=lambda: 0, run_in_executor=lambda *_: decoding),
        GuardedMachine(store),
        CriticalSection(),
        Mock(),
    )
    decoding.set_result(Mock(state=initial | {'revision': 7}))
    restoring.cancel()
    await asyncio.sleep(0)
    assert store.snapshot() == initial
