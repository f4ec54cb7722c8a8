"""The suite for storages finds typical mistakes in storages that use a file."""

import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from consensual.raft import Storage, Stored
from consensual.raft.errors import StorageCorrupted
from consensual.testing.conformance import StorageConformance
from consensual.testing.conformance.storage import page_cache
from tests.integration.conformance import file_storages as storages


class TestFileStorage(StorageConformance):
    """A correct storage. After a crash, `open` uses copies of its files."""

    sequences = 10
    make: Callable[[Path], Any] = storages.FileStorage

    def setup_method(self) -> None:
        self.paths: dict[str, Path] = {}

    def open(self, name: str) -> Any:
        return self.make(self.paths.setdefault(name, self.directory / name))

    def crash(self, storage: Storage, name: str) -> None:  # noqa: ARG002
        source = self.paths[name]
        self.paths[name] = source.with_name(f'{source.name}+')
        for end in ('-wal', ''):  # a database has a second file
            if Path(f'{source}{end}').exists():
                shutil.copyfile(f'{source}{end}', f'{self.paths[name]}{end}')


@pytest.mark.more
class TestDatabaseStorage(TestFileStorage):
    """A correct storage in an SQLite database."""

    make = storages.DatabaseStorage


@pytest.mark.asyncio
@pytest.mark.parametrize(('broken', 'rule', 'message'), storages.MISTAKES)
async def test_suite_names_the_mistake(
    broken: Any, rule: str, message: str, tmp_path: Path
) -> None:
    if rule == 'completed_write_is_on_the_disk' and not page_cache.can_tell(tmp_path):
        pytest.skip('this system does not tell whether data is on the disk')
    suite = TestFileStorage()
    suite.setup_method()
    suite.directory, suite.make = tmp_path, broken
    with pytest.raises(AssertionError, match=message):
        await getattr(suite, f'test_{rule}')()


class SetsDamagedDataAside(storages.FileStorage):
    """Keeps its file in a folder, and renames that folder if the file is damaged."""

    def __init__(self, path: Path) -> None:
        path.mkdir(exist_ok=True)
        super().__init__(path / 'log')

    def load(self) -> Stored | None:
        try:
            return super().load()
        except StorageCorrupted:
            self.path.parent.replace(self.path.parent.with_suffix('.damaged'))
            raise


@pytest.mark.asyncio
async def test_storage_may_move_its_damaged_files(tmp_path: Path) -> None:
    suite = TestFileStorage()
    suite.setup_method()
    suite.directory, suite.make = tmp_path, SetsDamagedDataAside
    await suite.test_damaged_record_is_not_skipped()
