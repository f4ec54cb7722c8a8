"""`running_tasks`: for tests which check that no task is left."""

import asyncio
from typing import Any


def running_tasks() -> set[asyncio.Task[Any]]:
    """Return the tasks of the running loop, except those that belong to the loop itself.

    On Windows, the loop has a task for each socket that listens, and a new one after each accept.
    """
    return {
        task
        for task in asyncio.all_tasks()
        if not getattr(task.get_coro(), '__qualname__', '').startswith('IocpProactor.')
    }
