"""Makes the text of log records safe, because it can contain values that clients have sent.

Such a value must not start a line of the log, control the terminal that shows it, or fill the disk.
A filter on the logger ensures that for every record, so code that logs need not escape anything.
Importing this module adds the filter to the loggers of the package; `consensual` does that.
"""

import logging
import os
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

MESSAGE_LIMIT, TRACEBACK_LIMIT = 2000, 20_000
"""Maximum number of characters of a message and of a traceback, before characters are escaped."""

FOLDER = str(Path(__file__).parents[1]) + os.sep
"""The directory of this package. The `pathname` of each record that the package logs is in it."""


def protect(logger: Any) -> None:
    """Add a filter to the logger, which applies `make_safe` to the records of this package.

    An application may write to the same logger. Its own records stay as they are.
    """
    while isinstance(logger, logging.LoggerAdapter):
        logger = logger.logger
    if isinstance(logger, logging.Logger):  # applications may pass another object with its methods
        logger.addFilter(_make_own_record_safe)


@contextmanager
def filtering(name: str, keep: Callable[[logging.LogRecord], bool]) -> Iterator[None]:
    """Filter the records of another package's logger during the block."""
    logger = logging.getLogger(name)
    own = partial(keep)  # a new object: other servers in this process may still need their filters
    logger.addFilter(own)
    try:
        yield
    finally:
        logger.removeFilter(own)


def copy_to(name: str, record: logging.LogRecord) -> bool:
    """Give a record to the handlers of another package's logger, too. For a filter; returns True.

    No handler gets the record twice.
    """
    other = logging.getLogger(name)
    reached = {*_handlers_of(logging.getLogger(record.name)), *logging.getLogger().handlers}
    handlers = [each for each in _handlers_of(other) if each not in reached]
    if handlers and other.isEnabledFor(record.levelno) and other.filter(record):
        for handler in handlers:
            if record.levelno >= handler.level:
                handler.handle(record)
    return True


def _handlers_of(logger: logging.Logger | None) -> Iterator[logging.Handler]:
    while logger is not None:
        yield from logger.handlers
        logger = logger.parent if logger.propagate else None


def _make_own_record_safe(record: logging.LogRecord) -> bool:
    return make_safe(record) if record.pathname.startswith(FOLDER) else True


def make_safe(record: logging.LogRecord) -> bool:
    """Make the message and the traceback of a record safe. A filter for loggers and handlers.

    The message becomes one line. The traceback keeps its lines, but indented, so that only records
    start at the first column. Returns True, so the record is logged in any case.
    """
    try:
        text = record.getMessage()
    except Exception:  # noqa: BLE001 - the arguments do not fit the format; the handler reports it
        return True
    if len(text) > MESSAGE_LIMIT or not text.isprintable():
        record.msg = escape(shorten(text, MESSAGE_LIMIT))
        record.args = ()
    if record.exc_info and not record.exc_text:
        trace = shorten(logging.Formatter().formatException(record.exc_info), TRACEBACK_LIMIT)
        lines = [escape(line) for line in trace.split('\n')]
        record.exc_text = re.sub(r'\n(?=\S)', '\n  ', '\n'.join(lines))  # all formatters use it
    return True


def escape(text: str) -> str:
    """Return the text as one line, with escapes for what is not printable."""
    return ''.join(c if c.isprintable() else c.encode('unicode_escape').decode() for c in text)


def describe_size(size: int) -> str:
    """Return a number of bytes for people, such as '5,000 bytes' or '8.4 GB'."""
    if size >= 10**9:
        return f'{size / 10**9:,.1f} GB'
    if size >= 10**6:
        return f'{size / 10**6:.1f} MB'
    return f'{size:,} bytes'


def describe_error(error: BaseException, show: Callable[[BaseException], str] = repr) -> str:
    """Return the text of an exception, encodable as UTF-8 so that it can be stored and sent.

    Never raises: if `show` fails, for example because of a broken `__repr__`, return the type name.
    """
    try:
        return sendable(show(error))
    except KeyboardInterrupt:
        raise
    except BaseException:  # noqa: BLE001 - of the user's exception class
        return type(error).__name__


def sendable(text: str) -> str:
    """Return the text with characters that UTF-8 cannot encode (surrogates) as escapes."""
    return text.encode('utf-8', 'backslashreplace').decode()


def shorten(text: str, limit: int) -> str:
    """Return the text without its middle if it is longer than `limit` characters.

    The end is kept because the end of an error message often says what to do.
    """
    if len(text) <= limit:
        return text
    half = limit // 2
    return f'{text[:half]} … {len(text) - 2 * half} characters … {text[-half:]}'


for name in ('consensual', 'consensual.http'):
    protect(logging.getLogger(name))
