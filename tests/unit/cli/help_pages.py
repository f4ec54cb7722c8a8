"""Reads the help of all commands."""

import io
import re
from collections.abc import Iterator
from contextlib import redirect_stdout

from tests.support.http.served_cluster import run


def read_help(*command: str) -> str:
    """Return the help of a command, without colours."""
    with redirect_stdout(io.StringIO()) as output:
        assert run(*command, '--help') == 0
    return re.sub(r'\x1b\[[\d;]*m', '', output.getvalue())


def read_all_help(*command: str) -> Iterator[tuple[str, str]]:
    """Yield the name and the help of a command, and of each command that it lists."""
    page = read_help(*command)
    yield ' '.join(command), page
    names = [] if command else re.findall(r'^  ([a-z]+)  ', page, re.MULTILINE)
    for listing in re.findall(r'^actions:\n(?:.+\n)+', page, re.MULTILINE):
        names += re.findall(r'^    ([a-z-]+)', listing, re.MULTILINE)
    for name in names:
        yield from read_all_help(*command, name)
