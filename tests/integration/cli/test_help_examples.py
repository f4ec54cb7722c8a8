"""The examples in the help work as they are printed, apart from their ports."""

import re
import shlex
import sys
from collections import defaultdict
from contextlib import AsyncExitStack
from dataclasses import dataclass, field

import pytest

from consensual import Cluster
from consensual.collections import Queue
from consensual.testing.free_ports import free_url
from tests.support.http.served_cluster import consensual
from tests.support.objects.job_steps import fail_next
from tests.support.processes.program import Program, killed_at_the_end
from tests.support.processes.releases import PRESENT
from tests.support.waiting import until
from tests.unit.cli.help_pages import read_all_help, read_help

pytestmark = [pytest.mark.asyncio, pytest.mark.more]

FIRST_NODE = 'http://127.0.0.1:17100'


@dataclass
class Post:
    mails: Queue[dict[str, str]] = field(default_factory=Queue)


def read_examples(page: str) -> str:
    section = re.search(r'^examples:\n((?:(?:  .*)?\n)+)', page, re.MULTILINE)
    return '' if section is None else section[1].replace('\\\n', '')


async def start_node(words: list[str], stack: AsyncExitStack) -> str:
    """Run `serve` in a process, as in another terminal; return its URL."""
    program = Program([sys.executable, '-m', 'consensual', *words], environment=PRESENT)
    await stack.enter_async_context(killed_at_the_end(program, timeout=None))
    await program.start()
    assert await program.has_printed('the dashboard is at')
    return words[words.index('--url') + 1]


async def start_nodes(words: list[str], stack: AsyncExitStack) -> str:
    """Also start the peers, if any, with their own URL and directory."""
    url = await start_node(words, stack)
    peers = words[words.index('--peers') + 1 :] if '--peers' in words else []
    for number, peer in enumerate(peers[1:]):
        own = {url: peer, words[words.index('--data-dir') + 1]: f'peer{number}'}
        await start_node([own.get(it, it) for it in words[: -len(peers)]] + peers, stack)
    return url


async def until_ready(url: str) -> None:
    async def is_ready() -> bool:
        return await consensual('probe', '--ready', '--node', url) == 0

    await until(is_ready, pause=0.1)


async def start_store(url: str, stack: AsyncExitStack) -> None:
    await start_node(['serve', '--url', url, '--data-dir', 'data', '--solo'], stack)
    await until_ready(url)


async def start_post(url: str, stack: AsyncExitStack) -> None:
    """Start a node whose queue has 17 failed jobs."""
    await stack.enter_async_context(Cluster(url, peers=[url], state=(post := Post()), data=None))
    for _ in range(17):
        await post.mails.put({'tenant': 'acme'})
        await fail_next(post.mails)


EXAMPLES = {
    '': (None, 'led by'),
    'serve': (None, 'ready'),
    'status': (start_store, 'led by'),
    'kv': (start_store, '\nred\n'),
    'call': (start_store, '"version"'),
    'attach': (start_store, 'attached'),
    'backup': (start_store, 'shop.backup'),
    'jobs': (start_post, 'no address'),
    'jobs retry': (start_post, '17'),
}
"""For each help, what starts the cluster that its examples expect, and a part of their output."""


async def test_every_help_with_examples_is_tested() -> None:
    assert {name for name, page in read_all_help() if read_examples(page)} == EXAMPLES.keys()


@pytest.mark.parametrize('command', EXAMPLES)
async def test_examples_succeed(command, tmp_path, monkeypatch, capsys) -> None:
    monkeypatch.chdir(tmp_path)
    start, output = EXAMPLES[command]
    urls = defaultdict(lambda: str(free_url()))
    text = read_examples(read_help(*command.split()))
    text = re.sub(r'http://127\.0\.0\.1:\d+', lambda match: urls[match[0]], text)
    lines = [words for line in text.splitlines() if (words := shlex.split(line, comments=True))]
    # Examples that name no node at all rely on the variable.
    monkeypatch.setenv('CONSENSUAL_NODES', '' if urls else urls[FIRST_NODE])
    async with AsyncExitStack() as stack:
        if start is not None:
            await start(urls[FIRST_NODE], stack)
        for program, *words in lines:
            if program == 'export':
                monkeypatch.setenv(*words[0].split('='))
            elif words[0] != 'serve':
                assert (program, await consensual(*words)) == ('consensual', 0), words
            elif {'--solo', '--peers', '--restore'} & set(words):
                await until_ready(await start_nodes(words, stack))
            else:
                await start_node(words, stack)
    assert output in capsys.readouterr().out
