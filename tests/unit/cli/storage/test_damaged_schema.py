"""SQLite quotes a damaged schema in its error message, which Python then cannot decode."""

from pathlib import Path

import pytest

from consensual.raft.errors import StorageCorrupted
from consensual.storage import SQLiteStorage
from consensual.storage.backup import read_backup
from consensual.testing.free_ports import free_url
from tests.support.http.served_cluster import Output, cluster_served, consensual

pytestmark = [pytest.mark.asyncio, pytest.mark.more]


async def test_damaged_schema_gets_a_clear_error_from_each_reader(
    tmp_path: Path, capsys: Output
) -> None:
    path = tmp_path / 'node.db'
    async with cluster_served(1, storage=SQLiteStorage(path)):
        pass
    path.write_bytes(path.read_bytes().replace(b'CREATE TABLE', b'CREATE \xd4ABLE'))
    with pytest.raises(StorageCorrupted, match='schema'):
        read_backup(path)
    for action, *rest in ['verify'], ['inspect'], ['export'], ['readdress', str(free_url())]:
        assert await consensual('storage', action, path, *rest) == 2
        assert 'schema' in capsys.readouterr().err
    assert await consensual('storage', 'discard', path, '--node', free_url()) == 2
    assert 'add --url' in capsys.readouterr().err
