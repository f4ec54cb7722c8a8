"""A plugin of pytest that gives the mark `only_computes` to unit tests in virtual time.

They never wait, so `./run-tests.sh --more` runs them on the CPU time that other tests leave.
"""

import pytest

WITH_SOCKETS = {'cli', 'etcd', 'http'}
"""The tests in these folders use real sockets, and also uvloop, which has no virtual time."""


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line('markers', 'only_computes: a unit test that runs in virtual time')


@pytest.hookimpl(tryfirst=True)  # before pytest selects by marks
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    for item in items:
        marks = {mark.name for mark in item.iter_markers()}
        if 'unit' not in marks or WITH_SOCKETS & {*item.path.relative_to(config.rootpath).parts}:
            continue
        is_simulated = 'asyncio' not in marks and marks & {'simulated', 'hypothesis'}
        if is_simulated or 'looptime' in marks:
            item.add_marker('only_computes')
