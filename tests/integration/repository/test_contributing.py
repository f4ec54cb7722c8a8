"""The pages for contributors are correct: file names, commands, issue forms and CI workflows."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.integration.mutants.__main__ import ALL

ROOT = Path(__file__).parents[3]
PAGES = 'CONTRIBUTING.md', 'SECURITY.md', 'CODE_OF_CONDUCT.md'
CONTRIBUTING = (ROOT / PAGES[0]).read_text(encoding='utf-8')
COMMANDS = re.findall(r'^    (\S.*)$', CONTRIBUTING, re.MULTILINE)
FORMS = sorted((ROOT / '.github' / 'ISSUE_TEMPLATE').glob('[!c]*.yml'))  # all but config.yml
TOP = (
    'consensual',
    'tests',
    'README.md',
    'setup.py',
    'requirements.txt',
    'requirements-tests.txt',
    'docker-compose.yml',
    'run-tests.sh',
    'run-tests.ps1',
    '.bumpversion.cfg',
)
"""Files and folders since version 0.2.3, which scripts of users may refer to."""

RENEW = '.ci/environment.py --renew'
"""The command that updates requirements-lock.txt."""


def load_yaml(path: Path) -> Any:
    """Return the content of a YAML file."""
    return yaml.safe_load(path.read_text(encoding='utf-8'))


def git(folder: Path, *arguments: str) -> str:
    """Run git with the name of an author, which commits need; return its output."""
    author = ('-c', 'user.name=author', '-c', 'user.email=author@example.org')
    return subprocess.run(
        ['git', *author, *arguments],  # noqa: S607 - found by PATH, as in a shell
        cwd=folder,
        capture_output=True,
        text=True,
        check=True,
    ).stdout


@pytest.mark.parametrize('name', TOP)
def test_file_at_the_top_level_keeps_its_name(name: str) -> None:
    assert (ROOT / name).exists()


@pytest.mark.parametrize('page', PAGES)
def test_links_and_paths_refer_to_existing_files(page: str) -> None:
    text = (ROOT / page).read_text(encoding='utf-8')
    links = re.findall(r'\]\((?!http)([^)#]+)\)', text)
    paths = re.findall(r'`([.\w/-]+/[\w/.-]+|[\w-]+\.(?:py|sh|txt|md|yml))`', text)
    assert [path for path in (*links, *paths) if not (ROOT / path).exists()] == []


def test_commands_refer_to_existing_files_mutants_and_services() -> None:
    text = '\n'.join(COMMANDS)
    files = re.findall(r'requirements[\w-]*\.txt', text)
    mutants = re.findall(r'--only (\w+)', text)
    assert {name for name in files if not (ROOT / name).exists()} == set()
    assert set(mutants) <= {mutant.name for mutant in ALL}
    assert files
    assert mutants
    (docker,) = (command for command in COMMANDS if command.startswith('docker'))
    assert docker in (ROOT / 'run-tests.sh').read_text(encoding='utf-8')
    assert 'test' in load_yaml(ROOT / 'docker-compose.yml')['services']


@pytest.mark.skipif(shutil.which('git') is None, reason='git is not installed')
def test_release_commands_raise_the_version(tmp_path: Path) -> None:
    """They commit a pre-release, and then the release with its tag.

    Two of the four commands only show what would happen.
    """
    for name in ('.bumpversion.cfg', 'consensual/__init__.py'):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        shutil.copy(ROOT / name, tmp_path / name)
    git(tmp_path, 'init', '--quiet')
    git(tmp_path, 'add', '.')
    git(tmp_path, 'commit', '--quiet', '--message', 'Before')
    commands = [command for command in COMMANDS if command.startswith('bump2version')]
    assert len(commands) == 4
    identity = {
        f'GIT_{role}_{what}': 'author'
        for role in ('AUTHOR', 'COMMITTER')
        for what in ('NAME', 'EMAIL')
    }
    for command in commands:
        _, *arguments = command.replace('$CATEGORY', 'patch').split()
        subprocess.run(
            [sys.executable, '-m', 'bumpversion', *arguments],
            cwd=tmp_path,
            env=os.environ | identity,
            capture_output=True,
            check=True,
        )
    release, before, _ = git(tmp_path, 'log', '--format=%s').splitlines()
    version = release.removeprefix('Version ')
    assert before == f'Version {version}-alpha'
    assert git(tmp_path, 'tag', '--points-at', 'HEAD').split() == [f'v{version}']
    code = (tmp_path / 'consensual' / '__init__.py').read_text(encoding='utf-8')
    assert f"__version__ = '{version}'" in code


def test_ci_runs_the_test_script_on_all_supported_versions() -> None:
    (job,) = load_yaml(ROOT / '.github' / 'workflows' / 'ci.yml')['jobs'].values()
    assert './run-tests.sh' in [step.get('run') for step in job['steps']]
    versions = job['strategy']['matrix']['python']
    setup = (ROOT / 'setup.py').read_text(encoding='utf-8')
    assert f"python_requires='>={versions[0]}'" in setup
    minors = [int(version.removeprefix('3.')) for version in versions]
    assert f'range({minors[0]}, {minors[-1] + 1})' in setup


def test_oldest_versions_are_the_same_in_all_files() -> None:
    """`.ci/oldest.py` reads only two of them."""
    files = 'requirements.txt', 'requirements-demo.txt', 'requirements-tests.txt', 'setup.py'
    text = '\n'.join((ROOT / name).read_text(encoding='utf-8') for name in files)
    names = [name for name, _ in set(re.findall(r'([\w-]+)>=([\d.]+)', text))]
    assert 'aiohttp' in names
    assert [name for name in set(names) if names.count(name) > 1] == []


def test_newest_versions_are_tested_on_a_schedule() -> None:
    """This finds an incompatible release of a dependency before a contributor installs it."""
    workflow = load_yaml(ROOT / '.github' / 'workflows' / 'newest.yml')
    (job,) = workflow['jobs'].values()
    commands = [step.get('run') for step in job['steps']]
    assert commands.index(f'python {RENEW}') < commands.index('./run-tests.sh')
    assert 'schedule' in workflow[True]  # YAML 1.1 reads the key `on` as true


def test_lock_file_has_a_version_for_each_requirement() -> None:
    """With this file, a new clone installs the versions that were tested."""
    files = ('requirements.txt', 'requirements-tests.txt', 'requirements-docs.txt')
    text = '\n'.join((ROOT / name).read_text(encoding='utf-8') for name in files)
    required = re.findall(r'^\w[\w-]*', text, re.MULTILINE)
    lock = (ROOT / 'requirements-lock.txt').read_text(encoding='utf-8')
    assert RENEW in lock
    locked = {
        re.sub(r'[-_.]+', '-', name).lower()
        for name in re.findall(r'^([\w.-]+)==', lock, re.MULTILINE)
    }
    assert {name.lower() for name in required} - locked == set()


@pytest.mark.parametrize('path', FORMS, ids=lambda path: path.stem)
def test_issue_form_is_valid(path: Path) -> None:
    """Each question has a label and a unique id, and at least one answer is required."""
    form = load_yaml(path)
    assert {'name', 'description', 'body'} <= set(form)
    names = [question['id'] for question in form['body']]
    assert len(names) == len(set(names))
    assert all(question['attributes']['label'] for question in form['body'])
    assert any(question.get('validations') for question in form['body'])


def test_other_yaml_files_are_valid() -> None:
    """No other test reads these files."""
    assert load_yaml(ROOT / '.github' / 'ISSUE_TEMPLATE' / 'config.yml')['contact_links']
    assert load_yaml(ROOT / 'deploy' / 'alerts.yml')['groups']
