"""Marks the slow tests of the suites."""

import re

import pytest

SLOW = re.compile(
    r'process|damaged_record'  # they start other processes
    r'|(SQLite|File)Storage::test_(staged|random|many|compaction_is_atomic)'  # many or large writes
)
"""Matches the ids of inherited tests that run only with --more."""


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        if item.path.parent.name == 'conformance' and SLOW.search(item.nodeid):
            item.add_marker(pytest.mark.more)
