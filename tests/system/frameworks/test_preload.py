"""The WSGI recipe of docs/guides/embed.md under `gunicorn --preload`, with a killed worker."""

import asyncio
import os
import signal
import sys
from contextlib import AsyncExitStack, suppress
from pathlib import Path

import pytest
from aiohttp import ClientConnectorError, ClientSession, TCPConnector

from consensual import Cluster
from consensual.collections import Counter
from tests.support.pages import ROOT, blocks, write_file
from tests.support.processes.cluster import free_urls
from tests.support.processes.program import Program, killed_at_the_end

pytestmark = [pytest.mark.asyncio, pytest.mark.more]

JOB = """

def report(_token):
    print(f'the job runs in {os.getpid()}.', flush=True)


@app.post('/job')
def start_job():
    job = partial(cluster.run_exclusively, 'report', report, every=0.2, ttl=2)
    Thread(target=job, daemon=True).start()
    return f'{os.getpid()}'
"""
IMPORTS = 'import os\nfrom functools import partial\nfrom threading import Thread\n'


def write_recipe(folder: Path, replacements: dict[str, str]) -> None:
    """Write the guide's two files. The application also gets a route that starts a job."""
    page = (ROOT / 'docs/guides/embed.md').read_text(encoding='utf-8')
    for _, block in blocks(page):
        if block.startswith(('# shop.py', '# gunicorn.conf.py')):
            write_file(block, folder)
    source = (folder / 'shop.py').read_text(encoding='utf-8')
    for old, new in replacements.items():
        assert old in source
        source = source.replace(old, new)
    (folder / 'shop.py').write_text(IMPORTS + source + JOB, encoding='utf-8')


@pytest.mark.parametrize('node', ['voter with files', 'replica without files'])
async def test_next_worker_takes_over_the_job_and_has_its_command_applied(
    node: str, tmp_path: Path
) -> None:
    async def post(path: str) -> int:
        """Wait until gunicorn listens, and send one request."""
        while True:
            with suppress(ClientConnectorError):
                async with session.post(site / path) as response:
                    assert response.status == 200, await response.text()
                    return int(await response.text())
            await asyncio.sleep(0.05)

    site, url, voter = free_urls(3)
    replacements = {'http://127.0.0.1:17262': str(url), "data='shop'": "data='shop', timeout=30"}
    if node == 'replica without files':
        replacements |= {'[url]': f"['{voter}']", "data='shop',": 'data=None, voter=False,'}
    write_recipe(tmp_path, replacements)
    arguments = f'-m gunicorn --preload --bind 127.0.0.1:{site.port} shop:app'.split()
    server = Program(
        [sys.executable, *arguments], folder=tmp_path, environment={'PYTHONPATH': str(ROOT)}
    )
    async with AsyncExitStack() as stack:
        if node == 'replica without files':
            cluster = Cluster(voter, peers=[voter], state=Counter(), data=None)
            await stack.enter_async_context(cluster)
        await stack.enter_async_context(killed_at_the_end(server))
        session = ClientSession(connector=TCPConnector(force_close=True))
        await stack.enter_async_context(session)
        await server.start()
        for total in 1, 2, 3:
            assert await post('') == total
            worker = await post('job')
            assert await server.has_printed(f'the job runs in {worker}.')
            os.kill(worker, signal.SIGKILL)
            assert await server.has_printed(f'(pid:{worker}) was sent SIGKILL')
