"""Marks the tests of the first tier, so that `run-tests.sh --more` can leave them out."""

import pytest


def pytest_itemcollected(item: pytest.Item) -> None:
    item.add_marker(pytest.mark.unit)
