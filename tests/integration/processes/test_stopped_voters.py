"""Follows "New voters have stopped" and "Quorum lost" of the manual, with the command line."""

import asyncio
import re
import sys

import pytest

from consensual import Client
from consensual.raft.errors import ConsensualError
from tests.integration.processes import word_keeper
from tests.support.processes.cluster import free_urls
from tests.support.processes.program import Program, killed_at_the_end

COMMANDS = 'say', 'shout'


class Member(Program):
    def __init__(self, url, folder):
        super().__init__([sys.executable, '-m', word_keeper.__name__, url])
        self.url = url
        self.file = '-' if folder is None else folder / f'{url.port}.db'

    async def run(self, commands=COMMANDS):
        await self.start(self.file, *commands)
        assert await self.has_printed('is running')

    async def replace(self):
        await self.kill_if_running()
        if self.file != '-':
            self.file = self.file.with_suffix('.new.db')
        await self.run()

    async def last_stored_entry(self):
        text = await consensual('storage', 'inspect', self.file)
        index, term = re.search(r' to (\d+), last term (\d+)', text).groups()
        return int(term), int(index)

    async def progress(self):
        lines = (await consensual('status', '--node', self.url, check=False)).splitlines()
        rows = {words[0]: words for words in map(str.split, lines) if words}
        own = dict(zip(rows['node'], rows[self.url.authority], strict=False))
        return int(own['commit']), int(own['last'])


async def consensual(*arguments, check=True):
    program = await Program([sys.executable, '-m', 'consensual']).start(*arguments)
    assert await program.ended() == 0 or not check, program.log
    return ''.join(program.log)


async def keep_best_survivor(survivors, has_files):
    if has_files:
        for node in survivors:
            await node.kill()
        entries = {node: await node.last_stored_entry() for node in survivors}
        best = max(survivors, key=entries.get)
        await best.run()
        return best
    progress = {node: await node.progress() for node in survivors}
    best = max(survivors, key=progress.get)
    for node in survivors:
        if node is not best:
            await node.kill()
    return best


@pytest.mark.asyncio
@pytest.mark.long
@pytest.mark.parametrize('has_files', [True, False])
async def test_no_write_is_lost_if_new_voters_stop(tmp_path, has_files):
    await recover(tmp_path if has_files else None, are_lost=not has_files)


@pytest.mark.asyncio
@pytest.mark.long
async def test_no_write_is_lost_if_new_voters_stop_and_lose_their_files(tmp_path):
    await recover(tmp_path, are_lost=True)


async def recover(folder, *, are_lost):
    urls = free_urls(4)
    first, second, *newcomers = nodes = [Member(url, folder) for url in urls]
    async with killed_at_the_end(*nodes, timeout=600):
        await asyncio.gather(first.run(), second.run(), *(it.run(['say']) for it in newcomers))
        await consensual('solo', '--yes', '--node', first.url, '--timeout', 60)
        await consensual('attach', *urls[1:], '--node', first.url, '--timeout', 60)
        async with Client([first.url], timeout=120) as client:
            await client.execute('say', 'before')
            await client.execute('shout', 'fatal')
            for node in newcomers:
                assert await node.has_printed("no handler for the command 'shout'")
            with pytest.raises(ConsensualError):
                await client.query('words', None, timeout=3)

        if are_lost:
            for node in newcomers:
                await node.kill()
            best = await keep_best_survivor([first, second], folder is not None)
            await consensual('solo', '--yes', '--node', best.url, '--timeout', 60)
            others = [node for node in nodes if node is not best]
            await asyncio.gather(*(node.replace() for node in others))
            new_urls = [node.url for node in others]
            await consensual('attach', *new_urls, '--node', best.url, '--timeout', 60)
        else:
            for node in newcomers:
                await node.kill()
                await node.run()

        await consensual('status', '--wait', 4, '--node', first.url, '--timeout', 60)
        async with Client([newcomers[0].url], timeout=120) as client:
            await client.execute('say', 'after')
            assert await client.query('words', None) == ['before', 'fatal', 'after']
