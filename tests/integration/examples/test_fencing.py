"""The rule for fencing tokens in the manual protects a database. Its code is read from the page."""

import asyncio
import doctest
import re
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from consensual.collections import Counter
from consensual.testing import Simulation
from tests.support.pages import ROOT, blocks

PAGE = (ROOT / 'docs/guides/leader-election.md').read_text(encoding='utf-8')

Report = tuple[sqlite3.Connection, Callable[[str, int], bool]]


@pytest.fixture
def report(tmp_path: Path) -> Iterator[Report]:
    """Yield the page's database, but in a file, and its function `write`."""
    [block] = [block for _, block in blocks(PAGE) if 'sqlite3.connect' in block]
    statements = [example.source for example in doctest.DocTestParser().get_examples(block)]
    code = ''.join(statements)
    names: dict[str, Any] = {}
    code = code.partition('async with')[0].replace("':memory:'", repr(str(tmp_path / 'report.db')))
    exec(code, names)  # noqa: S102 - our own manual
    with closing(names['database']) as database:
        yield database, names['write']


def test_accepted_write_and_its_token_are_in_the_file(report: Report, tmp_path: Path) -> None:
    database, write = report
    assert [write('by B', 34), write('by A', 33)] == [True, False]
    database.close()
    with closing(sqlite3.connect(tmp_path / 'report.db')) as reopened:
        assert reopened.execute('SELECT text, token FROM report').fetchall() == [('by B', 34)]


@pytest.mark.parametrize(('stores_token_first', 'expected'), [(True, ['B']), (False, ['A', 'B'])])
def test_late_write_is_rejected_only_if_the_next_holder_stores_its_token_before_it_reads(
    report: Report, stores_token_first: bool, expected: list[str]
) -> None:
    """B never sees what A writes after its pause, so A's update is lost if it is accepted."""
    database, write = report
    [store_token] = re.findall(r'`(UPDATE report SET token [^`]+)`', PAGE)
    writing, accepted = [], []

    def append(text: str, word: str, token: int) -> None:
        if write(text + word, token):
            accepted.append(word)

    async def hold(client: Any, word: str, seconds: float) -> None:
        async with client.lock('report') as token:
            if stores_token_first:
                database.execute(store_token, (token, token))
            [text] = database.execute('SELECT text FROM report').fetchone()
            await asyncio.sleep(seconds)
            writing.append(word)
            # Like a request that is on its way, this is not cancelled when the lock is lost.
            asyncio.get_running_loop().call_later(0.1, append, text, word, token)
            await asyncio.sleep(0.2)

    with Simulation(Counter, seed=1, heartbeat=1, is_watched=False) as simulation:
        simulation.start_cluster(1)
        first, second = simulation.client(), simulation.client()
        first.call(hold(first, 'A', 1))
        simulation.run(0.5)
        last = second.call(hold(second, 'B', 5))
        assert simulation.run_until(lambda: writing)
        first.pause(13)
        last.result()
    assert accepted == expected
    assert database.execute('SELECT text FROM report').fetchall() == [('B',)]
