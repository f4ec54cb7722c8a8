"""Sets the marks by which `run-tests.sh --more` selects from the first tier."""

import pytest


def pytest_itemcollected(item: pytest.Function) -> None:
    item.add_marker(pytest.mark.unit)
    if item.path.parent.name in ('simulation', 'testing') or hasattr(item.module, 'Simulation'):
        item.add_marker(pytest.mark.simulated)
