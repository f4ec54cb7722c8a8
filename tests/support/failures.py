"""A plugin of pytest that ends a run with a short report on each failed test.

The report has the test's name, its error, and the last lines that its processes have logged. Each
line begins with `!! `, so that `.ci/run` can repeat it at the end of an output that may be cut.
"""

from collections.abc import Generator, Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from tests.support.processes.program import Program

MOST_TESTS, MOST_LOGS, MOST_LINES, WIDTH = 4, 6, 8, 200
"""The limits of the reports of one run. Further failed tests are only named."""

SECTION = 'last lines of the logs'
STARTED_AT = pytest.StashKey[float]()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    started_at = item.stash.setdefault(STARTED_AT, call.start)
    if report.failed:
        folders = [it for it in getattr(item, 'funcargs', {}).values() if isinstance(it, Path)]
        logs = [*_logs_of_programs(started_at), *_logs_in(folders)][:MOST_LOGS]
        lines = [line for name, log in logs for line in (f'-- {name}', *log[-MOST_LINES:])]
        if lines:
            report.sections.append((SECTION, '\n'.join(line.rstrip() for line in lines)))
    return report


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    reports = [*terminalreporter.getreports('failed'), *terminalreporter.getreports('error')]
    for number, report in enumerate(reports):
        lines = [f'FAILED {report.nodeid}']
        if number < MOST_TESTS:
            errors = [line for line in report.longreprtext.splitlines() if line.startswith('E ')]
            lines += errors[-MOST_LINES:] or report.longreprtext.splitlines()[-MOST_LINES:]
            lines += dict(report.sections).get(SECTION, '').splitlines()
        for line in lines:
            terminalreporter.write_line(f'!! {line[:WIDTH]}')


def _logs_of_programs(since: float) -> Iterator[tuple[str, list[str]]]:
    """Yield the output of each program that has printed since then, the latest first."""
    for program in sorted(Program.instances, key=lambda it: -it.printed_at):
        if program.printed_at >= since:
            yield ' '.join(map(str, program.command[1:])), program.log


def _logs_in(folders: list[Path]) -> Iterator[tuple[str, list[str]]]:
    """Yield the log files in the folders of a test's fixtures."""
    files = {it for folder in folders for name in ('*.log', 'log') for it in folder.rglob(name)}
    for file in sorted(files):
        with suppress(OSError):
            yield file.name, file.read_text('utf-8', 'replace').splitlines()
