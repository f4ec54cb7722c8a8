"""A bad day of a work queue, with real processes. At its end, the dashboard says what failed."""

import asyncio
import sys
from collections import Counter
from contextlib import closing
from pathlib import Path

import pytest
from selenium.webdriver import Chrome

from consensual import Client
from consensual.collections import Queue, QueueSizes
from consensual.testing.free_ports import free_url
from tests.support.browser import NEEDS_BROWSER
from tests.support.browser import browser as browser  # noqa: PLC0414 - a fixture
from tests.support.history import previous_release
from tests.support.processes.cluster import (
    Process,
    ProcessCluster,
    free_urls,
    started_cluster,
    wait_until,
)
from tests.support.processes.program import Program, killed_at_the_end
from tests.support.processes.releases import PRESENT, code_of
from tests.system.browser import post
from tests.system.browser.dashboard_page import open_queue
from tests.system.browser.demo_page import open_page, text, until
from tests.system.browser.post import BACKLOG, CONCURRENCY, CRASHED, POISON, Mail, Post

pytestmark = [pytest.mark.asyncio, pytest.mark.long, *NEEDS_BROWSER]


class MailServer:
    """Accepts only as many mails as the test allows. So each event finds the workers busy.

    waiting: the role of the worker, and the recipient, of each open connection.
    """

    def __init__(self) -> None:
        self.waiting: dict[asyncio.StreamWriter, list[str]] = {}
        self.sent = Counter[str]()

    async def handle(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            if line := await reader.readline():
                self.waiting[writer] = line.decode().split()
                await reader.read()
                self.waiting.pop(writer, None)

    def respond(self, response: bytes, role: str = 'worker') -> list[str]:
        """Respond to the waiting workers with that role; return their recipients."""
        writers = [writer for writer, (sender, _) in self.waiting.items() if sender == role]
        for writer in writers:
            writer.write(response)
        return [self.waiting.pop(writer)[1] for writer in writers]

    def accept(self, role: str = 'worker') -> bool:
        self.sent.update(recipients := self.respond(b'sent\n', role))
        return bool(recipients)

    async def stay_away(self) -> None:
        """Refuse all mails, until one has been refused twice."""
        refused = Counter[str]()

        def refuse() -> bool:
            refused.update(self.respond(b'away\n'))
            return 2 in refused.values()

        await wait_until(refuse)

    async def until_busy(self) -> None:
        await wait_until(lambda: len(self.waiting) == CONCURRENCY)


async def upgrade(cluster: ProcessCluster, server: MailServer, old_worker: Program) -> None:
    """Old and new workers go on after each step."""

    async def serve_both() -> None:
        for role in ['old', 'worker'] * 2:  # the second job shows that the first was finished
            await wait_until(lambda role=role: server.accept(role))  # type: ignore[misc]

    await serve_both()
    for node in cluster.processes:
        assert await node.terminate() == 0
        node.environment = PRESENT
        await node.start()
        await wait_until(cluster.has_converged)
        await serve_both()
    await cluster.client.ask('POST', '/upgrade')
    await serve_both()
    stopping = asyncio.create_task(old_worker.terminate())
    await wait_until(lambda: not server.accept('old') and stopping.done())
    assert await stopping == 0


async def deploy(worker: Program, server: MailServer) -> None:
    """Each stop interrupts jobs. Five counted attempts would make one fail."""
    for _ in range(5):
        await server.until_busy()
        assert await worker.terminate() == 0
        await wait_until(lambda: not server.waiting)
        await worker.start()
    await server.until_busy()


async def drain(mails: Queue[Mail], worker: Program, server: MailServer) -> None:
    """Accept all mails, and restart the worker as a supervisor would, until no job is left."""

    async def is_done() -> bool:
        server.accept()
        if not worker.is_running:
            assert await worker.ended() == CRASHED
            await worker.start()
        sizes = await mails.sizes()
        return not (sizes.ready or sizes.delayed or sizes.taken)

    await wait_until(is_done)


async def test_only_the_poison_job_fails(browser: Chrome, tmp_path: Path) -> None:
    old, urls, port = code_of('0.6'), free_urls(3), free_url().port
    flags, server = ['--state-machine', f'{post.__name__}:Post'], MailServer()
    nodes = [Process(url, tmp_path / str(url.port), environment=old, flags=flags) for url in urls]
    producer, old_worker, worker = programs = [
        Program([sys.executable, '-m', post.__name__, role, port, *urls], environment=code)
        for role, code in [
            ('producer', old),
            ('old', code_of(previous_release())),
            ('worker', PRESENT),
        ]
    ]
    async with (
        await asyncio.start_server(server.handle, '127.0.0.1', port),
        started_cluster(nodes) as cluster,
        killed_at_the_end(*programs, timeout=400),
        Client(urls, timeout=30) as client,
    ):
        mails = client.object(Post).mails
        assert await (await producer.start()).ended() == 0
        await cluster.restart_all(code_of(previous_release()))
        await asyncio.gather(old_worker.start(), worker.start())
        await upgrade(cluster, server, old_worker)

        await server.stay_away()
        await server.until_busy()
        poison = await mails.put(Mail(POISON), priority=-1)
        await drain(mails, worker, server)

        later = [f'later{number}' for number in range(20)]
        await asyncio.gather(*(mails.put(Mail(to)) for to in later))
        await deploy(worker, server)
        leader = await cluster.leader()
        await leader.kill()
        await drain(mails, worker, server)

        assert server.sent.keys() == {*BACKLOG, *later}
        assert await mails.sizes() == QueueSizes(ready=0, delayed=0, taken=0, failed=1)
        (failure,) = await mails.failures()
        assert (failure.id, failure.attempts) == (poison, 5)
        assert 'lease' in failure.error
        await open_page(browser, next(url for url in urls if url != leader.url))
        await open_queue(browser, 'mails')
        await until(lambda: failure.error in text(browser, '.details'))
        assert text(browser, '.details .listing td') == str(poison)
        browser.save_screenshot(tmp_path / 'dashboard.png')
        await asyncio.to_thread(browser.get, 'about:blank')
