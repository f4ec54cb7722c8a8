"""`MemoryStorage` passes the conformance suite for storages, also with delayed writes."""

import asyncio
from functools import cached_property

import pytest

from consensual.raft import Storage
from consensual.storage import MemoryStorage
from consensual.testing.conformance import StorageConformance


class TestMemoryStorage(StorageConformance):
    """The data are in the object. So `open` returns it again, and after a crash a copy of it."""

    pytestmark = pytest.mark.looptime(idle_timeout=2, noop_cycles=0)

    @cached_property
    def storages(self) -> dict[str, MemoryStorage]:
        return {}

    def make(self) -> MemoryStorage:
        return MemoryStorage()

    def open(self, name: str) -> MemoryStorage:
        return self.storages.setdefault(name, self.make())

    def crash(self, storage: Storage, name: str) -> None:
        assert isinstance(storage, MemoryStorage)
        self.storages[name] = storage.copy_after_crash()


class TestDelayedMemoryStorage(TestMemoryStorage):
    """Writes become durable some turns of the event loop later."""

    def make(self) -> MemoryStorage:
        async def later() -> None:
            for _ in range(5):
                await asyncio.sleep(0)

        return MemoryStorage(durable_after=later)
