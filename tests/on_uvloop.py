"""The API's tests on uvloop: `python -m pytest -p tests.on_uvloop tests/unit/raft/node`.

uvloop has no virtual time, so this takes minutes. Tests that need virtual time are left out.
"""

import asyncio
from collections.abc import Callable, Mapping, MutableSequence

import pytest
import uvloop


def pytest_asyncio_loop_factories(
    config: pytest.Config,  # noqa: ARG001 - pytest passes arguments by name
    item: pytest.Item,  # noqa: ARG001
) -> Mapping[str, Callable[[], asyncio.AbstractEventLoop]]:
    """Return how to make the loop."""
    return {'uvloop': uvloop.new_event_loop}


def pytest_collection_modifyitems(
    config: pytest.Config, items: MutableSequence[pytest.Item]
) -> None:
    """Leave out the tests that need virtual time."""
    left_out = [item for item in items if item.get_closest_marker('needs_virtual_time')]
    items[:] = [item for item in items if item not in left_out]
    config.hook.pytest_deselected(items=left_out)
