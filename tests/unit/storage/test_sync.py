"""On macOS, a sync flushes the cache of the drive. The system calls are imitated."""

import errno
import os
import sys
from pathlib import Path

import pytest

from consensual.storage.sqlite.files import sync_directory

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
