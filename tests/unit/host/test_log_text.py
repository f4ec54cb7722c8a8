"""Values that clients choose are safe in the log of a program that sets up `logging` itself."""

import io
import logging
from collections.abc import Iterator
from contextlib import contextmanager
from types import SimpleNamespace
from typing import Any

import pytest

from consensual._host.logs import FOLDER, MESSAGE_LIMIT, TRACEBACK_LIMIT, SafeLogger
from tests.support.cluster import NodeCluster, fail
from tests.support.marks import in_virtual_time

FORGED = 'x\nINFO b leads\r\x1b[2J\x85\u2028'


@contextmanager
def written_by(logger: logging.Logger) -> Iterator[io.StringIO]:
    """Attach a handler as programs do, and return the text that it writes."""
    stream = io.StringIO()
    handler = logging.StreamHandler(stream)
    handler.setFormatter(logging.Formatter('%(levelname)s %(message)s'))
    logger.addHandler(handler)
    try:
        yield stream
    finally:
        logger.removeHandler(handler)


def log(name: str, text: object, pathname: str = f'{FOLDER}raft/node.py') -> None:
    """Log a text from a file of the package, or from another one."""
    record = logging.LogRecord(name, logging.INFO, pathname, 1, '%s', (text,), exc_info=None)
    logging.getLogger(name).handle(record)


@pytest.mark.parametrize('name', ['consensual', 'consensual.http'])
def test_message_is_one_line_without_control_characters(name: str) -> None:
    with written_by(logging.getLogger(name)) as stream:
        log(name, FORGED)
        log(name, 'naïve 100 %')
    escaped = r'x\nINFO b leads\r\x1b[2J\x85\u2028'
    assert stream.getvalue() == f'INFO {escaped}\nINFO naïve 100 %\n'


def test_long_message_keeps_its_beginning_and_its_end() -> None:
    with written_by(logging.getLogger('consensual')) as stream:
        log('consensual', f'begin {"x" * 1_000_000} end')
    assert stream.getvalue().startswith('INFO begin xxx')
    assert stream.getvalue().endswith('xxx end\n')
    assert len(stream.getvalue()) < MESSAGE_LIMIT + 50


def test_records_of_the_program_itself_do_not_change() -> None:
    with written_by(logging.getLogger('consensual')) as stream:
        log('consensual', 'two\nlines', pathname='/srv/shop.py')
    assert stream.getvalue() == 'INFO two\nlines\n'


class OwnLogger(logging.Logger):
    """Its records name this file as their origin."""

    def _log(self, *arguments: Any, **options: Any) -> None:
        super()._log(*arguments, **options)


def test_message_is_escaped_without_the_caller_lookup(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(logging, '_srcfile', None)  # an optimisation from the Logging HOWTO
    logger = logging.getLogger('consensual')
    with written_by(logger) as stream:
        SafeLogger(logger).warning('%s', 'two\nlines')
    assert stream.getvalue() == 'WARNING two\\nlines\n'


def test_logger_class_of_the_program_escapes_only_our_records() -> None:
    """The program logs after a message that was below the level, and from inside a handler."""
    logger = OwnLogger('shop', logging.INFO)

    class Alert(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            if record.levelno == logging.ERROR:
                logger.info('alert\nsent')

    with written_by(logger) as stream:
        logger.addHandler(Alert())
        SafeLogger(logger).debug('unseen')
        logger.info('own\nlines')
        SafeLogger(logger).error('%s', 'two\nlines')
    assert stream.getvalue() == 'INFO own\nlines\nERROR two\\nlines\nINFO alert\nsent\n'


def test_records_that_another_logging_library_renders_do_not_change() -> None:
    logger = OwnLogger('shop')
    SafeLogger(logger)  # another node uses this logger directly
    renderer = SimpleNamespace(info=lambda text: logger.info('\x1b[1m%s', text))
    with written_by(logger) as stream:
        SafeLogger(renderer).info('bold')
    assert stream.getvalue() == 'INFO \x1b[1mbold\n'


def test_text_that_cannot_be_made_does_not_end_the_caller() -> None:
    """`logging` reports such an error itself, and goes on."""

    class Broken:
        def __str__(self) -> str:
            raise ValueError('broken')

    logger = logging.getLogger('consensual')
    with written_by(logger) as stream, pytest.MonkeyPatch.context() as patch:
        patch.setattr(logging, 'raiseExceptions', False)
        patch.setattr(logger, 'propagate', False)  # the handler of pytest raises such errors
        log('consensual', Broken())
    assert stream.getvalue() == ''


@pytest.mark.asyncio
@in_virtual_time[1]
@pytest.mark.parametrize('name', ['consensual', 'shop'])
async def test_lines_of_a_traceback_are_indented_and_limited(name: str) -> None:
    """Otherwise, the text of an exception could look like a record. A node may have any logger."""
    logger = logging.getLogger(name)
    with written_by(logger) as stream:
        async with NodeCluster('ab', logger=logging.LoggerAdapter(logger, {})) as cluster:
            cluster.network.add(fail(RuntimeError(FORGED + 'y' * 100_000)), sender='a')
            await cluster.until(lambda: 'RuntimeError' in stream.getvalue())
    written = stream.getvalue()
    _, begin, rest = written.partition('\nTraceback (most recent call last):\n')
    trace, end, _ = rest.partition('yyy\n')
    assert begin
    assert end
    assert all(line.startswith('  ') for line in trace.split('\n'))
    assert trace.count('\n  INFO b leads\\r\\x1b[2J\\x85\\u2028yyy') == 1
    assert len(trace) < TRACEBACK_LIMIT + 50
