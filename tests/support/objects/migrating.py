"""Makes, converts and restores the backups of one node. They stay in a folder of the test."""

import re
from dataclasses import make_dataclass
from pathlib import Path
from typing import Any

import pytest

from consensual import Cluster, migrate_backup
from consensual.collections import Counter
from consensual.storage.backup import write_backup


def start(state: Any, heartbeat: float = 1, **options: Any) -> Cluster[Any]:
    """Return a node alone, for which a test can wait for minutes of virtual time."""
    url = 'memory://a'
    return Cluster(
        url, peers=[url], state=state, data=None, heartbeat=heartbeat, timeout=60, **options
    )


async def back_up(cluster: Cluster[Any], folder: Path) -> None:
    """Write `old.db`."""
    write_backup(folder / 'old.db', await cluster.node.operations.back_up())


def migrate(folder: Path, state: Any, convert: Any = None, **options: Any) -> Any:
    """Convert `old.db` to `new.db`, and return `state`."""
    migrate_backup(folder / 'old.db', folder / 'new.db', state=state, convert=convert, **options)
    return state


def restored(folder: Path, state: Any, **options: Any) -> Cluster[Any]:
    """Return a node that starts from `new.db`."""
    return start(state, restore=folder / 'new.db', **options)


def holder(type_: Any, value: Any = None) -> Any:
    fields = [('value', type_ | None), ('calls', Counter)]
    return make_dataclass('Holder', fields)(value, Counter())


async def store(folder, state):
    async with start(state) as cluster:
        await back_up(cluster, folder)


def check_refusal(folder, state, convert, place):
    with pytest.raises(ValueError, match=re.escape(place)):
        migrate(folder, state, convert)
    assert [file.name for file in folder.iterdir()] == ['old.db']
