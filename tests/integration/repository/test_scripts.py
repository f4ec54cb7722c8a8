"""`run-tests.sh` and `run-tests.ps1` run the same steps in the same order.

In most tests, the programs that they call are replaced by a script that only records its arguments.
The script for PowerShell runs only where that is installed, but both texts are always compared.
"""

import os
import re
import runpy
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
SCRIPTS = {'run-tests.sh': ('bash',), 'run-tests.ps1': ('pwsh', '-NoProfile', '-File')}
PROGRAMS = 'python', 'ruff', 'mypy', 'lint-imports'
RECORD_CALL = """#!/bin/sh
{ printf '%s' "${0##*/}"; printf ' <%s>' "$@"; echo; } >> "$CALLS"
[ "${0##*/}" != "$FAILING" ] || exit 3
"""
# What must be the same in both scripts: headings such as '== tests', commands and their options.
COMPARED_TEXT = re.compile(
    r'environment\.py \S+|docker compose .*? test\b|== [\w ]+|ruff [^\n]+|mypy|lint-imports|'
    r'--more|--long|not long|more or hypothesis|-m pytest|'
    r'--numprocesses auto --dist worksteal|tests/\w+'
)
# Calls as `RECORD_CALL` writes them: each argument in angle brackets, and `<>` for no arguments.
CHECKS = [
    'any-python <.ci/environment.py> <requirements-tests.txt>',
    'ruff <check> <.>',
    'ruff <format> <--check> <.>',
    'mypy <>',
    'lint-imports <>',
]
PYTEST = 'python <-m> <pytest>'
SHORT = f'{PYTEST} <-m> <not long and not more>'
MORE = f'{PYTEST} <-m> <(more or hypothesis) and not long> <--hypothesis-profile> <more>'
LONG = f'{PYTEST} <--hypothesis-profile> <long>'
IGNORED = (
    '<--ignore=tests/integration/processes> <--ignore=tests/system/crashes> '
    '<--ignore=tests/system/clients>'
)
PARALLEL = f'<--numprocesses> <auto> <--dist> <worksteal> {IGNORED}'
SEQUENTIAL = '<tests/integration/processes> <tests/system/crashes> <tests/system/clients>'
SESSION = """\
$PSNativeCommandUseErrorActionPreference = $true
function Get-State { (Get-ChildItem env:) + (Get-Location) | Out-String }
$before = Get-State
& $PSScriptRoot/run-tests.ps1
if ((Get-State) -ne $before) { exit 9 }
exit $LASTEXITCODE
"""


@pytest.fixture(params=['run-tests.sh', pytest.param('run-tests.ps1', marks=pytest.mark.more)])
def script(request: pytest.FixtureRequest, tmp_path: Path) -> list[str]:
    """Return the command that runs the script, in a folder where programs only record calls.

    The name of the folder contains characters that have a meaning in patterns.
    """
    name: str = request.param
    interpreter = SCRIPTS[name]
    if shutil.which(interpreter[0]) is None:
        pytest.skip(f'{interpreter[0]} is not installed')
    root = tmp_path / 'a [b] c'
    folders = {
        root / '.venv' / 'bin': PROGRAMS,
        root / 'path': ('docker', 'any-python', 'python3'),
    }
    for folder, programs in folders.items():
        folder.mkdir(parents=True)
        for program in programs:
            (folder / program).write_text(RECORD_CALL, encoding='utf-8')
            (folder / program).chmod(0o755)
    return [*interpreter, str(shutil.copy(ROOT / name, root))]


def run_script(
    script: list[str], *arguments: str, failing: str = '', python: str = 'any-python'
) -> tuple[int, list[str]]:
    """Run the script; return its exit status, and the calls that it made."""
    folder = Path(script[-1]).parent
    variables = {'PYTHON': python, 'CALLS': str(folder / 'calls'), 'FAILING': failing}
    path = f'{folder / "path"}{os.pathsep}{os.environ["PATH"]}'
    result = subprocess.run(
        [*script, *arguments],
        env=os.environ | variables | {'PATH': path},
        capture_output=True,
        timeout=60,
        check=False,
    )
    return result.returncode, (folder / 'calls').read_text(encoding='utf-8').splitlines()


