"""A rolling upgrade from release 3 with rich types has equal states at each step."""

import asyncio
import os
import sys
from contextlib import AsyncExitStack, contextmanager
from datetime import datetime
from subprocess import PIPE, Popen
from zoneinfo import ZoneInfo

import pytest

from consensual import Client
from consensual.testing.free_ports import free_url
from tests.integration.releases import diary
from tests.integration.releases.diary import Diary, Labels, Meeting, Room, make_node
from tests.support.history import previous_release
from tests.support.processes.releases import code_of

NINE = datetime(2026, 3, 28, 9, tzinfo=ZoneInfo('Europe/Berlin'))


async def book(*diaries):
    room, labels = Room(2, 9), Labels(names=frozenset('abc'))
    for each in diaries:
        assert await each.book(Meeting(start=NINE, kind='call'), room, labels) == (
            NINE,
            room,
            labels,
        )


@contextmanager
def running(version, folder, urls):
    start = sys.executable, diary.__file__, folder
    environment = os.environ | code_of(version)
    nodes = {
        it: Popen([*start, it, *urls], env=environment, stdin=PIPE, stdout=PIPE) for it in urls
    }
    try:
        assert [each.stdout.readline().strip() for each in nodes.values()] == [b'ready'] * 3
        yield nodes
    finally:
        for each in nodes.values():
            with each:
                each.kill()


@pytest.fixture
def old_nodes(tmp_path):
    """Nodes of the previous release, in a cluster that 0.6 has created with protocol version 3."""
    urls = [str(free_url()) for _ in range(3)]
    with running('0.6', tmp_path / 'data', urls) as founders:
        for each in founders.values():
            each.communicate(timeout=60)
    with running(previous_release(), tmp_path / 'data', urls) as nodes:
        yield nodes


@pytest.mark.asyncio
@pytest.mark.long
async def test_states_are_equal_at_each_step(old_nodes, tmp_path):
    urls = [*old_nodes]
    async with AsyncExitStack() as stack, Client(urls, timeout=60) as client:
        remote = client.object(Diary)
        await book(remote)
        for url, process in old_nodes.items():
            await asyncio.to_thread(process.communicate, timeout=60)
            assert process.returncode == 0
            node = await stack.enter_async_context(make_node(tmp_path / 'data', url, *urls))
            await book(remote, node.state)
            assert len((await node.verify()).agreeing) == 3
        await node.node.operations.upgrade()
        await book(node.state, remote)
        assert len((await node.verify()).agreeing) == 3
        assert await remote.zones() == ['UTC+01:00'] * 7 + ['Europe/Berlin'] * 2
