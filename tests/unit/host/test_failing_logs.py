"""An error of the application's logging goes to standard error. See also `sweep`."""

import asyncio
import io
import logging
import sys
from unittest import mock

import pytest

from consensual._host.logs import (
    LOST_MESSAGE_INTERVAL,
    LOST_MESSAGE_LIMIT,
    LostMessages,
    SafeLogger,
    get_logger,
)

pytestmark = pytest.mark.usefixtures('broken_logging')


def raising(error):
    return SafeLogger(mock.Mock(**{'warning.side_effect': error}))


@pytest.mark.parametrize('kind', [LookupError, asyncio.CancelledError])
def test_message_and_error_are_printed_as_text(kind, capsys):
    raising(kind('no id\nINFO \x1b[2J')).warning('%s has left', 'a\nINFO b')
    first, *rest = capsys.readouterr().err.splitlines()
    assert first.endswith(r'a\nINFO b has left')
    assert all(line.startswith('  ') and line.isprintable() for line in rest)
    assert rest[-2].endswith(f'{kind.__name__}: no id')


def test_chained_error_is_not_printed(capsys):
    error = LookupError()
    error.__context__ = OSError('a token')
    raising(error).warning('failed')
    printed = capsys.readouterr().err
    assert ('LookupError' in printed, 'a token' in printed) == (True, False)


def test_closed_standard_error_is_tolerated(monkeypatch):
    monkeypatch.setattr(sys, 'stderr', io.StringIO())
    sys.stderr.close()
    (logger := raising(LookupError)).warning('failed')
    logger.wrapped.warning.assert_called_once_with('failed')


def test_handler_may_still_end_the_process():
    with pytest.raises(SystemExit):
        raising(SystemExit).warning('failed')


def test_lost_messages_are_throttled_and_counted(capsys):
    now = 0.0
    lost = LostMessages(lambda: now)
    for number in range(LOST_MESSAGE_LIMIT + 7):
        lost.report('%d', (number,), LookupError())
    assert capsys.readouterr().err.count('LookupError') == LOST_MESSAGE_LIMIT
    now += LOST_MESSAGE_INTERVAL
    lost.report('later', (), LookupError())
    assert 'lost before it: 7' in capsys.readouterr().err


def test_wrong_format_string_is_a_lost_message_under_pytest(capsys):
    """A fixture in `conftest.py` fails any other test that loses a message."""
    get_logger().warning('%d entries', 'three')
    assert 'could not log this message: %d entries' in capsys.readouterr().err


@pytest.mark.parametrize('wrap', [lambda it: it, logging.LoggerAdapter], ids=['plain', 'adapter'])
def test_record_names_the_function_that_logs(wrap, caplog):
    def work(logger):
        logger.warning('one')
        logger.error('two')
        logger.log(logging.ERROR, 'three')

    work(SafeLogger(wrap(logging.getLogger(__name__))))
    assert [record.funcName for record in caplog.records] == ['work'] * 3


def test_logger_with_its_own_methods_gets_no_further_keyword():
    class Structured(logging.Logger):
        def warning(self, text, **fields):
            seen.append((text, fields))

    seen = []
    SafeLogger(Structured('application')).warning('one')
    assert seen == [('one', {})]


def test_prefix_is_no_format_string(caplog):
    logger = SafeLogger(logging.getLogger(__name__), '5%d: ')
    logger.warning('one')
    logger.warning('%s', 'two')
    assert caplog.messages == ['5%d: one', '5%d: two']
