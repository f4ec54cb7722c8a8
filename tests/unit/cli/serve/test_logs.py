"""The log output of `serve`: JSON lines, and a limit for repeated messages."""

import io
import json
import logging

import pytest

from consensual._host.logs import FOLDER, make_safe
from consensual.cli.serve import logs
from consensual.cli.serve.logs import BURST, PERIOD, SIMILAR_LIMIT, CountingHandler, JsonFormatter


def test_json_log_has_one_line_per_record() -> None:
    error = ValueError('two\nlines')
    record = logging.LogRecord(
        'consensual', logging.INFO, 'f.py', 1, '%s leads', ('a:1',), (ValueError, error, None)
    )
    make_safe(record)
    line = JsonFormatter().format(record)
    assert '\n' not in line
    logged = json.loads(line)
    assert logged['message'] == 'a:1 leads'
    assert logged['level'] == 'info'
    assert logged['time'].endswith('Z')
    assert 'two\n  lines' in logged['exception']


def test_repeated_log_message_is_written_a_few_times_and_then_counted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The count is written with the first record after the period, whatever its message is."""
    now = 0.0
    monkeypatch.setattr(logs, 'monotonic', lambda: now)
    stream = io.StringIO()
    handler = CountingHandler(stream)
    for n in range(100):
        for text in ('refused', f'request {n}'):
            handler.handle(logging.makeLogRecord({'name': 'x', 'msg': '%s', 'args': (text,)}))
    lines = stream.getvalue().splitlines()
    assert lines.count('refused') == BURST
    assert len(lines) == BURST + 100
    now = PERIOD
    handler.handle(logging.makeLogRecord({'name': 'x', 'msg': 'stopped'}))
    assert stream.getvalue().splitlines()[len(lines) :] == [
        'refused (100 times in 30 s)',
        'stopped',
    ]


def test_many_different_messages_from_one_line_are_counted(monkeypatch: pytest.MonkeyPatch) -> None:
    """A client can cause as many as it likes, by commands that are refused.

    A line of the program itself, such as the state machine, may write more of them.
    """
    now = 0.0
    monkeypatch.setattr(logs, 'monotonic', lambda: now)
    stream = io.StringIO()
    handler = CountingHandler(stream)

    def log(text: str, pathname: str, line: int = 1) -> None:
        handler.handle(logging.LogRecord('x', logging.INFO, pathname, line, text, (), None))

    for n in range(600):
        log(f'refused {n}', f'{FOLDER}node.py')
        log(f'sold {n}', '/srv/shop.py')
    log('another line', f'{FOLDER}node.py', 2)
    lines = stream.getvalue().splitlines()
    assert sum(line.startswith('refused') for line in lines) == SIMILAR_LIMIT + BURST
    assert sum(line.startswith('sold') for line in lines) == 600
    assert lines[-1] == 'another line'
    now = PERIOD
    log('refused again', f'{FOLDER}node.py')
    assert stream.getvalue().splitlines()[len(lines) :] == [
        f'messages like this one: refused {SIMILAR_LIMIT} (500 times in 30 s)',
        'refused again',
    ]


def test_bad_log_call_does_not_end_its_caller(capsys: pytest.CaptureFixture[str]) -> None:
    """`logging` reports it. A state machine with such a call must behave as on other nodes."""
    stream = io.StringIO()
    handler = CountingHandler(stream)
    handler.addFilter(make_safe)
    handler.handle(logging.makeLogRecord({'name': 'x', 'msg': '%d', 'args': ('text',)}))
    handler.handle(logging.makeLogRecord({'name': 'x', 'msg': 'next'}))
    assert stream.getvalue() == 'next\n'
    assert 'Logging error' in capsys.readouterr().err
