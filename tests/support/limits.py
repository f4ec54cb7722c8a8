"""The internal limits of the nodes of a `NodeCluster`."""

import pytest

from consensual.testing.simulation.observed_node import with_limits
from tests.support.core_values import SETTINGS

RESULT_LIMIT = SETTINGS.result_limit
"""Characters of all retained results, above which the leader drops some."""


def set_limits(monkeypatch: pytest.MonkeyPatch, **limits: int) -> None:
    """Let the nodes of each `NodeCluster` in this test have these fields in their `Settings`."""
    monkeypatch.setattr('tests.support.cluster.Node', with_limits(limits))
