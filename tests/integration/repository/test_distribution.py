"""The wheel and the sdist are complete, and can be installed and used without the repository.

The tests download nothing. They link the dependencies from the environment of the test run.
"""

import os
import re
import shutil
import subprocess
import sys
import tarfile
import zipfile
from collections.abc import Iterable
from dataclasses import dataclass
from email import message_from_string
from email.message import Message
from importlib.metadata import distribution
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from consensual.testing.free_ports import free_url

ROOT = Path(__file__).parents[3]
EXCLUDED = '.git', '.venv', '.hypothesis', '.*_cache', '__pycache__', '*.egg-info', 'build', 'dist'
LIMIT = 120
"""Seconds that a command may take."""

pytestmark = pytest.mark.more


def run(*command: object, cwd: Path, status: int = 0) -> str:
    """Run a command in the environment of a new shell; return its output."""
    hidden = 'PYTHONPATH', 'CONSENSUAL_NODES'
    variables = {n: v for n, v in os.environ.items() if not n.startswith(('PYTEST', *hidden))}
    result = subprocess.run(
        [str(part) for part in command],
        cwd=cwd,
        env=variables,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        encoding='utf-8',
        timeout=LIMIT,
        check=False,
    )
    assert result.returncode == status, result.stdout
    return result.stdout


@dataclass(frozen=True)
class Built:
    """Both distributions, and the metadata of the wheel."""

    wheel: Path
    sdist: Path
    metadata: Message

    def required(self, extra: str) -> list[Requirement]:
        """Return the requirements of the wheel with an extra; '' is for none."""
        requirements = map(Requirement, self.metadata.get_all('Requires-Dist', []))
        return [r for r in requirements if r.marker is None or r.marker.evaluate({'extra': extra})]


@pytest.fixture(scope='module')
def built(tmp_path_factory: pytest.TempPathFactory) -> Built:
    """Build the sdist from a copy, and the wheel from the sdist."""
    folder = tmp_path_factory.mktemp('built')
    ignored = shutil.ignore_patterns(*EXCLUDED)
    shutil.copytree(ROOT, folder / 'source', ignore=ignored)
    run(sys.executable, '-m', 'build', '--no-isolation', folder / 'source', cwd=folder)
    (wheel,) = (folder / 'source' / 'dist').glob('*.whl')
    (sdist,) = (folder / 'source' / 'dist').glob('*.tar.gz')
    with zipfile.ZipFile(wheel) as opened:
        (name,) = (name for name in opened.namelist() if name.endswith('.dist-info/METADATA'))
        metadata = message_from_string(opened.read(name).decode())
    return Built(wheel, sdist, metadata)


@dataclass(frozen=True)
class Environment:
    """A virtual environment without pip."""

    folder: Path

    @property
    def programs(self) -> Path:
        """The folder of the executable programs."""
        return self.folder / 'bin'

    def link_packages(self, requirements: Iterable[Requirement]) -> None:
        """Link these packages and their dependencies from the environment of the test run."""
        (site,) = (self.folder / 'lib').glob('python*/site-packages')
        for requirement in requirements:
            found = distribution(requirement.name)
            for top in {file.parts[0] for file in found.files or ()} - {'..', '__pycache__'}:
                if not (site / top).exists():
                    (site / top).symlink_to(Path(str(found.locate_file(top))))
            nested = map(Requirement, found.requires or ())
            self.link_packages(
                r for r in nested if r.marker is None or r.marker.evaluate({'extra': ''})
            )


@pytest.fixture(scope='module')
def environment(built: Built, tmp_path_factory: pytest.TempPathFactory) -> Environment:
    """Install the wheel without extras in a new environment."""
    folder = tmp_path_factory.mktemp('environment')
    run(sys.executable, '-m', 'venv', '--without-pip', folder / 'venv', cwd=folder)
    environment = Environment(folder / 'venv')
    environment.link_packages(built.required(''))
    pip = (sys.executable, '-m', 'pip', '--python', environment.programs / 'python')
    run(*pip, 'install', '--quiet', '--no-deps', '--no-index', built.wheel, cwd=folder)
    run(*pip, 'check', cwd=folder)
    return environment


