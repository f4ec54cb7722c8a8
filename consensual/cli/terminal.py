"""Output and progress. Text from a node is escaped, because it must not control the terminal."""

import json
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from threading import Event, Thread

from consensual._host.logs import escape

INTERVAL = 0.5
"""Seconds between two updates of the progress."""


def printable(text: str) -> str:
    """Return the text as one line, with escapes for what the terminal cannot or must not show.

    These are control characters, line breaks, and characters that its encoding does not have.
    """
    encoding = sys.stdout.encoding or 'utf-8'
    return escape(text).encode(encoding, 'backslashreplace').decode(encoding)


def warn(text: str) -> None:
    """Print a remark on standard error, where it disturbs no script that reads the result."""
    sys.stdout.flush()  # so that both appear in order
    print(f'consensual: {printable(text)}', file=sys.stderr)


def printable_json(text: str, encoding: str) -> str:
    r"""Return JSON text in which `\u` escapes replace what a terminal cannot or must not show.

    text: JSON in one line. It has such characters only within strings, where escapes are allowed.
    encoding: of the output. If it cannot encode the text, all non-ASCII characters are escaped.
    """
    try:
        text.encode(encoding)
        has_all = True
    except UnicodeEncodeError:
        has_all = False
    if has_all and text.isprintable():
        return text
    return ''.join(
        c if c.isprintable() and (has_all or c.isascii()) else json.dumps(c)[1:-1] for c in text
    )


@contextmanager
def progress(describe: Callable[[], str]) -> Iterator[None]:
    """Show a line with the progress on standard error during the block, if that is a terminal.

    describe: returns the line. It is called in another thread, because the work may block this one.
    """
    if not sys.stderr.isatty():
        yield
        return
    is_done = Event()

    def show() -> None:
        while not is_done.wait(INTERVAL):
            print(f'\r\x1b[K{describe()}', end='', file=sys.stderr, flush=True)
        print('\r\x1b[K', end='', file=sys.stderr, flush=True)  # clear the line

    thread = Thread(target=show, daemon=True)
    thread.start()
    try:
        yield
    finally:
        is_done.set()
        thread.join()
