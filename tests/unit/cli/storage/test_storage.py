"""`consensual storage inspect`, `verify` and `export`, which read the file of a stopped node.

Also the files that they and `readdress` refuse.
"""

import asyncio
import json
import os
import re
import shlex
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from yarl import URL

from consensual._host.shell import quote_path
from consensual.cli import main
from consensual.raft import Node, communication
from consensual.storage import SQLiteStorage
from tests.support.http import served_cluster
from tests.support.http.served_cluster import Output
from tests.support.sqlite.sqlite_files import (
    HARD_STATE,
    RECORDS,
    append,
    copy_of,
    files_beside,
    load,
    loaded,
    make,
    make_format_1,
    wal_of,
)

pytestmark = pytest.mark.asyncio
DOCUMENT = Path(__file__).parents[4] / 'docs' / 'reference' / 'sqlite.md'
ACTIONS = ['inspect'], ['verify'], ['export'], ['readdress', 'http://127.0.0.1:2']
"""Each with the arguments that follow the path."""


def run(*arguments: object) -> int:
    return served_cluster.run('storage', *arguments)


def contents_of(folder: Path) -> dict[Path, bytes]:
    return {file: file.read_bytes() for file in folder.iterdir()}


async def test_inspect_prints_the_state_and_verify_counts_the_records(
    tmp_path: Path, capsys: Output
) -> None:
    """In the example data, the incarnation is `incarnation`, and the cluster id is `cluster`."""
    path = await make(tmp_path / 'node.db')
    before = path.read_bytes()
    assert run('inspect', path) == 0
    *lines, size = capsys.readouterr().out.splitlines()
    created_by = lines.pop(2)
    assert created_by.startswith('created by        consensual ')
    assert lines == [
        f'file              {path}',
        'format            2',
        'node              bob:1',
        'incarnation       incarnation',
        'cluster           cluster',
        'member            yes',
        'term              7',
        'vote              alice:1',
        'log               5 entries, 4 to 8, last term 7',
        'commands          2 in the log',
        'snapshot          up to entry 3 of term 5, 17 bytes, voters alice:1',
    ]
    assert size == (
        f'size              {len(before)} bytes in the file, 0 bytes of it free, '
        '0 bytes in the write-ahead log'
    )
    assert run('verify', path) == 0
    assert capsys.readouterr().out == f'verified {RECORDS} records with 5 log entries\n'
    assert files_beside(path) == ['node.db'], 'other files were left behind'
    assert path.read_bytes() == before


async def test_storage_that_was_never_written_can_be_inspected_and_verified(
    tmp_path: Path, capsys: Output
) -> None:
    path = tmp_path / 'node.db'
    assert await load(path) is None
    assert run('inspect', path) == 0
    output = capsys.readouterr().out
    assert 'node              nothing has been written yet\n' in output
    assert 'log               no entries, the next index is 1\n' in output
    assert 'snapshot          -\n' in output
    assert run('verify', path) == 0
    # These records describe the file itself.
    assert capsys.readouterr().out == 'verified 3 records with 0 log entries\n'


async def test_first_damaged_record_is_reported_and_the_file_keeps_its_node(
    tmp_path: Path, capsys: Output
) -> None:
    path = await make(tmp_path / 'node.db')
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        connection.execute("UPDATE log SET entries = x'00' WHERE last IN (7, 8)")
        before = connection.execute('SELECT * FROM node').fetchall()
    for action, *arguments in ACTIONS:
        assert run(action, path, *arguments) == 1
        errors = capsys.readouterr().err
        assert errors.startswith(f'storage: {path}: log entry 7 fails its checksum; ')
    with closing(sqlite3.connect(path)) as connection:
        assert connection.execute('SELECT * FROM node').fetchall() == before


