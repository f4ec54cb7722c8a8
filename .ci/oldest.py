"""Run some tests with the oldest versions of the dependencies that the package allows.

`python .ci/oldest.py` installs them into `build/oldest`: first those of the package itself, then
those of its extras. The extras need a later yarl than the package. Pydantic comes last. It is no
dependency, so only the manual states its oldest version.
"""

# ruff: noqa: T201 - a program that prints
import os
import re
import subprocess
import sys

from environment import LOCK, ROOT, create, install_packages, python_of
from run_tests import PYTEST, in_parallel

FOLDER = ROOT / 'build' / 'oldest'
TOOLS = (
    *('attrs', 'grpcio', 'hypothesis', 'looptime', 'numpy', 'psutil', 'trustme'),
    *('pytest', 'pytest-asyncio', 'pytest-xdist'),
)
STEPS = {
    'requirements.txt': (
        'tests/unit/raft/node/lifecycle/test_construction.py',
        'tests/unit/raft/node/commands/test_parameters.py',
    ),
    'requirements/*.txt': (
        'tests/integration/http',
        'tests/unit/etcd/json_api',
        'tests/unit/http',
        'tests/unit/etcd/test_grpc_port.py',
        'tests/unit/cli/demo/test_demo_live.py',
        'tests/unit/storage',  # in `.ci/run --all`, the other steps have a newer SQLite
    ),
    'docs/guides/types.md': (
        'tests/integration/objects/test_fast_models.py',
        'tests/integration/objects/test_model_as_state.py',
        'tests/integration/objects/test_models.py',
        'tests/integration/objects/test_pydantic.py',
        'tests/integration/objects/test_validated_json.py',
    ),
}
"""The files that state the oldest versions, and the tests that use these packages."""


def main() -> int:
    """Install the packages and run the tests; return 1 if a test failed, and 0 otherwise."""
    if not python_of(FOLDER).exists():
        create(FOLDER)
    locked = LOCK.read_text(encoding='utf-8')
    tools = [re.search(f'^{name}==.*$', locked, re.MULTILINE)[0] for name in TOOLS]
    status = 0
    for pattern, tests in STEPS.items():
        text = ''.join(path.read_text(encoding='utf-8') for path in sorted(ROOT.glob(pattern)))
        oldest = [f'{name}=={version}' for name, version in re.findall(r'([\w-]+)>=([\d.]+)', text)]
        # The tests import only some of the files, so compiling all of them would waste time.
        install_packages(FOLDER, '--no-compile', *tools, *oldest)
        print('== tests with', *oldest, flush=True)
        options = '-m', 'not long and not (unit and more)', *in_parallel(spare=1)
        pytest = [python_of(FOLDER), *PYTEST, *options, *tests]
        variables = os.environ | {'PYTHONDONTWRITEBYTECODE': ''}
        status |= subprocess.run(pytest, cwd=ROOT, env=variables, check=False).returncode != 0
    return status


if __name__ == '__main__':
    sys.exit(main())
