"""With `cancel_once` of docs/guides/frameworks.md, cleanups survive a cancelled task group."""

import asyncio
from typing import Any

import pytest

from consensual import Cluster
from consensual.collections import Queue
from consensual.http import Client
from consensual.testing.free_ports import free_url
from tests.support.objects.workers import EMPTY, one_node
from tests.support.pages import ROOT, blocks

anyio = pytest.importorskip('anyio')

pytestmark = [pytest.mark.asyncio, pytest.mark.more]


@pytest.fixture
def cancel_once() -> Any:
    page = (ROOT / 'docs/guides/frameworks.md').read_text(encoding='utf-8')
    [code] = [block for _, block in blocks(page) if block.startswith('# cancelling.py')]
    names: dict[str, Any] = {}
    exec(code, names)  # noqa: S102 - our own page
    return names['cancel_once']


async def run_until(event: asyncio.Event, *call: Any) -> None:
    async with anyio.create_task_group() as group:
        group.start_soon(*call)
        await event.wait()
        group.cancel_scope.cancel()


async def take_turns() -> None:
    """Give anyio time to repeat its cancellation, which it does in each turn of the loop."""
    for _ in range(100):
        await asyncio.sleep(0)


async def test_running_job_gets_its_grace(cancel_once: Any) -> None:
    has_begun = asyncio.Event()

    async def send(_: str) -> None:
        has_begun.set()
        await take_turns()

    async with one_node(mails := Queue[str]()):
        await mails.put('ann')
        await run_until(has_begun, cancel_once, mails.work, send)
        assert await mails.sizes() == EMPTY


async def test_exclusive_job_finishes_its_cleanup_without_the_wrapper() -> None:
    has_begun, has_ended = asyncio.Event(), asyncio.Event()

    async def lead(_: int) -> None:
        has_begun.set()
        try:
            await anyio.sleep_forever()
        finally:
            await take_turns()
            has_ended.set()

    async with one_node(None) as cluster:
        await run_until(has_begun, cluster.run_exclusively, 'report', lead)
        assert has_ended.is_set()


async def test_closing_client_releases_its_lock(cancel_once: Any) -> None:
    url, is_held = free_url(), asyncio.Event()

    async def hold() -> None:
        async with Client([url]) as client, client.lock('report', ttl=1000):
            is_held.set()
            await anyio.sleep_forever()

    async with Cluster(url, peers=[url], data=None) as cluster:
        await run_until(is_held, cancel_once, hold)
        async with asyncio.timeout(30), cluster.lock('report'):
            pass


async def test_error_of_a_cleanup_reaches_the_group(cancel_once: Any) -> None:
    has_begun = asyncio.Event()

    async def fail_late() -> None:
        has_begun.set()
        try:
            await anyio.sleep_forever()
        finally:
            await take_turns()
            raise KeyError

    with pytest.raises(ExceptionGroup) as raised:
        await run_until(has_begun, cancel_once, fail_late)
    assert [type(error) for error in raised.value.exceptions] == [KeyError]
