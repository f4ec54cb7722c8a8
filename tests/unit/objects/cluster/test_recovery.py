"""A `Cluster` that is restored from a backup."""

from pathlib import Path

import pytest

from consensual import Cluster
from consensual.collections import Counter
from consensual.storage.backup import write_backup

pytestmark = [pytest.mark.asyncio, pytest.mark.more]


async def test_backup_is_logged_as_ignored_only_if_the_node_has_data(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level('INFO')
    url, backup, data = 'memory://a', tmp_path / 'backup.db', tmp_path / 'data'
    async with Cluster(url, peers=[url], state=Counter(), data=None) as cluster:
        await cluster.state.add(7)
        write_backup(backup, await cluster.node.operations.back_up())
    for total, messages in (8, 0), (9, 1):
        async with Cluster(url, peers=[url], state=Counter(), data=data, restore=backup) as cluster:
            assert await cluster.state.add(1) == total
        assert caplog.text.count('is not restoring') == messages
