"""A fixture for tests that open thousands of files."""

import sqlite3
from functools import partial
from typing import Any

import pytest


class Unsynced(sqlite3.Connection):
    """Connection that never syncs, which would take long. The tests check only the contents."""

    def execute(self, sql: str, *parameters: Any) -> sqlite3.Cursor:
        """Run a statement, but never switch syncs on."""
        return super().execute(sql.replace('synchronous = FULL', 'synchronous = OFF'), *parameters)


@pytest.fixture
def unsynced(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let all connections be `Unsynced`."""
    monkeypatch.setattr(sqlite3, 'connect', partial(sqlite3.connect, factory=Unsynced))
