"""The event loop waits for a small write only while the disk is fast."""

import asyncio
from pathlib import Path
from queue import Empty, SimpleQueue
from threading import Event
from typing import Any

import pytest

from consensual.raft import Write
from consensual.raft.core.log import Command, Entry
from consensual.raft.errors import StorageFailed
from consensual.storage.sqlite import storage as sqlite
from consensual.storage.sqlite.writer import Database
from tests.support.sqlite.sqlite_files import loaded, make

pytestmark = pytest.mark.asyncio

LONG = 60.0
"""A limit within which any disk is fast."""


def write_of(index: int, text: str = '1') -> Write:
    return Write(index, first_index=index, entries=[Entry(7, 9.0, Command(1, index, 0, 'a', text))])


async def test_small_write_to_a_fast_disk_is_durable_when_the_call_returns(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If it fails, the error is still that of the awaitable."""
    monkeypatch.setattr(sqlite, 'WAIT_LIMIT', LONG)
    async with loaded(await make(tmp_path / 'node.db')) as (storage, _):
        await storage.write(write_of(9))
        assert storage.write(write_of(10)).done()
        large = storage.write(write_of(11, '1' * 1000))
        assert not large.done()
        await large
        failing = storage.write(write_of(99))
        with pytest.raises(StorageFailed):
            await failing


async def test_event_loop_does_not_wait_while_it_has_another_storage(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Three nodes on one event loop would write one after the other, instead of together."""
    monkeypatch.setattr(sqlite, 'WAIT_LIMIT', LONG)
    async with loaded(await make(tmp_path / 'a.db')) as (storage, _):
        await storage.write(write_of(9))
        async with loaded(await make(tmp_path / 'b.db')) as (other, _):
            writing = storage.write(write_of(10))
            assert not writing.done()
            await writing
        assert other.path.exists()  # the closed storage is not garbage yet, and must not count
        assert storage.write(write_of(11)).done()


async def test_disk_that_stalls_delays_the_event_loop_only_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    may_write, write = Event(), Database.write

    def stall(*arguments: Any) -> None:
        assert may_write.wait(LONG / 2)
        write(*arguments)

    monkeypatch.setattr(sqlite, 'WAIT_LIMIT', LONG)
    async with loaded(await make(tmp_path / 'node.db')) as (storage, _):
        await storage.write(write_of(9))
        monkeypatch.setattr(Database, 'write', stall)
        monkeypatch.setattr(sqlite, 'WAIT_LIMIT', 0.001)
        first = storage.write(write_of(10))
        monkeypatch.setattr(sqlite, 'WAIT_LIMIT', LONG)
        second = storage.write(write_of(11))
        assert not first.done()
        may_write.set()
        await first
        await second


async def test_write_that_ends_just_as_the_event_loop_gives_up_is_reported(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    class LateQueue(SimpleQueue):
        def get(self, timeout: float | None = None) -> object:
            if timeout is not None:
                job.run()
                raise Empty
            return super().get(block=False)

    monkeypatch.setattr(sqlite, 'SimpleQueue', LateQueue)
    job = sqlite.Job(lambda: 'written', is_awaited=True)
    job.wait()
    assert job.future.result() == 'written'


async def test_event_loop_runs_while_the_file_is_being_closed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    loop = asyncio.get_running_loop()
    close = Database.close

    def close_slowly(database: Database) -> None:
        monkeypatch.setattr(Database, 'close', close)
        asyncio.run_coroutine_threadsafe(asyncio.sleep(0), loop).result(LONG / 2)
        database.close()

    async with loaded(tmp_path / 'node.db'):
        monkeypatch.setattr(Database, 'close', close_slowly)