async def test_verify_finds_damage_outside_the_records(tmp_path: Path, capsys: Output) -> None:
    """The integrity check of SQLite finds a page that belongs to no table."""
    path = await make(tmp_path / 'node.db')
    content = bytearray(path.read_bytes())
    # Bytes 28 to 31 of an SQLite file are its number of pages. Add an empty page.
    pages = int.from_bytes(content[28:32]) + 1
    content[28:32] = pages.to_bytes(4)
    path.write_bytes(content + bytes(4096))
    assert run('verify', path) == 1
    assert f'{path}: the file is malformed' in capsys.readouterr().err


async def test_damaged_write_ahead_log_is_reported_and_not_changed(
    tmp_path: Path, capsys: Output
) -> None:
    """The damaged file may be needed to recover data from it."""
    async with loaded(tmp_path / 'node.db') as (storage, _):
        for number in range(1, 10):
            await storage.write(append(number))
        path = copy_of(tmp_path / 'node.db', 'killed.db')
    assert run('verify', path) == 0
    # 3 records describe the file, one has the term and vote, and the others are the log entries.
    assert capsys.readouterr().out == f'verified {3 + 1 + 9} records with 9 log entries\n'
    content = bytearray(wal_of(path).read_bytes())
    # Flip a bit in the page of the first frame. Before this page, there are the header of the log
    # (32 bytes) and the header of the frame (24 bytes).
    content[32 + 24 + 3000] ^= 1
    wal_of(path).write_bytes(content)
    for action in ('verify', 'export', 'inspect'):
        assert run(action, path) == 1
        assert 'killed.db-wal: frame 1 fails its checksum' in capsys.readouterr().err
    assert wal_of(path).read_bytes() == content


async def test_missing_write_ahead_log_is_reported(tmp_path: Path, capsys: Output) -> None:
    """`inspect` also prints what the main file contains: the first write, but not the second.

    If a majority of the nodes is lost, an operator compares the files to find the best one.
    """
    async with loaded(tmp_path / 'node.db') as (storage, _):
        await storage.write(append(1))
        await storage.write(append(2))  # before this, the first one is copied into the main file
        path = copy_of(tmp_path / 'node.db', 'killed.db')
    wal_of(path).unlink()
    for action in ('verify', 'export', 'inspect'):
        assert run(action, path) == 1
        output = capsys.readouterr()
        assert f'storage: {path}: the write-ahead log is missing' in output.err
        assert ('1 entries, 1 to 1, last term 1' in output.out) is (action == 'inspect')


@pytest.mark.skipif(os.name != 'posix', reason='SQLite follows links only on POSIX systems')
async def test_actions_use_the_write_ahead_log_beside_the_target_of_a_link(
    tmp_path: Path, capsys: Output
) -> None:
    """Without the log, they would read old data, and would not notice a running node."""
    link, target = tmp_path / 'link.db', tmp_path / 'killed.db'
    link.symlink_to('node.db')
    async with loaded(link) as (storage, _):
        for number in range(1, 10):
            await storage.write(append(number))
        copy_of(tmp_path / 'node.db', target.name)
        assert run('verify', link) == 2
        assert 'is in use by a node' in capsys.readouterr().err
    link.unlink()
    link.symlink_to(target)
    assert run('verify', link) == 0
    assert 'with 9 log entries' in capsys.readouterr().out
    content = bytearray(wal_of(target).read_bytes())
    content[32 + 24 + 3000] ^= 1
    wal_of(target).write_bytes(content)
    for action, *arguments in ACTIONS:
        assert run(action, link, *arguments) == 1
        assert 'killed.db-wal: frame 1 fails its checksum' in capsys.readouterr().err
    wal_of(target).unlink()
    assert run('verify', link) == 1
    assert 'If killed.db-wal was moved' in capsys.readouterr().err


@pytest.mark.parametrize(
    ('path', 'reason'), [('.', 'there is no file node.db'), ('file/node.db', 'there is no file')]
)
async def test_path_that_cannot_have_a_write_ahead_log_is_refused(
    tmp_path: Path, capsys: Output, monkeypatch: pytest.MonkeyPatch, path: str, reason: str
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / 'file').touch()
    assert run('verify', path) == 2
    assert reason in capsys.readouterr().err


