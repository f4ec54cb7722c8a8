"""A program that runs one test after another, each in a fork of its process.

A new Python would need longer for its imports than most tests take. In a shared process, one
planted bug could affect the next run.

Each line of the input is a JSON list: a folder, the arguments for pytest, and the seconds after
which the run is killed. For each, a line of the output has the exit status. The folder then has
pytest's output in `output.txt`, and, unless the run was killed, the outcomes in `outcomes.json`.
"""

import gc
import json
import os
import signal
import sys
import traceback
from importlib import import_module
from pathlib import Path

import pytest
from hypothesis import HealthCheck, Phase, settings

from consensual import testing
from consensual.collections import Counter

PLUGINS = 'pytest_asyncio.plugin', 'consensual.testing.plugin'
SLOW_IMPORTS = (
    'consensual.testing.strategies',
    'fastapi.testclient',
    'flask',
    'hypothesis.stateful',
)


class Outcomes:
    """A plugin of pytest that collects the exception of each test function that ran, or `None`.

    A test that cannot be imported, or whose fixture fails, has no outcome.
    """

    def __init__(self) -> None:
        self.errors: list[str | None] = []

    def pytest_runtest_makereport(self, call: pytest.CallInfo[None]) -> None:
        if call.when == 'call':
            self.errors.append(call.excinfo and describe(call.excinfo.value))


def describe(error: BaseException) -> str:
    """Return the messages of an exception and its causes. A traceback would quote the bug."""
    text = ''.join(traceback.format_exception_only(error))
    causes = [error.__cause__] if error.__cause__ else []
    if isinstance(error, BaseExceptionGroup):
        causes += error.exceptions
    return text + ''.join(map(describe, causes))


def prepare() -> None:
    """Do the work that all runs share."""
    settings.register_profile(
        'planted bugs',
        phases=[Phase.explicit, Phase.generate],
        report_multiple_bugs=False,
        derandomize=True,
        suppress_health_check=[HealthCheck.too_slow],
    )
    settings.load_profile('planted bugs')
    for name in (*PLUGINS, *SLOW_IMPORTS):
        import_module(name)
    # The package imports most of its modules at their first use.
    with testing.Simulation(Counter) as simulation:
        simulation.start_cluster(1)
        simulation.client()
        testing.settle(simulation)
    gc.freeze()  # or each collection in a fork would copy all memory


def run_pytest(folder: str, arguments: list[str], timeout: int) -> int:
    """Take over this process for a run of pytest; return its exit status."""
    os.chdir(folder)
    with Path('output.txt').open('wb') as output:
        os.dup2(output.fileno(), sys.stdout.fileno())
        os.dup2(output.fileno(), sys.stderr.fileno())
    signal.alarm(timeout)  # has no handler, so it kills the process, and no test can catch it
    outcomes = Outcomes()
    status = pytest.main(arguments, plugins=[outcomes, *map(import_module, PLUGINS)])
    Path('outcomes.json').write_text(json.dumps(outcomes.errors), encoding='utf-8')
    sys.stdout.flush()
    return status


def main() -> None:
    prepare()
    for line in sys.stdin:
        folder, arguments, timeout = json.loads(line)
        child = os.fork()
        if child == 0:
            status = pytest.ExitCode.INTERNAL_ERROR
            try:
                status = run_pytest(folder, arguments, timeout)
            finally:
                os._exit(status)
        _, status = os.waitpid(child, 0)
        print(os.waitstatus_to_exitcode(status), flush=True)  # noqa: T201 - the answer


if __name__ == '__main__':
    main()
