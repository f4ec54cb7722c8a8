"""`tests.with_eager_tasks` makes tasks eager. CI runs this folder with and without that plugin."""

import asyncio

import pytest

from tests.support.marks import in_virtual_time

pytestmark = in_virtual_time


async def test_task_starts_inside_create_task_only_with_the_plugin(
    pytestconfig: pytest.Config,
) -> None:
    async def finish() -> None:
        pass

    task = asyncio.create_task(finish())
    was_eager = task.done()
    await task
    assert was_eager == pytestconfig.pluginmanager.has_plugin('tests.with_eager_tasks')
