"""Nodes, a lock's holder and a worker continue although a logging filter always raises."""

import asyncio
import logging
import sys

import pytest

from consensual import Client, with_timeout
from consensual.collections import Queue, Retry
from tests.integration.processes import broken_logging
from tests.support.processes.cluster import free_urls
from tests.support.processes.program import Program, killed_at_the_end
from tests.support.waiting import until


def term_led_by(node):
    """Return the latest term in which the node was the leader, or 0."""
    lines = [it for it in node.log if it.startswith('term ') and 'leader' in it]
    return int(lines[-1].split()[1]) if lines else 0


@pytest.mark.asyncio
@pytest.mark.usefixtures('broken_logging')
async def test_all_continue_through_two_failovers(tmp_path, caplog, capsys, monkeypatch):
    async def fail_once(item):
        if item not in tried:
            tried.add(item)
            raise ConnectionError
        done.add(item)

    tried, done, urls = set(), set(), free_urls(3)
    caplog.set_level(logging.DEBUG, 'consensual')
    monkeypatch.setattr(caplog.handler, 'filters', [broken_logging.refuse])
    program = sys.executable, '-m', broken_logging.__name__
    nodes = [Program([*program, tmp_path / str(url.port), url, *urls]) for url in urls]
    async with killed_at_the_end(*nodes, timeout=180):
        await asyncio.gather(*(node.start() for node in nodes))
        assert all([await node.has_printed('term ') for node in nodes])
        await until(lambda: any(map(term_led_by, nodes)))
        async with Client(urls) as client, client.lock('x', ttl=30), asyncio.TaskGroup() as tasks:
            queue = client.object(Queue[int])
            worker = tasks.create_task(queue.work(fail_once, retry=Retry(delay=0.1)))
            for item in range(2):
                leader = max(nodes, key=term_led_by)
                await leader.kill()
                await until(lambda old=leader: max(nodes, key=term_led_by) is not old)
                await leader.start()
                await queue.wait(await with_timeout(queue.put, 60)(item))
            with pytest.raises(TimeoutError):
                async with client.lock('x', timeout=0):
                    pass
            assert worker.cancel()
        assert done == {0, 1}
        for node in nodes:
            assert await node.has_printed('could not log this message')
            assert node.is_running
    assert 'could not log this message' in capsys.readouterr().err
