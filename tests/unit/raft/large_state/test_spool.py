"""A spool returns what was added to it, wherever it keeps that."""

import tracemalloc
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any
from zlib import crc32

import pytest

from consensual.raft.core.snapshot_data import CHUNK_SIZE, STREAMED_SIZE
from consensual.raft.large_state.spool import DataReader, Spool
from consensual.storage import SQLiteStorage

DATA = Random(0).randbytes(2 * STREAMED_SIZE + 7)


@pytest.mark.parametrize('size', [0, STREAMED_SIZE - 1, STREAMED_SIZE, 6 * CHUNK_SIZE, len(DATA)])
@pytest.mark.parametrize('folder', ['', 'missing'])
def test_data_is_read_as_it_was_added(tmp_path: Path, size: int, folder: str) -> None:
    content = DATA[:size]
    parts = (content[start : start + 100_000] for start in range(0, size, 100_000))
    data, checksum = Spool(tmp_path / folder).collect(parts)
    assert (len(data), checksum) == (size, crc32(content))
    assert isinstance(data, bytes) == (size < STREAMED_SIZE)
    assert data[CHUNK_SIZE - 1 : -1] == content[CHUNK_SIZE - 1 : -1]
    assert b''.join(DataReader(data).buffered()) == content


def test_memory_does_not_grow_with_the_data(tmp_path: Path) -> None:
    tracemalloc.start()
    try:
        Spool(tmp_path).collect(bytes(CHUNK_SIZE) for _ in range(64))
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 16 * CHUNK_SIZE


def test_data_is_complete_if_the_disk_fails_in_the_middle(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def fail(_: Path) -> None:
        raise OSError('full')

    spool = Spool(tmp_path)
    spool.append(DATA)
    spool.flush()
    monkeypatch.setattr('consensual.raft.large_state.spool.disk_usage', fail)
    assert bytes(spool.collect([DATA]).data) == DATA + DATA
    assert 'keeping a snapshot in memory' in caplog.text


@pytest.mark.more
@pytest.mark.asyncio
async def test_spool_does_not_take_the_space_that_the_storage_needs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    storage: Any = SQLiteStorage(tmp_path / 'a')
    await storage.load()
    await storage.stage(3 * DATA)
    needed, _ = storage.measure_disk()
    await storage.close()
    usage = SimpleNamespace(free=needed - CHUNK_SIZE)
    monkeypatch.setattr('consensual.raft.large_state.spool.disk_usage', lambda _: usage)
    assert bytes(Spool(tmp_path).collect(3 * [DATA]).data) == 3 * DATA
    assert 'keeping a snapshot in memory' in caplog.text
