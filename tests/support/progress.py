"""A plugin of pytest that prints a line for each finished test, and each failure at once.

It prints whole lines in place of dots, so that two runs can share a terminal.
"""

from collections.abc import Generator

import pytest

Status = tuple[str, str, object]
"""The category of a result, its letter, and its word."""


def pytest_sessionstart(session: pytest.Session) -> None:
    if not hasattr(session.config, 'workerinput'):  # the workers of xdist pass their reports on
        session.config.pluginmanager.register(Progress(session))


class Progress:
    def __init__(self, session: pytest.Session) -> None:
        self._session = session
        self._finished: set[str] = set()

    @pytest.hookimpl(wrapper=True)
    def pytest_report_teststatus(self) -> Generator[None, Status, Status]:
        category, _, word = yield
        return category, '', word

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.passed and report.when != 'call':
            return
        self._finished.add(report.nodeid)
        count = f'{len(self._finished)}/{self._session.testscollected}'
        outcome = 'FAILED' if report.failed else report.outcome
        text = f'[{count}] {outcome} in {report.duration:.0f} s: {report.nodeid}\n'
        if report.failed:
            text += f'{report.longreprtext}\n'
        self._session.config.get_terminal_writer().write(text, flush=True)
