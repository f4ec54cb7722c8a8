"""The advice for background tasks in docs/guides/frameworks.md makes a command run."""

from typing import Any

import pytest

from consensual.collections import Queue
from tests.support.objects.workers import one_node
from tests.support.pages import ROOT, blocks
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.more]


@pytest.fixture
def put_mail() -> Any:
    page = (ROOT / 'docs/guides/frameworks.md').read_text(encoding='utf-8')
    [code] = [block for _, block in blocks(page) if block.startswith('# background.py')]
    names: dict[str, Any] = {}
    exec(code, names)  # noqa: S102 - our own page
    return names['put_mail']


async def test_fastapi_runs_the_command(put_mail: Any) -> None:
    tasks = pytest.importorskip('fastapi').BackgroundTasks()
    async with one_node(mails := Queue[str]()):
        tasks.add_task(put_mail, mails, 'ann')
        await tasks()
        assert (await mails.sizes()).ready == 1


async def test_apscheduler_runs_the_command(put_mail: Any) -> None:
    scheduler = pytest.importorskip('apscheduler.schedulers.asyncio').AsyncIOScheduler(
        timezone='UTC'
    )
    async with one_node(mails := Queue[str]()):
        scheduler.add_job(put_mail, args=[mails, 'ann'], misfire_grace_time=None)
        scheduler.start()
        await until(lambda: mails.ready)
        scheduler.shutdown()
