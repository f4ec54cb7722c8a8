"""With `--more` and `--long`, cases take turns. Failures are shown at once, and are repeatable."""

import re
from collections import Counter
from pathlib import Path

import pytest

from tests.support.run_python import NO_PLUGINS, run_python
from tests.support.turns import TURNS

CASES = """
import pytest

@pytest.mark.long
@pytest.mark.parametrize('kind', 'ab')
@pytest.mark.parametrize('seed', range(40))
def test_many(seed, kind): pass

@pytest.mark.long
@pytest.mark.parametrize('seed', range(3))
def test_few(seed): pass

@pytest.mark.long
@pytest.mark.parametrize('store', ['consensual', 'etcd'])
def test_pair(store): pass

@pytest.mark.parametrize('seed', range(3))
def test_short(seed): pass

@pytest.mark.parametrize('seed', range(2))
def test_short_pair(seed): pass

@pytest.mark.every_turn
@pytest.mark.parametrize('seed', range(3))
def test_table(seed): pass
"""
OUTCOMES = """
import pytest

@pytest.fixture
def broken(): raise OSError('no disk')

def test_a(): raise TimeoutError('no quorum')
def test_b(broken): pass
def test_c(): pytest.skip()
def test_d(): pass
"""
PROPERTY = """
from hypothesis import given, reproduce_failure, settings, strategies

@given(strategies.integers())
def test_it(number):
    assert number < 1000, f'drew {number} in one of {settings().max_examples} examples'
"""
PROFILE = """
from hypothesis import settings

settings.register_profile('long', max_examples=321, database=None, print_blob=False)
"""


def run_pytest(folder: Path, source: str, *arguments: str) -> str:
    settings = '[pytest]\nmarkers =\n  long\n  every_turn\ntestpaths = test_it.py\n'
    (folder / 'pytest.ini').write_text(settings, encoding='utf-8')
    (folder / 'test_it.py').write_text(source, encoding='utf-8')
    plugins = '-p', 'tests.support.turns', '-p', 'tests.support.progress'
    options = '-q', '--override-ini=console_output_style=classic', *plugins, *arguments
    return run_python('-m', 'pytest', *options, folder=folder, **NO_PLUGINS).stdout


def run_cases(folder: Path, *arguments: str) -> list[str]:
    return re.findall(
        r'passed in \d+ s: test_it.py::test_(.*)', run_pytest(folder, CASES, *arguments)
    )


@pytest.mark.parametrize(
    ('options', 'others'),
    [([], {'short': 3, 'short_pair': 2}), (['--all-in-turns'], {'short': 1, 'short_pair': 1})],
    ids=['long', 'more'],
)
def test_each_turn_runs_every_function_and_consecutive_turns_run_every_case(
    options, others, tmp_path
):
    turns = [run_cases(tmp_path, f'--turn={turn}', *options) for turn in range(2974, 2974 + TURNS)]
    for cases in turns:
        counts = Counter(case.partition('[')[0] for case in cases)
        assert counts == {'many': 10, 'few': 1, 'pair': 2, 'table': 3, **others}
        assert {case[-2] for case in cases[:10]} == {'a', 'b'}
    assert {case for cases in turns for case in cases} == set(run_cases(tmp_path))


@pytest.mark.parametrize(
    'selection',
    [
        ['test_it.py::test_many[17-a]', 'test_it.py::test_many[17-b]'],
        ['-k', 'test_many[17-'],
        ['-k', 'test_many[17-', '-p', 'xdist.plugin', '-n', '1'],
        ['--last-failed'],
    ],
)
def test_all_named_cases_run_in_any_turn(selection, tmp_path):
    run_pytest(tmp_path, CASES.replace('kind): pass', 'kind): assert seed != 17'))
    assert run_cases(tmp_path, '--turn=1', *selection) == ['many[17-a]', 'many[17-b]']


@pytest.mark.parametrize('workers', ['0', '1'])
def test_failure_is_shown_before_the_next_result(workers, tmp_path):
    output = run_pytest(tmp_path, OUTCOMES, '-p', 'xdist.plugin', '-n', workers)
    lines = [re.sub(r' in \d+ s', '', it) for it in output.splitlines() if re.match(r'\[\d|E ', it)]
    assert lines[:6] == [
        '[1/4] FAILED: test_it.py::test_a',
        'E   TimeoutError: no quorum',
        '[2/4] FAILED: test_it.py::test_b',
        'E   OSError: no disk',
        '[3/4] skipped: test_it.py::test_c',
        '[4/4] passed: test_it.py::test_d',
    ]


def test_report_of_a_property_test_has_a_line_that_repeats_its_example(tmp_path):
    (tmp_path / 'conftest.py').write_text(PROFILE, encoding='utf-8')
    options = '-p', '_hypothesis_pytestplugin', '--hypothesis-profile=long', '--hypothesis-seed=1'
    line = re.search(r'@reproduce_failure\(.*\)', run_pytest(tmp_path, PROPERTY, *options))[0]
    output = run_pytest(tmp_path, PROPERTY.replace('@given', f'{line}\n@given'), *options)
    assert 'drew 1000 in one of 321 examples' in output
