"""What a row of the table of planted bugs consists of, and how its files are written."""

import re
import shutil
from dataclasses import dataclass
from pathlib import Path

from tests.support.pages import ROOT, apply_diff, blocks, write_file

Edit = tuple[str, str]
"""A text that the files of a row contain exactly once, and its replacement."""

HELPERS = """

from itertools import count as _count

import consensual as _consensual

read_clock = _count(1).__next__  # a real clock can return the same time twice


async def retry(function, *arguments):
    try:
        return await function(*arguments)
    except _consensual.OutcomeUnknown:
        return await function(*arguments)


async def careless(call):
    try:
        return await call
    except (_consensual.ClusterError, _consensual.OutcomeUnknown):
        refnud()
"""
"""Code that the bugs call. It is appended to the files of a row, with or without a bug."""

ASSERTION = '^AssertionError'


@dataclass(frozen=True, slots=True)
class Bug:
    """A mistake that a shown test must find."""

    name: str
    edits: tuple[Edit, ...]
    error: str
    """A pattern for the exception of the test, so that a failure for another reason is no find."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Row:
    """A shown test, and the bugs that it is about."""

    page: str
    """A page, whose files are written as they are at its end, or an example with its folder."""

    test: str
    """The id of the test for pytest. Edits apply to its file."""

    code: tuple[str, ...] = ()
    """The other files that edits apply to."""

    bugs: tuple[Bug, ...] = ()

    long_bugs: tuple[Bug, ...] = ()
    """Further bugs, which only `--long` plants."""

    setup: tuple[Edit, ...] = ()
    """Edits for every run, such as the repair of a bug that the page shows on purpose."""

    conftest: str = ''
    """Code that creates what the test needs, apart from the page's Python files."""

    shortening: Edit | None = None
    """Makes the run without bugs quick enough for `--more`. `--long` runs the whole test."""

    @property
    def file(self) -> str:
        return self.test.split('::')[0]

    @property
    def name(self) -> str:
        """The name of the function or class that the page shows."""
        return self.test.split('::')[1]


def bug(name: str, old: str, new: str, error: str = ASSERTION) -> Bug:
    """Return a bug that consists of one edit."""
    return Bug(name, ((old, new),), error)


def raises(statement: str) -> Bug:
    """Return the bug that a statement raises an exception."""
    return bug('raises', statement, '1 / 0', 'division by zero')


def omitted(statement: str, error: str = ASSERTION) -> Bug:
    """Return the bug that a statement is missing."""
    return bug('omitted', statement, 'pass', error)


def doubled(statement: str, error: str = ASSERTION) -> Bug:
    """Return the bug that a statement runs twice."""
    return bug('doubled', statement, f'{statement}; {statement}', error)


def stores_the_time(owner: str, statement: str, error: str = 'is not deterministic') -> Bug:
    """Return the bug that a command of the dataclass `owner` stores its node's own time."""
    field = f'class {owner}:\n', f'class {owner}:\n    stamp: int = 0\n'
    store = statement, f'{statement}; self.stamp = read_clock()'
    return Bug('stores_the_time', (field, store), error)


def typo(text: str) -> Bug:
    """Return the bug that the last name in a text lacks its second letter."""
    name = re.findall(r'\w+', text)[-1]
    misspelt = name[0] + name[2:]
    before, _, after = text.rpartition(name)
    return bug(f'typo_in_{name}', text, before + misspelt + after, rf'\b{misspelt}\b')


def typo_after_fault(name: str, call: str) -> Bug:
    """Return the bug that an `except` clause around a call has a typo. Only faults reach it."""
    return bug(f'typo_after_fault_in_{name}', call, f'careless({call})', 'refnud')


def write_test(row: Row, edits: tuple[Edit, ...], folder: Path) -> None:
    """Write the files of a row to a folder, and edit them."""
    _write_page(ROOT / row.page, folder)
    (folder / 'conftest.py').write_text(row.conftest, encoding='utf-8')
    texts = {name: (folder / name).read_text(encoding='utf-8') for name in (row.file, *row.code)}
    for old, new in (*row.setup, *edits):
        count = sum(text.count(old) for text in texts.values())
        if count != 1:
            raise LookupError(f'{[*texts]} must contain {old!r} once, not {count} times')
        texts = {name: text.replace(old, new) for name, text in texts.items()}
    for name, text in texts.items():
        # Obey the runner's profile, which saves the time for shrinking.
        code = text.replace('set(Phase)', 'set(settings().phases)') + HELPERS
        (folder / name).write_text(code, encoding='utf-8')


def _write_page(page: Path, folder: Path) -> None:
    if page.suffix == '.py':
        for path in page.parent.glob('*.py'):
            shutil.copy(path, folder)
        return
    for language, block in blocks(page.read_text(encoding='utf-8')):
        if language == 'python' and not block.startswith('# from '):
            write_file(block, folder)
        elif language == 'diff':
            apply_diff(folder, block)
        elif language == 'console':
            for source, target in re.findall(r'^\$ cp (\w+\.py) (\w+\.py)$', block, re.MULTILINE):
                shutil.copy(folder / source, folder / target)
