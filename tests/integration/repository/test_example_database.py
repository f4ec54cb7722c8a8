"""The SQLite database in the examples is the same after a snapshot and a restart."""

from pathlib import Path
from random import Random
from runpy import run_path
from typing import Any
from unittest.mock import patch

import pytest

from consensual import direct
from tests.support.objects.clusters import one_node
from tests.support.pages import ROOT

with patch('consensual.register_type'):  # its conversion of arrays would reach the other tests
    Database = run_path(str(ROOT / 'examples' / 'foreign_types' / 'foreign_parts.py'))['Database']


async def run_node(folder: Path, script: str) -> Any:
    """Start a node, run the statements, and take a snapshot. Return the rows of the last one."""
    async with one_node(Database(), folder) as cluster:
        results = [await cluster.state.execute(sql, []) for sql in script.split(';')]
        await cluster.node.take_snapshot()
    return results[-1]


@pytest.mark.asyncio
@pytest.mark.parametrize(
    ('script', 'query', 'expected'),
    [
        ('select 1', 'select count(*) from sqlite_master', 0),
        ('create table t(x); insert into t(rowid) values (7)', 'select rowid from t', 7),
        ('pragma user_version = 4', 'pragma user_version', 4),
        (
            "create virtual table t using fts5(x); insert into t values ('green tea')",
            "select x from t where t match 'tea'",
            'green tea',
        ),
        ('create table t(x); insert into t values (9e999)', 'select x > 1e308 from t', 1),
    ],
    ids=['empty', 'row id', 'version', 'full text', 'infinity'],
)
async def test_restart_keeps_the_database(
    script: str, query: str, expected: object, tmp_path: Path
) -> None:
    await run_node(tmp_path, script)
    assert await run_node(tmp_path, query) == [(expected,)]


@pytest.mark.asyncio
async def test_snapshot_of_sql_statements_still_opens(tmp_path: Path) -> None:
    with patch.object(Database, 'snapshot', lambda self: list(self.db.iterdump())):
        await run_node(tmp_path, 'create table t(x); insert into t values (1)')
    await run_node(tmp_path, 'insert into t values (2)')
    assert await run_node(tmp_path, 'select x from t') == [(1,), (2,)]


def test_pragma_survives_a_restart_only_if_restore_sets_it() -> None:
    class WithForeignKeys(Database):
        def restore(self, value: str | list[str]) -> None:
            super().restore(value)
            self.db.execute('pragma foreign_keys = on')

    def read_after_a_restart(database: Any) -> Any:
        direct(database.execute)('pragma foreign_keys = on', [])
        database.restore(database.snapshot())
        return direct(database.execute)('pragma foreign_keys', [])

    assert read_after_a_restart(Database()) == [(0,)]
    assert read_after_a_restart(WithForeignKeys()) == [(1,)]


def test_restarted_node_has_the_same_snapshots_as_the_others() -> None:
    """Otherwise `verify` would report a difference."""
    random = Random(1)
    steady = Database()
    restarted = Database()
    for _ in range(500):
        table = random.choice('abc')
        insert = f'insert into {table} values (?)', ['x' * random.randrange(6000)]  # noqa: S608
        delete = f'delete from {table} where rowid % 3 = ?', [random.randrange(3)]  # noqa: S608
        change = random.choice([*[insert] * 10, delete, delete, (f'drop table {table}', [])])
        for database in steady, restarted:
            direct(database.execute)(f'create table if not exists {table}(x)', [])
            direct(database.execute)(*change)
        snapshot = restarted.snapshot()
        is_same = snapshot == steady.snapshot()  # pytest would take long to show the difference
        assert is_same
        restarted.restore(snapshot)
