"""A rolling upgrade of a program with a `Cluster`, while all its processes send commands."""

import logging
import sys
from collections.abc import Iterable
from pathlib import Path
from signal import SIGINT, SIGKILL, Signals

import pytest

from tests.integration.processes.upgrades.orders import NEW_CALLS
from tests.support.processes.cluster import free_urls
from tests.support.processes.program import Program, killed_at_the_end

pytestmark = pytest.mark.asyncio

TIMEOUT = 120
"""Seconds that the test may take."""

logger = logging.getLogger(__name__)


def lines_of(programs: Iterable[Program], *beginnings: str) -> list[list[str]]:
    """Return the lines that begin with one of these words, without that word."""
    lines = [line.split() for program in programs for line in program.log]
    return [words[1:] for words in lines if words and words[0] in beginnings]


async def all_have_printed(programs: Iterable[Program], *texts: str) -> None:
    """Wait until the current process of each program has printed all these texts."""
    for program in programs:
        for text in texts:
            assert await program.has_printed(text)


@pytest.mark.more
@pytest.mark.parametrize('signal', [SIGINT, SIGKILL], ids=lambda signal: signal.name)
async def test_rolling_upgrade_loses_no_command(signal: Signals, tmp_path: Path) -> None:
    """What is new is refused until all processes have it. Then it works, on the same state.

    With SIGINT, the processes stop their nodes. With SIGKILL, they cannot.
    """
    urls = free_urls(3)
    command = [sys.executable, '-m', 'tests.integration.processes.upgrades.orders', tmp_path]
    programs = [Program([*command, url, *urls]) for url in urls]
    async with killed_at_the_end(*programs, timeout=TIMEOUT):
        for program in programs:
            await program.start('old')
        await all_have_printed(programs, 'nothing ')
        for program in programs:
            program.signal(signal)
            await program.ended()
            assert lines_of(programs, *NEW_CALLS) == []
            await program.start('new')
            if program is not programs[-1]:
                await all_have_printed(
                    [program], 'nothing ', *(f'refused {kind}' for kind in NEW_CALLS)
                )
        await all_have_printed(programs, *(f'{kind} http' for kind in NEW_CALLS))
        for program in programs:
            await program.kill()
        for program in programs:
            await program.start('report')
        await all_have_printed(programs, 'differing')
    acknowledged = {order for (order,) in lines_of(programs, 'nothing', *NEW_CALLS)}
    logger.info('%d acknowledged, failed: %s', len(acknowledged), lines_of(programs, 'failed'))
    applied = [dict(lines_of([program], 'applied')) for program in programs]
    assert applied[0] == applied[1] == applied[2]
    assert acknowledged <= applied[0].keys()
    assert {*applied[0].values()} == {'1'}  # each order was applied once
    assert lines_of(programs, 'differing') == [[]] * 3
    assert lines_of(programs, 'notes') == [['large', 'new']] * 3  # by the changed meaning, too
