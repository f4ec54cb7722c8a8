"""The pages for contributors are correct: file names, commands, issue forms and CI workflows."""

import re
import tomllib
from pathlib import Path
from typing import Any

import pytest
import yaml

from consensual import __version__
from tests.integration.mutants.__main__ import ALL

pytestmark = pytest.mark.every_turn

ROOT = Path(__file__).parents[3]
GUIDES = 'CONTRIBUTING.md', 'tests/README.md', 'docs/internals/releases.md'
PAGES = *GUIDES, '.github/SECURITY.md', '.github/CODE_OF_CONDUCT.md'
COMMANDS = [
    command
    for page in GUIDES
    for command in re.findall(r'^    (\S.*)$', (ROOT / page).read_text('utf-8'), re.MULTILINE)
]
FORMS = sorted((ROOT / '.github' / 'ISSUE_TEMPLATE').glob('[!c]*.yml'))  # all but config.yml
REQUIREMENTS = [
    path
    for pattern in ('requirements*.txt', 'requirements/*.txt', '.ci/requirements*.txt')
    for path in ROOT.glob(pattern)
    if 'lock' not in path.name
]
PYPROJECT = tomllib.loads((ROOT / 'pyproject.toml').read_text(encoding='utf-8'))
RENEW = '.ci/environment.py --renew'
"""The command that updates .ci/requirements-lock.txt."""


def load_yaml(path: Path) -> Any:
    """Return the content of a YAML file."""
    return yaml.safe_load(path.read_text(encoding='utf-8'))


@pytest.mark.parametrize('page', PAGES)
def test_links_and_paths_refer_to_existing_files(page: str) -> None:
    text = (ROOT / page).read_text(encoding='utf-8')
    links = re.findall(r'\]\((?!http)([^)#]+)\)', text)
    paths = re.findall(r'`([.\w/-]+/[\w/.-]+|[\w-]+\.(?:py|sh|txt|md|yml))`', text)
    folder = (ROOT / page).parent
    assert [link for link in links if not (folder / link).exists()] == []
    assert [path for path in paths if not any((at / path).exists() for at in (ROOT, folder))] == []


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


def test_settings_of_bump2version_have_the_version_of_the_code() -> None:
    """Otherwise `bump2version` fails."""
    assert f'current_version = {__version__}\n' in (ROOT / '.bumpversion.cfg').read_text('utf-8')


def test_ci_runs_the_test_script_on_all_supported_versions() -> None:
    job = load_yaml(ROOT / '.github' / 'workflows' / 'ci.yml')['jobs']['tests']
    assert './run-tests.sh --more' in [step.get('run') for step in job['steps']]
    versions = job['strategy']['matrix']['python']
    project = PYPROJECT['project']
    assert project['requires-python'] == f'>={versions[0]}'
    assert re.findall(r'Python :: (3\.\d+)', '\n'.join(project['classifiers'])) == versions


def test_workflows_run_every_case_of_the_first_tier() -> None:
    """Only a run with all cases of `--more` may leave out those that `--more` repeats."""
    script = (ROOT / '.ci' / 'run').read_text(encoding='utf-8')
    (selection,) = re.findall(r"\./run-tests\.sh -m '.*'", script)

    def find_runs(name: str) -> list[str]:
        steps = load_yaml(ROOT / '.github' / 'workflows' / name)['jobs']['tests']['steps']
        return [step['run'] for step in steps if 'run-tests.sh' in step.get('run', '')]

    assert find_runs('ci.yml') == ['./run-tests.sh', './run-tests.sh --more']
    first_tier, more = find_runs('newest.yml')
    assert first_tier.startswith(selection)
    assert more == './run-tests.sh --more --turn=all'


@pytest.mark.parametrize('name', ['ci.yml', 'newest.yml'])
def test_workflow_requires_the_history(name: str) -> None:
    assert load_yaml(ROOT / '.github' / 'workflows' / name)['env']['CONSENSUAL_REQUIRE_HISTORY']


def test_ci_has_a_second_python_for_mixed_clusters() -> None:
    steps = load_yaml(ROOT / '.github' / 'workflows' / 'ci.yml')['jobs']['tests']['steps']
    (more,) = (step for step in steps if step.get('run') == './run-tests.sh --more')
    (name,) = re.findall(r'steps\.(\w+)\.outputs', more['env']['CONSENSUAL_OTHER_PYTHON'])
    assert name in [step.get('id') for step in steps]


@pytest.mark.parametrize('job', ['tests', 'long'])
def test_weekly_job_installs_the_programs_before_its_tests(job: str) -> None:
    steps = load_yaml(ROOT / '.github' / 'workflows' / 'newest.yml')['jobs'][job]['steps']
    commands = '\n'.join(step.get('run', '') for step in steps)
    assert commands.index('.ci/tools --all') < commands.index('./run-tests.sh')


def test_ci_tests_the_django_backend() -> None:
    """With the Django of the lock file, its tests are skipped. This step installs a later one."""
    job = load_yaml(ROOT / '.github' / 'workflows' / 'ci.yml')['jobs']['django']
    command, test = job['steps'][-1]['run'].split(' -- ')
    assert command.endswith('.ci/platforms.py --no-skip newest')
    assert 'django_backend' in (ROOT / test).read_text(encoding='utf-8')


def test_oldest_version_of_each_dependency_is_stated_once() -> None:
    text = '\n'.join(path.read_text('utf-8') for path in REQUIREMENTS)
    names = re.findall(r'^([\w-]+)\S*[>~]=', text, re.MULTILINE)
    assert 'aiohttp' in names
    assert [name for name in set(names) if names.count(name) > 1] == []


def test_tests_have_the_packages_that_a_build_requires() -> None:
    """`pyproject.toml` cannot take these from a file."""
    installed = (ROOT / '.ci/requirements-tests-more.txt').read_text(encoding='utf-8').split()
    assert set(PYPROJECT['build-system']['requires']) <= set(installed)


def test_lock_file_has_a_version_for_each_requirement() -> None:
    """With this file, a new clone installs the versions that were tested."""
    text = '\n'.join(path.read_text('utf-8') for path in REQUIREMENTS)
    required = re.findall(r'^\w[\w-]*', text, re.MULTILINE)
    lock = (ROOT / '.ci/requirements-lock.txt').read_text(encoding='utf-8')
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
    assert load_yaml(ROOT / '.github' / 'ISSUE_TEMPLATE' / 'config.yml')['blank_issues_enabled']
    assert load_yaml(ROOT / 'deploy' / 'alerts.yml')['groups']


def test_checkouts_of_the_workflows_keep_no_credentials():
    """Later steps run the code of other packages, which could read the token."""
    settings = {
        step.get('with', {}).get('persist-credentials')
        for path in (ROOT / '.github' / 'workflows').glob('*.yml')
        for job in load_yaml(path)['jobs'].values()
        for step in job['steps']
        if step.get('uses', '').startswith('actions/checkout@')
    }
    assert settings == {False}
