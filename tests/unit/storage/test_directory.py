"""A node takes over the file that `storage readdress` has given to it."""

from contextlib import closing

import pytest
from msgspec.structs import replace
from yarl import URL

from consensual.storage.directory import adopt_readdressed
from consensual.storage.sqlite.files import wal_of
from consensual.storage.sqlite.writer import Database
from tests.support.sqlite.sqlite_files import HARD_STATE, append
from tests.unit.storage.kill_points import load

pytestmark = pytest.mark.usefixtures('unsynced')


@pytest.fixture
def old(tmp_path):
    with closing(Database(tmp_path / 'old.db')) as database:
        database.load()
        hard_state = replace(HARD_STATE, is_attached=False, node_id='a')
        database.write(replace(append(1), hard_state=hard_state))
    return tmp_path / 'old.db'


@pytest.mark.parametrize('name', ['old.db', 'new.db'])
def test_file_is_adopted_beside_the_empty_log_that_apples_sqlite_leaves(old, name):
    wal_of(old.with_name(name)).touch()
    assert adopt_readdressed([old], URL('memory://a'), old.with_name('new.db'))
    assert len(load(old.with_name('new.db')).entries) == 1


@pytest.mark.parametrize('name', ['old.db', 'new.db'])
def test_file_is_not_moved_beside_a_log_with_data(old, name):
    wal_of(old.with_name(name)).write_bytes(b'data')
    assert not adopt_readdressed([old], URL('memory://a'), old.with_name('new.db'))
    assert old.exists()
