"""A node takes over the file that `storage readdress` has given to it."""

import pytest
from msgspec.structs import replace
from yarl import URL

from consensual.raft import Write
from consensual.storage.directory import adopt_readdressed
from consensual.storage.sqlite.files import wal_of
from tests.support.sqlite.sqlite_files import HARD_STATE, SNAPSHOT, append
from tests.unit.storage.kill_points import load
from tests.unit.storage.written_files import write_all

pytestmark = pytest.mark.usefixtures('unsynced')

READDRESSED = replace(HARD_STATE, is_attached=False, node_id='a')


def first_write(**changes):
    return replace(append(1), hard_state=replace(READDRESSED, **changes))


@pytest.fixture
def old(tmp_path):
    return write_all(tmp_path / 'old.db', [first_write()])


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


@pytest.mark.parametrize(
    'writes',
    [
        pytest.param([first_write(node_id='b')], id='another node'),
        pytest.param([first_write(is_attached=True)], id='copy of a member'),
        pytest.param([first_write(awaits_readmission=True)], id='out of date'),
        pytest.param([Write(1, READDRESSED, 4, [], SNAPSHOT, 4)], id='backup'),
        pytest.param([], id='never written'),
    ],
)
def test_only_a_file_that_was_readdressed_to_the_node_is_adopted(old, writes):
    other, new = write_all(old.with_name('first.db'), writes), old.with_name('new.db')
    assert not adopt_readdressed([other], URL('memory://a'), new)
    assert adopt_readdressed([other, old], URL('memory://a'), new)
    assert (other.exists(), old.exists()) == (True, False)


def test_file_of_the_node_is_not_replaced_by_a_readdressed_one(old):
    own = old.with_name('new.db')
    own.write_bytes(b'the data of the node')
    assert adopt_readdressed([old], URL('memory://a'), own)
    assert (own.read_bytes(), old.exists()) == (b'the data of the node', True)


def test_readdressed_file_is_adopted_after_its_log_was_compacted(old):
    write_all(old, [append(2), append(3), append(4), Write(5, snapshot=SNAPSHOT, log_start=4)])
    assert adopt_readdressed([old], URL('memory://a'), old.with_name('new.db'))
