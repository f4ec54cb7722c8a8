"""examples/frameworks/apscheduler_report.py, with real APScheduler and nodes in one process."""

import asyncio
from runpy import run_path
from unittest.mock import patch

import pytest

from consensual import Cluster
from tests.support.pages import ROOT
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.more]

FOLDER = ROOT / 'examples' / 'frameworks'
URLS = 'memory://a', 'memory://b', 'memory://c'


async def test_async_job_ends_at_ctrl_c_before_another_node_starts_it(monkeypatch):
    events = []

    async def report(cluster, _token):
        events.append(('began', str(cluster.node.url)))
        try:
            await asyncio.Event().wait()
        finally:
            events.append(('ended', str(cluster.node.url)))

    def open_in_memory(url, **options):
        return Cluster(url, **options | {'data': None})

    monkeypatch.syspath_prepend(FOLDER)
    with patch('asyncio.run', lambda main: main.close()), patch('sys.argv', ['', '']):
        main = run_path(str(FOLDER / 'apscheduler_report.py'))['main']
    main.__globals__.update(report=report, Cluster=open_in_memory)
    tasks = {url: asyncio.create_task(main(url, *URLS)) for url in URLS}
    try:
        await until(lambda: events, 60, pause=0.05)
        [(_, first)] = events
        tasks[first].cancel()  # as `asyncio.run` does at Ctrl-C
        await until(lambda: any(url != first for _, url in events), 60, pause=0.05)
        assert events[:2] == [('began', first), ('ended', first)]
    finally:
        for task in tasks.values():
            task.cancel()
        await asyncio.wait(tasks.values())