def tracked(*folders: str) -> set[str]:
    """Return the files in the git repository; skip the test if there is none."""
    if not (ROOT / '.git').exists():
        pytest.skip('not a git repository, so the list of files is unknown')
    return set(run('git', 'ls-files', *folders, cwd=ROOT).splitlines())


def test_wheel_contains_the_package_and_nothing_else(built: Built) -> None:
    """The package includes `py.typed` and the data files of the demo, but no tests."""
    with zipfile.ZipFile(built.wheel) as opened:
        names = {name for name in opened.namelist() if '.dist-info/' not in name}
    assert {'consensual/py.typed', 'consensual/cli/demo/web/page/index.html'} <= names
    assert {name.partition('/')[0] for name in names} == {'consensual'}
    assert tracked('consensual') <= names


def test_sdist_contains_all_files_of_the_repository(built: Built) -> None:
    with tarfile.open(built.sdist) as opened:
        names = {name.partition('/')[2] for name in opened.getnames()}
    assert tracked() - names == set()
    assert [name for name in names if '__pycache__' in name or name.startswith('.venv')] == []


def test_twine_accepts_both_distributions(built: Built) -> None:
    """PyPI makes the same checks."""
    run(sys.executable, '-m', 'twine', 'check', '--strict', built.wheel, built.sdist, cwd=ROOT)


def test_links_in_the_package_description_are_absolute(built: Built) -> None:
    """Relative links do not work on PyPI."""
    links = re.findall(r'\]\(([^)]+)\)', str(built.metadata.get_payload()))
    assert [link for link in links if not link.startswith(('https://', '#'))] == []
    assert '**Learn:** quick start, ' in str(built.metadata.get_payload())  # it was a link


def test_package_works_without_extras(environment: Environment, tmp_path: Path) -> None:
    """A command that needs an extra names it."""
    python, consensual = environment.programs / 'python', environment.programs / 'consensual'
    for command in ((consensual,), (python, '-m', 'consensual')):
        output = run(*command, '--help', cwd=tmp_path)
        assert output.startswith('usage: consensual')
    run(python, '-W', 'error', '-c', 'from consensual.raft import Node', cwd=tmp_path)
    text = 'from consensual.cli.demo.scenario import *; print(len(read_lines(DEFAULT_INPUT)))'
    assert int(run(python, '-c', text, cwd=tmp_path)) > 10
    for command in (
        ('status', '--node', free_url()),
        ('serve', '--url', free_url(), '--data-dir', tmp_path / 'data'),
        ('demo', '--web'),
    ):
        output = run(consensual, *command, cwd=tmp_path, status=2)
        assert 'pip install "aiohttp<4" prometheus-client' in output
        assert len(output.splitlines()) == 1


def test_http_extra_installs_all_that_http_needs(
    environment: Environment, built: Built, tmp_path: Path
) -> None:
    """No node is running, so the command can only report that."""
    extended = shutil.copytree(environment.folder, tmp_path / 'venv', symlinks=True)
    Environment(extended).link_packages(built.required('http'))
    python = extended / environment.programs.name / 'python'
    run(python, '-c', 'import consensual.http, consensual.cli.demo.web.server', cwd=tmp_path)
    command = (python, '-m', 'consensual', 'status', '--node', free_url())
    assert 'cannot be reached' in run(*command, cwd=tmp_path, status=3)


def test_tests_can_be_run_from_the_sdist(built: Built, tmp_path: Path) -> None:
    """Two small test files are enough to check this."""
    shutil.unpack_archive(built.sdist, tmp_path, filter='data')
    (unpacked,) = tmp_path.iterdir()
    tests = (
        'tests/integration/repository/test_contributing.py',
        'tests/unit/raft/core/test_quorum.py',
    )
    output = run(sys.executable, '-m', 'pytest', '-p', 'no:cacheprovider', *tests, cwd=unpacked)
    assert '100%' in output