@pytest.mark.parametrize(
    ('arguments', 'tests'),
    [
        ([], [f'{SHORT} {PARALLEL}', f'{SHORT} {SEQUENTIAL}']),
        (['--more'], [f'{MORE} {PARALLEL}', f'{MORE} {SEQUENTIAL}']),
        (['--long'], [f'{LONG} {PARALLEL}', f'{LONG} {SEQUENTIAL}']),
        (
            ['tests/unit/raft/node', '-k', 'a or b'],
            [f'{SHORT} <tests/unit/raft/node> <-k> <a or b>'],
        ),
        (['--long', '-x'], [f'{LONG} <-x>']),
    ],
)
def test_all_checks_run_before_the_tests(
    script: list[str], arguments: list[str], tests: list[str]
) -> None:
    """This also applies if only some tests are selected."""
    assert run_script(script, *arguments) == (0, [*CHECKS, *tests])


def test_python3_creates_the_environment_if_no_other_is_named(script: list[str]) -> None:
    """Many systems have no program with the name `python`."""
    _, (first, *_) = run_script(script, '-x', python='')
    assert first == CHECKS[0].replace('any-python', 'python3')


def test_script_stops_at_a_failed_check(script: list[str]) -> None:
    """The exit status is the one of the check."""
    assert run_script(script, failing='mypy') == (3, CHECKS[:4])


def test_process_and_crash_tests_run_even_if_other_tests_failed(script: list[str]) -> None:
    """So one run shows all failures. The exit status is still the one of the failed tests."""
    tests = [f'{SHORT} {PARALLEL}', f'{SHORT} {SEQUENTIAL}']
    assert run_script(script, failing='python') == (3, [*CHECKS, *tests])


def test_docker_option_runs_all_steps_in_the_container(script: list[str]) -> None:
    """The other arguments are passed to the script in the container."""
    run = 'docker <compose> <--file> <docker-compose.yml> <run> <--build> <--rm> <test>'
    assert run_script(script, '--docker', '--long', '-x') == (0, [f'{run} <--long> <-x>'])
    assert run_script(script, '--docker', failing='docker')[0] == 3


def test_both_scripts_contain_the_same_steps_in_the_same_order() -> None:
    both = [
        COMPARED_TEXT.findall(re.sub(r'^#.*', '', (ROOT / name).read_text(), flags=re.MULTILINE))
        for name in SCRIPTS
    ]
    assert len(both[0]) > 12
    assert both[0] == both[1]


@pytest.mark.parametrize('status', [0, 1])
def test_installation_shows_its_progress_and_why_it_failed(
    status: int, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """The output of pip is long, so only the names are shown unless it fails."""
    output = 'Collecting yarl>=1 (from x)\nDownloading 9 kB\nInstalling collected packages: yarl\n'
    pip = tmp_path / 'bin' / 'python'
    pip.parent.mkdir()
    pip.write_text(f"#!/bin/sh\nprintf '%s' '{output}'\nexit {status}\n", encoding='utf-8')
    pip.chmod(0o755)
    install = runpy.run_path(str(ROOT / '.ci' / 'environment.py'))['install_packages']
    if status == 0:
        install(tmp_path, 'yarl')
    else:
        with pytest.raises(SystemExit) as ended:
            install(tmp_path, 'yarl')
        assert ended.value.code == output
    assert capsys.readouterr().out == '== installing packages: yarl\n== unpacking them\n'


@pytest.mark.skipif(shutil.which('pwsh') is None, reason='pwsh is not installed')
@pytest.mark.parametrize('script', ['run-tests.ps1'], indirect=True)
def test_powershell_session_is_not_changed(script: list[str]) -> None:
    """A script shares its folder and its environment variables with the session that calls it.

    The session also turns a failed program into an error, which the script must not rely on.
    """
    *interpreter, path = script
    session = Path(path).with_name('session.ps1')
    session.write_text(SESSION, encoding='utf-8')
    status, calls = run_script([*interpreter, str(session)], failing='python')
    assert (status, calls[-1]) == (3, f'{SHORT} {SEQUENTIAL}')


@pytest.mark.more
@pytest.mark.skipif(shutil.which('pwsh') is None, reason='pwsh is not installed')
@pytest.mark.skipif(
    Path(sys.prefix).resolve() != (ROOT / '.venv').resolve(),
    reason='the script would install packages into .venv',
)
def test_powershell_runs_the_real_checks_and_tests() -> None:
    """One small test file is selected."""
    result = subprocess.run(
        [*SCRIPTS['run-tests.ps1'], ROOT / 'run-tests.ps1', 'tests/unit/raft/core/test_quorum.py'],
        env=os.environ | {'PYTHON': sys.executable},
        capture_output=True,
        encoding='utf-8',
        timeout=300,
        check=False,
    )
    assert result.returncode == 0, result.stdout + result.stderr
    assert re.search(r'== lint\n.*== types\n.*== tests\n.* passed in ', result.stdout, re.DOTALL)
