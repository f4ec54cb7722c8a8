"""The program `stock.py` in the documentation needs no manual step after kills and a lost disk."""

import asyncio
import socket
import sys
from pathlib import Path
from random import Random

import pytest
from yarl import URL

from tests.support.marks import seeds
from tests.support.pages import ROOT, blocks, environment
from tests.support.processes.cluster import free_urls, wait_until
from tests.support.processes.program import Program, killed_at_the_end

pytestmark = pytest.mark.asyncio

TIMEOUT = 240
"""Seconds that the test may take."""

PORTS = 17401, 17402, 17403
"""Those in the documentation."""


def write_program(folder: Path, urls: list[URL]) -> None:
    """Write the program as a page shows it, but with other ports."""
    pages = sorted((ROOT / 'docs').rglob('*.md'))
    shown = [text for page in pages for _, text in blocks(page.read_text('utf-8'))]
    (program,) = (text for text in shown if text.startswith('# stock.py\n'))
    for port, url in zip(PORTS, urls, strict=True):
        assert f':{port}' in program
        program = program.replace(f':{port}', f':{url.port}')
    (folder / 'stock.py').write_text(program, 'utf-8')


async def is_listening(url: URL) -> bool:
    """Return whether a process accepts connections at this URL."""
    with socket.socket() as connection:
        return connection.connect_ex(('127.0.0.1', url.port)) == 0


@pytest.mark.parametrize('seed', seeds(quick=1, total=3))
async def test_documented_program_needs_no_manual_step(seed: int, tmp_path: Path) -> None:
    """The order in which the processes start, and fail, is random."""
    random, urls = Random(seed), free_urls(3)
    write_program(tmp_path, urls)
    programs = {
        url: Program([sys.executable, 'stock.py', url], folder=tmp_path, environment=environment())
        for url in urls
    }

    def in_random_order() -> list[tuple[URL, Program]]:
        return random.sample([*programs.items()], len(programs))

    async with killed_at_the_end(*programs.values(), timeout=TIMEOUT):
        for url, program in in_random_order():
            await program.start()
            await wait_until(lambda url=url: is_listening(url))
        for program in programs.values():
            assert await program.has_printed('taken: True')  # there are three apples

        for _, program in in_random_order():
            await program.kill()
            await program.start()
            assert await program.has_printed('taken: False')

        url, program = in_random_order()[0]
        await program.kill()
        files = [*(tmp_path / 'stock').glob(f'*{url.port}*')]
        assert files
        for file in files:
            file.unlink()
        await program.start()
        assert await program.has_printed('taken: False')

        await asyncio.gather(*(program.kill() for program in programs.values()))
        await asyncio.gather(*(program.start() for program in programs.values()))
        for program in programs.values():
            assert await program.has_printed('taken: False')
            assert program.is_running
