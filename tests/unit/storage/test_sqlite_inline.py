"""With `inline_writes`, small writes run on the event loop's thread while the disk is fast."""

from collections.abc import AsyncIterator
from itertools import count
from pathlib import Path
from threading import Event, current_thread, main_thread

import pytest
import pytest_asyncio
from msgspec.structs import replace

from consensual.raft import Write
from consensual.raft.errors import StorageFailed
from consensual.storage import SQLiteStorage
from consensual.storage.sqlite import storage as sqlite
from consensual.storage.sqlite import writer
from consensual.storage.sqlite.reader import CHECKPOINT_FRAMES
from consensual.storage.sqlite.writer import Database
from tests.support.sqlite.sqlite_files import SNAPSHOT, close, loaded, make
from tests.support.waiting import until
from tests.unit.storage.timed_writes import LONG, write_of

pytestmark = pytest.mark.asyncio

FIRST = 9
"""The index after the entries that `make` stores."""


class Disk:
    """Appends entries to a storage, on a virtual clock.

    seconds: how long each write takes.
    may_write: writes on the storage's thread wait for it.
    inline: for each write so far, whether it ran on the event loop's thread.
    """

    def __init__(self, storage: SQLiteStorage) -> None:
        self.storage = storage
        self.now = self.seconds = 0.0
        self.may_write = Event()
        self.may_write.set()
        self.inline: list[bool] = []
        self.indexes = count(FIRST)

    async def append(self, text: str = '1') -> bool:
        """Append an entry; return whether that was done inline."""
        await self.storage.write(write_of(next(self.indexes), text))
        return self.inline[-1]

    async def append_until_inline(self) -> None:
        """The thread may still be busy for a moment after it has reported a result."""
        await until(self.append)


@pytest_asyncio.fixture
async def disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Disk]:
    disk = Disk(SQLiteStorage(await make(tmp_path / 'node.db'), inline_writes=True))
    carry_out = Database.write

    def write(database: Database, write: Write) -> None:
        is_inline = current_thread() is main_thread()
        assert is_inline or disk.may_write.wait(LONG)
        disk.inline.append(is_inline)
        disk.now += disk.seconds
        carry_out(database, write)

    monkeypatch.setattr(Database, 'write', write)
    monkeypatch.setattr(sqlite, 'monotonic', lambda: disk.now)
    monkeypatch.setattr(sqlite, 'CHECK_INTERVAL', LONG)
    await disk.storage.load()
    await disk.append_until_inline()
    yield disk
    await close(disk.storage)


async def test_only_small_writes_are_inline(disk: Disk) -> None:
    assert [await disk.append(), await disk.append('1' * 1000)] == [True, False]


async def test_writes_are_not_inline_by_default(disk: Disk) -> None:
    await close(disk.storage)
    async with loaded(disk.storage.path) as (disk.storage, _):
        assert not any([await disk.append() for _ in range(20)])


async def test_inline_writes_are_loaded_again(disk: Disk) -> None:
    await disk.append()
    await close(disk.storage)
    async with loaded(disk.storage.path) as (_, stored):
        assert stored.first_index + len(stored.entries) == next(disk.indexes)


async def test_inline_write_does_not_overtake_a_queued_one(disk: Disk) -> None:
    disk.may_write.clear()
    writes = [disk.storage.write(write_of(next(disk.indexes), text)) for text in ('1' * 1000, '1')]
    disk.may_write.set()
    for write in writes:
        await write
    assert disk.inline[-2:] == [False, False]


async def test_one_slow_write_sends_the_next_ones_to_the_thread(disk: Disk) -> None:
    """They stay there until the disk has been fast for `INLINE_PAUSE`."""
    disk.seconds = 2 * sqlite.SLOW_WRITE
    assert await disk.append()
    disk.now += 0.9 * sqlite.INLINE_PAUSE
    assert not await disk.append()  # slow again
    disk.now += 0.9 * sqlite.INLINE_PAUSE
    disk.seconds = 0
    assert not any([await disk.append() for _ in range(20)])
    disk.now += 0.2 * sqlite.INLINE_PAUSE
    await disk.append_until_inline()


async def test_writes_are_not_inline_while_the_loop_has_another_storage(
    disk: Disk, tmp_path: Path
) -> None:
    async with loaded(tmp_path / 'other.db'):
        assert not await disk.append()


async def test_thread_makes_the_checkpoints_of_inline_writes(
    disk: Disk, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Or the write-ahead log would grow without a limit."""
    threads = []
    monkeypatch.setattr(
        writer, 'checkpoint_or_postpone', lambda *_: threads.append(current_thread())
    )
    monkeypatch.setattr(writer, 'CHECKPOINT_FRAMES', CHECKPOINT_FRAMES // 8)
    for _ in range(CHECKPOINT_FRAMES // 8):
        await disk.append()
    await until(lambda: threads)
    assert main_thread() not in threads


async def test_error_of_an_inline_write_is_that_of_its_awaitable(disk: Disk) -> None:
    writing = disk.storage.write(write_of(9999))
    assert disk.inline[-1]
    with pytest.raises(StorageFailed):
        await writing


async def test_no_write_follows_one_that_a_signal_has_interrupted(
    disk: Disk, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It could become part of a transaction that is never committed."""

    def interrupt(*_: object) -> None:
        raise KeyboardInterrupt

    write = write_of(next(disk.indexes))
    with monkeypatch.context() as patch:
        patch.setattr(writer.records, 'log_rows', interrupt)
        with pytest.raises(KeyboardInterrupt):
            disk.storage.write(write)
    with pytest.raises(StorageFailed, match='KeyboardInterrupt'):
        await disk.storage.write(write)


async def test_snapshot_is_not_written_inline_with_a_small_entry(disk: Disk) -> None:
    """A large one would stop the heartbeats."""
    await disk.storage.write(replace(write_of(next(disk.indexes)), snapshot=SNAPSHOT))
    assert not disk.inline[-1]


async def test_event_loop_does_not_wait_for_a_checkpoint(
    disk: Disk, monkeypatch: pytest.MonkeyPatch
) -> None:
    may_finish = Event()

    def stall(_: Database) -> None:
        may_finish.wait(LONG)
        may_finish.set()

    monkeypatch.setattr(Database, 'checkpoint_if_due', stall)
    await disk.append('1' * 1000)
    writing = disk.storage.write(write_of(next(disk.indexes)))
    assert not may_finish.is_set()
    may_finish.set()
    await writing
