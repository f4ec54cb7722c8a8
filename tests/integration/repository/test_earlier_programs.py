"""Programs in the documentation of an earlier release run with today's code, with warnings at most.

The folder `earlier_programs` contains those that use names from `consensual._compat`.
"""

import pickle
import subprocess
import sys
from pathlib import Path

import pytest

from consensual._compat import MOVED
from tests.support import pages

PAGES = sorted((Path(__file__).parent / 'earlier_programs').glob('*.md'))
QUICK = 'simulation', 'state_machine'
"""Pages that are tested in each run. The others take longer, and are tested with --more."""


@pytest.mark.parametrize(
    'page',
    [pytest.param(page, marks=() if page.stem in QUICK else pytest.mark.more) for page in PAGES],
    ids=lambda page: page.stem,
)
def test_program_of_an_earlier_release_works(
    page: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    allowed = 'ignore::DeprecationWarning'
    monkeypatch.setenv('PYTHONWARNINGS', allowed)
    monkeypatch.setattr(pages, 'PYTEST_OPTIONS', (*pages.PYTEST_OPTIONS, f'-W {allowed}'))
    assert pages.follow(page.read_text(encoding='utf-8'), tmp_path)


@pytest.mark.parametrize('path', MOVED)
def test_old_path_may_be_the_first_import(path: str) -> None:
    program = f'import {path}; {path}.__name__; from {path} import *'
    subprocess.run([sys.executable, '-W', 'error', '-c', program], check=True)


@pytest.mark.parametrize(
    ('module', 'names'),
    [
        ('core.configuration', 'Configuration Member'),
        ('core.effects', 'HardState Snapshot Stored Write'),
        ('core.log', 'Command Entry Founding NoOp OpenSession Reconfiguration'),
        ('core.versions', 'Program'),
        ('driver.metrics', 'NodeMetrics PeerMetrics'),
        ('driver.recording', 'InitialState Recorder StreamingRecorder _SeededRandom'),
        ('driver.reports', 'MemberReport StateDigest Unverified Verification'),
        ('driver.status', 'NodeStatus'),
        ('handlers', 'CommandHandler'),
        ('overview', 'Gauge MethodOverview Overview Problem'),
        ('schedule.state', 'Schedule'),
        ('sorted_keys', 'SortedKeys'),
    ],
)
def test_pickles_of_earlier_releases_find_their_classes(module: str, names: str) -> None:
    for name in names.split():
        reference = f'cconsensual.raft.{module}\n{name}\n.'.encode()
        assert pickle.loads(reference).__name__ == name  # noqa: S301 - written above
