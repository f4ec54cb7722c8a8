"""A forked process neither uses nor closes its parent's file.

These tests imitate the fork. `tests/integration/storage` has tests with real processes.
"""

import gc
import os
import runpy
import sqlite3
import weakref
from contextlib import closing
from copy import copy
from pathlib import Path
from threading import Thread
from typing import Any

import pytest

from consensual.raft.errors import StorageFailed
from consensual.storage.sqlite import writer
from consensual.storage.sqlite.writer import Database
from tests.support.heap import only_new_objects
from tests.support.sqlite.sqlite_files import append, loaded, wal_of
from tests.unit.storage.conftest import Unsynced
from tests.unit.storage.kill_points import load

pytestmark = pytest.mark.usefixtures('unsynced')


def test_child_can_neither_load_nor_write(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    child = os.getpid() + 1
    with closing(Database(tmp_path / 'node.db')) as database:
        database.load()
        with monkeypatch.context() as patch:
            patch.setattr(os, 'getpid', lambda: child)
            for use in database.load, lambda: database.write(append(1)):
                with pytest.raises(StorageFailed, match='fork'):
                    use()
    assert load(tmp_path / 'node.db') is None


def test_child_never_closes_the_connection(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """SQLite would delete the write-ahead log, which the parent still uses."""
    hooks = {}
    connections = weakref.WeakSet()

    def connect(*arguments: Any, **options: Any) -> sqlite3.Connection:
        connection = Unsynced(*arguments, **options)
        connections.add(connection)
        return connection

    monkeypatch.setattr(sqlite3, 'connect', connect)
    monkeypatch.setattr('consensual._host.fork.at_fork', hooks.update)
    module = runpy.run_path(writer.__file__)  # a copy, whose hook affects no other test
    with only_new_objects():
        with closing(module['Database'](tmp_path / 'node.db')) as database:
            database.load()
            hooks['after_in_child']()
        gc.collect()
    (connection,) = connections
    with closing(connection):
        assert wal_of(tmp_path / 'node.db').stat().st_size


@pytest.mark.asyncio
async def test_child_does_not_wait_for_the_thread_of_its_parent(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    child = os.getpid() + 1
    async with loaded(tmp_path / 'node.db') as (storage, _):
        inherited = copy(storage)
        with monkeypatch.context() as patch:
            patch.setattr(os, 'getpid', lambda: child)
            patch.setattr(Thread, 'is_alive', lambda _: False)
            with pytest.raises(StorageFailed, match='fork'):
                inherited.write(append(1))
            assert inherited.close() is None
