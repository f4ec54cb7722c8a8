"""Each test that the README, the manual or an example shows finds the bugs that it is about.

Readers copy these tests. `table.py` lists them, with the bugs.
"""

import json
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.integration.repository.shown_tests.planting import Bug, Edit, Row, bug, write_test
from tests.integration.repository.shown_tests.table import ROWS
from tests.support.pages import BLOCK, PYTEST_OPTIONS, ROOT, environment

pytestmark = pytest.mark.skipif(not hasattr(os, 'fork'), reason='the runner needs fork')

RUN_TIMEOUT = 900
"""Seconds until a run counts as hung. On a busy machine, a property test takes minutes."""

TEST_NAME = re.compile(
    r'^(?: *(?:async )?def (test\w*)\(|class (Test\w*)|(Test\w*) = )', re.MULTILINE
)
NO_FIND = re.compile(r'\b(Syntax|Indentation|Import|ModuleNotFound)Error\b')
"""Errors which show that a bug was planted wrongly, even if the test itself raises them."""


@dataclass(frozen=True, slots=True)
class Run:
    """The result of running pytest on a shown test."""

    status: int
    errors: list[str | None]
    """For each case whose function ran: its exception, or `None` if it passed."""

    output: str

    def has_passed(self) -> bool:
        return self.status == pytest.ExitCode.OK and set(self.errors) == {None}

    def has_found(self, bug: Bug) -> bool:
        """Return whether the test's function failed, with the error that the bug must cause."""
        error = self.errors[-1] if self.errors else None  # pytest stops at the first failure
        if self.status != pytest.ExitCode.TESTS_FAILED or error is None or NO_FIND.search(error):
            return False
        return re.search(bug.error, error) is not None


class Runner:
    """A process of `runner.py`."""

    def __init__(self, process: 'subprocess.Popen[str]') -> None:
        self._process = process

    def run(
        self, row: Row, edits: tuple[Edit, ...], folder: Path, timeout: int = RUN_TIMEOUT
    ) -> Run:
        """Run the test of a row, after some edits."""
        write_test(row, edits, folder)
        options = ' '.join(PYTEST_OPTIONS).split()
        # Hypothesis looks for the owner of its own generator, which the runner's `gc.freeze` hides.
        options += ['-W', 'ignore:It looks like `register_random` was passed an object']
        arguments = ['-qx', '--tb=native', f'--basetemp={folder / "temp"}', *options, row.test]
        print(json.dumps([str(folder), arguments, timeout]), file=self._process.stdin, flush=True)
        answer = self._process.stdout.readline()
        assert answer, 'the runner has ended'
        outcomes = folder / 'outcomes.json'
        errors = json.loads(outcomes.read_text(encoding='utf-8')) if outcomes.exists() else []
        return Run(int(answer), errors, (folder / 'output.txt').read_text(encoding='utf-8'))


@pytest.fixture(scope='module')
def runner(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Runner]:
    folder = tmp_path_factory.mktemp('runner')
    # Hypothesis draws constants from the source of all modules that are not installed. With the
    # package in such a folder, our edits do not change the examples, and it need not be parsed.
    installed = folder / 'site-packages'
    installed.mkdir()
    (installed / 'consensual').symlink_to(ROOT / 'consensual')
    variables = {'PYTHONPATH': str(installed), 'PYTEST_ADDOPTS': '', 'CONSENSUAL_TRACES': '.'}
    variables['HYPOTHESIS_STORAGE_DIRECTORY'] = str(ROOT / '.hypothesis')  # caches Unicode tables
    with subprocess.Popen(
        [sys.executable, '-P', Path(__file__).with_name('runner.py')],
        cwd=folder,
        env=environment() | variables,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        encoding='utf-8',
    ) as process:
        yield Runner(process)


def list_shown_tests(path: Path) -> list[str]:
    """Return the names of the tests in a page or a program, apart from excerpts of examples."""
    text = path.read_text(encoding='utf-8')
    text = BLOCK.sub(lambda block: '' if block[2].startswith('# from ') else block[0], text)
    return [''.join(groups) for groups in TEST_NAME.findall(text)]


def test_every_shown_test_has_a_row_with_bugs() -> None:
    patterns = 'README.md', 'docs/**/*.md', 'examples/**/*.md', 'examples/**/*.py'
    paths = [path for pattern in patterns for path in ROOT.glob(pattern)]
    shown = [(path, name) for path in paths for name in list_shown_tests(path)]
    listed = [(ROOT / row.page, row.name) for row in ROWS if row.bugs or row.long_bugs]
    assert sorted(shown) == sorted(listed)


@pytest.mark.parametrize('row', [row for row in ROWS if row.bugs], ids=lambda row: row.name)
def test_shown_test_passes_without_bugs(row: Row, runner: Runner, tmp_path: Path) -> None:
    run = runner.run(row, (row.shortening,) if row.shortening else (), tmp_path)
    assert run.has_passed(), run.output


@pytest.mark.long
@pytest.mark.parametrize('row', ROWS, ids=lambda row: row.name)
def test_shown_test_passes_at_its_full_length(row: Row, runner: Runner, tmp_path: Path) -> None:
    run = runner.run(row, (), tmp_path)
    assert run.has_passed(), run.output


@pytest.mark.parametrize(
    ('row', 'bug'),
    [
        pytest.param(row, bug, id=f'{row.name}-{bug.name}', marks=marks)
        for row in ROWS
        for bugs, marks in ((row.bugs, ()), (row.long_bugs, pytest.mark.long))
        for bug in bugs
    ],
)
def test_shown_test_finds_the_bug(row: Row, bug: Bug, runner: Runner, tmp_path: Path) -> None:
    run = runner.run(row, bug.edits, tmp_path)
    assert not run.has_passed(), f'{row.test} passes despite the bug'
    assert run.has_found(bug), f'{row.test} did not fail with {bug.error!r}:\n{run.output}'


(SIMPLE_ROW,) = (row for row in ROWS if row.name == 'test_last_item_is_sold_once')


@pytest.mark.parametrize(
    ('old', 'new'),
    [
        pytest.param('shop = Shop()', 'shop = Shop(', id='syntax'),
        pytest.param('class Order:', 'class Order(1 / 0):', id='error_during_import'),
        pytest.param('shop = Shop()', 'import missing', id='import_in_the_test'),
        pytest.param('sold_once()', 'sold_once(missing)', id='fixture'),
        pytest.param('shop = Shop()', 'import pytest; pytest.skip()', id='skip'),
    ],
)
def test_broken_test_neither_passes_nor_finds_a_bug(
    old: str, new: str, runner: Runner, tmp_path: Path
) -> None:
    mistake = bug('mistake', old, new, error='')  # any error would do
    run = runner.run(SIMPLE_ROW, mistake.edits, tmp_path)
    assert (run.has_passed(), run.has_found(mistake)) == (False, False), run.output


def test_failure_with_another_error_is_no_find(runner: Runner, tmp_path: Path) -> None:
    mistake = bug('mistake', 'left - 1', 'lft - 1', error='^AssertionError')
    run = runner.run(SIMPLE_ROW, mistake.edits, tmp_path)
    assert (run.status, run.has_found(mistake)) == (pytest.ExitCode.TESTS_FAILED, False)


def test_run_that_hangs_is_no_find(runner: Runner, tmp_path: Path) -> None:
    hang = bug('hang', 'shop = Shop()', 'import signal; signal.pause()', error='')
    run = runner.run(SIMPLE_ROW, hang.edits, tmp_path, timeout=1)
    assert (run.has_passed(), run.has_found(hang)) == (False, False)