async def test_advice_names_the_database_even_if_its_name_ends_like_a_log(
    tmp_path: Path, capsys: Output
) -> None:
    path = tmp_path / 'raft-wal'
    path.write_text('not a database ' * 100)
    run('verify', path)
    assert f'discard {quote_path(path)} --node' in capsys.readouterr().err


async def test_export_prints_each_entry_as_a_line_of_json(tmp_path: Path, capsys: Output) -> None:
    path = await make(tmp_path / 'node.db')
    assert run('export', path) == 0
    lines = [json.loads(line) for line in capsys.readouterr().out.splitlines()]
    alice = {'id': 'alice:1', 'url': 'http://alice:1', 'incarnation': 'incarnation of alice'}
    assert lines == [
        {'index': 4, 'term': 5, 'time': 1.25, 'kind': 'noop'},
        {'index': 5, 'term': 6, 'time': 2.5, 'kind': 'session', 'opener': 'opener'},
        {
            'index': 6,
            'term': 6,
            'time': 3.0,
            'kind': 'configuration',
            'voters': [alice],
            'outgoing': [],
            'learners': [],
            'request': 'request',
            'failure': '',
        },
        {
            'index': 7,
            'term': 7,
            'time': 4.75,
            'kind': 'command',
            'session': 5,
            'sequence': 1,
            'lowest': 1,
            'action': 'add',
            'parameters': {'amount': 40},
        },
        lines[3] | {'index': 8, 'time': 5.0, 'sequence': 2, 'parameters': {'amount': 2}},
    ]


@pytest.mark.parametrize(
    ('options', 'indices'),
    [
        (['--from', '6'], [6, 7, 8]),
        (['--to', '5'], [4, 5]),
        (['--from', '5', '--to', '5'], [5]),
        (['--from', '9'], []),
        (['--to', '3'], []),
    ],
)
async def test_export_prints_the_selected_entries(
    tmp_path: Path, capsys: Output, options: list[str], indices: list[int]
) -> None:
    path = await make(tmp_path / 'node.db')
    assert run('export', path, *options) == 0
    out, err = capsys.readouterr()
    lines = out.splitlines()
    assert [json.loads(line)['index'] for line in lines] == indices
    assert ('no log entries in this range' in err) is (not lines)


async def test_storage_in_use_is_refused(tmp_path: Path, capsys: Output) -> None:
    """The file is refused before and after the first write of the node, and is not changed."""
    path = tmp_path / 'node.db'
    async with loaded(path) as (storage, _):
        for number in (1, 2):
            for action, *arguments in ACTIONS:
                assert run(action, path, *arguments) == 2
                output = capsys.readouterr()
                assert output.err.startswith(f'storage: {path} is in use by a node')
                assert output.out == ''
            await storage.write(append(number))
    stored = await load(path)
    assert stored is not None
    assert stored.hard_state == HARD_STATE


@pytest.mark.more
async def test_file_that_is_not_a_storage_is_refused_and_not_changed(
    tmp_path: Path, capsys: Output
) -> None:
    (tmp_path / 'text').write_text('buy milk\n' * 100)
    (tmp_path / 'empty').touch()
    with closing(sqlite3.connect(tmp_path / 'other')) as connection:
        connection.execute('CREATE TABLE t (a)')
    newer = await make(tmp_path / 'newer')
    with closing(sqlite3.connect(newer)) as connection:
        connection.execute('PRAGMA user_version = 99')
    before = contents_of(tmp_path)
    for name, problem in (
        ('nothing', 'there is no file'),
        ('.', 'there is no file'),
        ('text', 'is not an SQLite file'),
        ('empty', 'is empty'),
        ('other', 'of another application'),
        ('newer', 'has format 99'),
    ):
        for action, *arguments in ACTIONS:
            assert run(action, tmp_path / name, *arguments) == 2
            output = capsys.readouterr()
            assert problem in output.err
            assert (output.err[:9], output.out) == ('storage: ', '')
    assert contents_of(tmp_path) == before


