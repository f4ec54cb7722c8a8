"""In development, a command is edited while `uvicorn --reload` runs."""

import sys
from contextlib import suppress
from pathlib import Path

import pytest
from aiohttp import ClientConnectionError, ClientSession

from tests.support.pages import ROOT
from tests.support.processes.cluster import free_urls, wait_until
from tests.support.processes.program import Program, killed_at_the_end

pytestmark = [pytest.mark.asyncio, pytest.mark.more]

APPLICATION = """
from contextlib import asynccontextmanager
from dataclasses import dataclass

from fastapi import FastAPI

from consensual import Cluster, command


@dataclass
class Counter:
    value: int = 0

    @command
    def add(self) -> int:
        self.value += {step}
        return self.value


cluster = Cluster('memory://a', peers=['memory://a'], state=Counter(), data='data', heartbeat=0.3)


@asynccontextmanager
async def lifespan(_):
    async with cluster:
        print('adds {step}.', flush=True)
        yield


app = FastAPI(lifespan=lifespan)


@app.post('/')
async def add():
    return await cluster.state.add()
"""


async def test_edited_counter_goes_on_from_its_value(tmp_path: Path) -> None:
    async def add() -> int:
        async with ClientSession() as session, session.post(url) as response:
            return await response.json()

    async def is_listening() -> bool:
        with suppress(ClientConnectionError):
            async with ClientSession() as session, session.get(url):
                return True
        return False

    (url,) = free_urls(1)
    source = tmp_path / 'counter.py'
    source.write_text(APPLICATION.format(step=1))
    arguments = f'-m uvicorn --reload --host 127.0.0.1 --port {url.port} counter:app'.split()
    server = Program(
        [sys.executable, *arguments], folder=tmp_path, environment={'PYTHONPATH': str(ROOT)}
    )
    async with killed_at_the_end(server):
        await server.start()
        assert await server.has_printed('adds 1.')
        await wait_until(is_listening)
        assert [await add() for _ in range(3)] == [1, 2, 3]
        source.write_text(APPLICATION.format(step=10))
        assert await server.has_printed('adds 10.')
        assert await add() == 13
