"""Tests with eager tasks: `python -m pytest -p tests.with_eager_tasks tests/unit/raft/node/reads`.

An application may set `asyncio.eager_task_factory`, from Python 3.12 on. Then a new task runs
inside `create_task`, until it first waits. Here each of asyncio's loops has that factory, even one
that a test creates itself. The simulator has its own loop, whose tasks stay lazy.
"""

import asyncio
from typing import Any

import pytest


def pytest_configure(config: pytest.Config) -> None:
    """Give the factory to each new loop."""
    if not hasattr(asyncio, 'eager_task_factory'):
        raise pytest.UsageError('eager tasks need Python 3.12 or later')
    initialise = asyncio.BaseEventLoop.__init__

    def initialise_eagerly(loop: asyncio.BaseEventLoop, *arguments: Any) -> None:
        initialise(loop, *arguments)
        loop.set_task_factory(asyncio.eager_task_factory)

    patches = pytest.MonkeyPatch()
    patches.setattr(asyncio.BaseEventLoop, '__init__', initialise_eagerly)
    config.add_cleanup(patches.undo)