@pytest.mark.more
async def test_closed_output_pipe_causes_no_error_message(tmp_path: Path) -> None:
    """As in `export | head -1`. The exit status is the one of SIGPIPE."""
    await make(tmp_path / 'node.db')
    reading, writing = os.pipe()
    os.close(reading)
    arguments = [sys.executable, '-m', 'consensual', 'storage', 'export', tmp_path / 'node.db']
    process = await asyncio.create_subprocess_exec(
        *arguments, stdout=writing, stderr=subprocess.PIPE
    )
    os.close(writing)
    _, errors = await process.communicate()
    assert (process.returncode, errors) == (141, b'')


async def test_commands_in_the_documentation_work(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: Output
) -> None:
    """The page is docs/reference/sqlite.md."""
    await make(tmp_path / 'node.db')
    monkeypatch.chdir(tmp_path)
    lines = re.findall(
        r'^\$ python -m consensual (.*)$', DOCUMENT.read_text(encoding='utf-8'), re.MULTILINE
    )
    assert len(lines) == 3
    for line in lines:
        assert main(shlex.split(line)) == 0, line
        assert capsys.readouterr().out


@pytest.mark.more
async def test_example_in_the_documentation_works(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: Output
) -> None:
    """The second run of the program finds its cluster in the file."""
    (example,) = re.findall(r'```python\n(.*?)```', DOCUMENT.read_text(encoding='utf-8'), re.DOTALL)
    monkeypatch.chdir(tmp_path)
    for is_first in (True, False):
        url = URL('http://localhost:6000')
        names: dict[str, Any] = {
            'url': url,
            'sender': communication.Sender([url], {}),
            'Node': Node,
        }
        exec(example, names)  # noqa: S102 - the documentation is trusted
        async with names['node'] as node:
            assert not is_first or await node.solo() is None
            await node.ensure_linearizable()
    assert run('verify', 'node.db') == 0
    assert capsys.readouterr().out.startswith('verified ')


async def test_file_of_format_1_is_read_and_not_changed(tmp_path: Path, capsys: Output) -> None:
    """The commands print the same entries as for a file of the present format."""
    paths = make_format_1(tmp_path / 'old.db'), await make(tmp_path / 'new.db')
    content = paths[0].read_bytes()
    exported = []
    for path in paths:
        assert run('export', path) == 0
        exported.append(capsys.readouterr().out)
        assert run('inspect', path) == 0
        assert 'log               5 entries, 4 to 8, last term 7\n' in capsys.readouterr().out
        assert run('verify', path) == 0
        assert ' with 5 log entries\n' in capsys.readouterr().out
    assert exported[0] == exported[1]
    assert paths[0].read_bytes() == content
    assert files_beside(paths[0]) == ['old.db']


async def test_commands_that_share_an_entry_are_shown_one_by_one(
    tmp_path: Path, capsys: Output
) -> None:
    url, path = URL('memory://a'), tmp_path / 'node.db'
    sender, storage = communication.Sender([url], {}), SQLiteStorage(path)
    async with Node.from_url(url, sender=sender, storage=storage, processors={'a': str}) as node:
        assert await node.solo() is None
        await asyncio.gather(node.execute('a', 1), node.execute('a', [2]))
        index = node.status.last_index - 1  # the status counts both commands
    assert run('inspect', path) == 0
    assert 'commands          2 in the log\n' in capsys.readouterr().out
    assert run('export', path, '--from', index) == 0
    lines = map(json.loads, capsys.readouterr().out.splitlines())
    shown = [
        (line['index'], line['sequence'], line['action'], line['parameters']) for line in lines
    ]
    assert shown == [(index, 0, 'a', 1), (index, 1, 'a', [2])]
