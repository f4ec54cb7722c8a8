"""A terminal gets output for people. A pipe gets what scripts rely on."""

import json
import re
from typing import Any

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from consensual._net.messages import json_response
from consensual.cli.terminal import printable
from consensual.raft import NodeStatus
from tests.support.http.served_cluster import Output, cluster_served, consensual

pytestmark = pytest.mark.asyncio

ADVICE = 'Check the log of that node first, and then run `consensual detach --reset` on it.'
PROBLEMS = [
    {'kind': 'waiting', 'text': 'a is waiting: b is silent.', 'advice': ADVICE},
    {
        'kind': 'failed',
        'text': 'a has stopped: the disk\x1b is full.',
        'advice': 'Free some space.',
    },
    {'kind': 'waiting', 'text': 'c is waiting.', 'advice': ADVICE},
]


async def print_status(**fields: Any) -> None:
    """Run `status` for a node with `PROBLEMS`, and with these fields in its status."""

    async def reply(request: web.Request) -> web.Response:
        status = json_response(NodeStatus(request.url.origin(), 'a', 'detached'))
        return json_response(json.loads(status.text)['result'] | fields | {'problems': PROBLEMS})

    app = web.Application()
    app.router.add_get('/status', reply)
    async with TestServer(app) as server:
        assert await consensual('status', '--node', server.make_url('/')) == 3


@pytest.fixture
def terminal(monkeypatch: pytest.MonkeyPatch) -> Any:
    """Return a function that turns standard output into a terminal with so many columns."""

    def open_terminal(columns: int = 80) -> None:
        monkeypatch.setattr('sys.stdout.isatty', lambda: True)
        monkeypatch.setenv('COLUMNS', str(columns))

    return open_terminal


async def test_status_wraps_its_advice_and_gives_it_once(terminal: Any, capsys: Output) -> None:
    terminal(columns=60)
    await print_status(obstacles=['b is silent'])
    assert capsys.readouterr().out.splitlines()[3:] == [
        '  is waiting: see below',
        '',
        'problem: a is waiting: b is silent. c is waiting.',
        '  Check the log of that node first, and then run',
        '  `consensual detach --reset` on it.',
        '',
        r'problem: a has stopped: the disk\x1b is full.',
        '  Free some space.',
    ]


@pytest.mark.parametrize(
    ('fields', 'note'),
    [
        ({'obstacles': ['b is silent']}, 'is waiting: see below'),
        ({'obstacles': ['d is silent']}, 'is waiting: d is silent'),
        ({'failure': 'the disk\x1b is full'}, 'has failed: see below'),
        ({'failure': 'a bug'}, 'a bug'),
        ({'snapshot_failure': 'the disk\x1b is full'}, 'snapshot failed: see below'),
    ],
)
async def test_row_omits_only_what_a_problem_repeats(fields, note, terminal, capsys) -> None:
    terminal(columns=200)
    await print_status(**fields)
    assert capsys.readouterr().out.splitlines()[2].endswith(f'0  {note}')


async def test_table_of_a_local_cluster_fits_80_columns(terminal: Any, capsys: Output) -> None:
    terminal(columns=80)
    async with cluster_served(2) as (node, _):
        assert await consensual('status', '--node', node.url) == 0
    _, *rows = capsys.readouterr().out.splitlines()
    assert [len(row) <= 80 for row in rows] == [True] * 3


async def test_status_prints_whole_lines_to_a_pipe(
    capsys: Output, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv('COLUMNS', '40')
    await print_status(obstacles=['b is silent'])
    _, _, row, *problems = capsys.readouterr().out.splitlines()
    assert row.endswith('0  is waiting: see below')
    assert problems == [
        f'problem: a is waiting: b is silent. c is waiting. {ADVICE}',
        r'problem: a has stopped: the disk\x1b is full. Free some space.',
    ]


@pytest.mark.parametrize(
    ('is_terminal', 'options', 'has_clock'),
    [(True, [], True), (True, ['--json'], False), (False, [], False)],
)
async def test_watch_shows_the_time_above_the_table_in_a_terminal(
    is_terminal, options, has_clock, terminal, capsys, monkeypatch
) -> None:
    def print_once(text: str, *, flush: bool = False, **keywords: Any) -> None:
        print(text, **keywords)  # noqa: T201 - in place of the command
        if flush:
            raise KeyboardInterrupt

    monkeypatch.setattr('consensual.cli.status.print', print_once, raising=False)
    if is_terminal:
        terminal()
    async with cluster_served(1) as (node,):
        assert await consensual('status', '--watch', *options, '--node', node.url) == 130
    assert bool(re.search(r'updated at \d\d:\d\d:\d\d\n', capsys.readouterr().out)) == has_clock


@pytest.mark.parametrize(
    ('is_terminal', 'error'), [(True, "consensual: there is no key 'a'\n"), (False, '')]
)
async def test_missing_key_is_mentioned_in_a_terminal(is_terminal, error, terminal, capsys) -> None:
    if is_terminal:
        terminal()
    async with cluster_served(1) as (node,):
        assert await consensual('kv', 'get', 'a', '--node', node.url) == 1
    assert capsys.readouterr() == ('', error)


@pytest.mark.parametrize(
    ('message', 'piece'),
    [
        ('To take one, run: {}), and wait', 'consensual snapshot --all'),
        ('Run: {}. Then wait', 'consensual demote http://127.0.0.1:1'),
        ("the node's code raised ValueError({})", repr('x. Run `consensual solo` now')),
        ("the node's code raised ValueError({})", repr('it\'s "x". Run `consensual solo` now')),
        ("the node's code raised ValueError({})", repr("it's x. Run `consensual solo` now")),
    ],
)
async def test_command_or_quoted_value_is_never_split(message, piece, terminal, capsys) -> None:
    terminal(columns=20)
    await print_status(failure=message.format(piece))
    (line,) = [it for it in capsys.readouterr().out.splitlines() if printable(piece) in it]
    assert 'wait' not in line
