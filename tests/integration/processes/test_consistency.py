"""Processes that differ keep equal copies of an object, or notice the difference within seconds.

They have another version of Python, a closed log, or another precision of `decimal`. The tests with
two versions need another Python with the packages of `requirements.txt`: `python3.14`, or the one
that the environment variable CONSENSUAL_OTHER_PYTHON names.
"""

import asyncio
import os
import shutil
import subprocess
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from decimal import Decimal
from pathlib import Path
from typing import Any, Self
from uuid import UUID

import pytest
from yarl import URL

from consensual.cli.rest_client import RequestError, RestClient
from consensual.http import Client
from consensual.raft.errors import ProcessorFailed
from tests.integration.processes.till import Payment, Sale, Till
from tests.support.processes.cluster import free_urls, wait_until
from tests.support.processes.program import Program, killed_at_the_end

pytestmark = [pytest.mark.asyncio, pytest.mark.more]

TIMEOUT = 120
"""Seconds that a test may take."""

NOTICED = 10.0
"""Seconds after which a difference must have been noticed."""

ALARMS = 'was not the same on all nodes', 'differ'
"""Parts of the messages about copies that differ."""


@pytest.fixture(name='other_python', scope='module')
def find_other_python() -> str:
    """Return an interpreter in which `sum` has another result than in this one."""
    chosen = os.environ.get('CONSENSUAL_OTHER_PYTHON')
    name = chosen or 'python3.14'
    give_up = pytest.fail if chosen else pytest.skip  # CI must notice a broken installation
    if (path := shutil.which(name)) is None:
        give_up(f'needs {name}: install it, or set CONSENSUAL_OTHER_PYTHON to its path')
    command = [path, '-c', 'import aiohttp, msgspec, yarl; print(sum([0.1] * 10))']
    found = subprocess.run(command, capture_output=True, text=True, check=False)
    if found.returncode:
        give_up(f'{path} lacks packages of requirements.txt: {found.stderr[-200:]}')
    if float(found.stdout) == sum([0.1] * 10):
        pytest.skip(f'`sum` has the same results in {path}: set CONSENSUAL_OTHER_PYTHON')
    return path


class Node(Program):
    """A process with a node of `till`.

    The last three can be changed before a start:

    digits: with which the process calculates.
    python: its interpreter.
    is_log_closed: whether the reader of its output has ended.
    """

    def __init__(self, url: URL, urls: Sequence[URL], folder: Path) -> None:
        super().__init__([])
        self.url = url
        self.digits = 28
        self.python = sys.executable
        self.is_log_closed = False
        self._arguments = [folder, url, *urls]

    async def start(self, *arguments: object) -> Self:
        """Start a process."""
        self.command = [
            self.python,
            '-m',
            'tests.integration.processes.till',
            self.digits,
            *self._arguments,
        ]
        if self.is_log_closed:
            self.command = ['sh', '-c', '"$@" 2>&1 | :', 'sh', *self.command]
        return await super().start(*arguments)


class Tills:
    """A cluster of three processes. A test can let the last one, `odd`, differ.

    till: the object, as a client uses it.
    """

    def __init__(self, folder: Path) -> None:
        urls = free_urls(3)
        self.nodes = [Node(url, urls, folder) for url in urls]
        self.odd = self.nodes[-1]
        self._client, self._rest = Client(urls, timeout=60.0), RestClient(urls)
        self.till = self._client.object(Till)

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Run all nodes."""
        async with killed_at_the_end(*self.nodes, timeout=TIMEOUT), self._rest, self._client:
            await asyncio.gather(*(node.start() for node in self.nodes))
            yield

    async def status(self, node: Node) -> dict[str, Any]:
        """Return the status of a node, or an empty one if it does not answer."""
        with suppress(RequestError):
            return {**await self._rest.ask_one(node.url, 'GET', '/status')}
        return {}

    async def are_equal(self) -> bool:
        """Compare the states. Return False if a node has not answered."""
        try:
            found = await self._rest.ask('POST', '/verification')
        except RequestError:
            return False
        assert found['differing'] == []
        return len(found['agreeing']) == len(self.nodes)

    async def until_compared(self) -> None:
        """Wait until all nodes have compared the checksums of the latest commands."""
        latest = max([(await self.status(node)).get('last_index', 0) for node in self.nodes])
        entries = 2  # one ends the interval, and one has its checksums

        async def is_compared() -> bool:
            statuses = [await self.status(node) for node in self.nodes]
            return all(each.get('applied_index', 0) >= latest + entries for each in statuses)

        await wait_until(is_compared)

    async def until_stopped(self, node: Node) -> None:
        """Wait until a node has stopped because its state differs."""

        async def is_stopped() -> bool:
            failure = (await self.status(node)).get('failure')
            return 'differs from that of a majority' in (failure or '')

        async with asyncio.timeout(NOTICED):
            await wait_until(is_stopped)

    def find_alarms(self) -> list[str]:
        """Return the messages about copies that differ."""
        lines = [line for node in self.nodes for line in node.log]
        return [line for line in lines if any(alarm in line for alarm in ALARMS)]


@pytest.fixture(name='tills')
def make_tills(tmp_path: Path) -> Tills:
    """Return nodes that do not run yet."""
    return Tills(tmp_path)


async def use_all_types(tills: Tills) -> None:
    """Send commands that follow the rules, and wait until their outcomes were compared."""
    sale = Sale(0.1, Payment.CARD, frozenset('xyz'), note='\N{SNOWMAN}')
    assert await tills.till.sell(sale, UUID(int=1)) == {*'xyz'}
    await tills.till.sell(Sale(0.2), 7)
    with pytest.raises(ProcessorFailed, match='ZeroDivisionError'):  # its text can differ
        await tills.till.divide(0)
    await tills.until_compared()


async def test_two_versions_of_python_have_equal_copies(tills: Tills, other_python: str) -> None:
    """Also while the nodes change from one to the other, and the leader changes."""
    tills.odd.python = other_python
    async with tills.running():
        await use_all_types(tills)
        for node in tills.nodes:
            await node.kill()
            node.python = other_python if node.python == sys.executable else sys.executable
            await node.start()
            await use_all_types(tills)
        await wait_until(tills.are_equal)
    assert tills.find_alarms() == []


async def test_state_that_depends_on_the_version_of_python_is_noticed(
    tills: Tills, other_python: str
) -> None:
    tills.odd.python = other_python
    async with tills.running():
        for _ in range(10):
            await tills.till.sell(Sale(0.1), 1)
        await tills.till.add_up()
        await tills.until_stopped(tills.odd)
        assert await tills.till.count() == 10


async def test_result_that_depends_on_the_version_of_python_is_named(
    tills: Tills, other_python: str
) -> None:
    """The states are equal, so no node stops."""
    tills.odd.python = other_python
    async with tills.running():
        for _ in range(10):
            await tills.till.sell(Sale(0.1), 1)
        await tills.till.tell_sum()

        async def is_named() -> bool:
            return any("the result of 'tell_sum' was not" in line for line in tills.find_alarms())

        async with asyncio.timeout(NOTICED):
            await wait_until(is_named)
        await wait_until(tills.are_equal)


async def test_closed_log_fails_no_command_that_uses_logging(tills: Tills) -> None:
    tills.odd.is_log_closed = True
    async with tills.running():
        assert await tills.till.log() == 2
        await tills.until_compared()
        await wait_until(tills.are_equal)
    assert tills.find_alarms() == []


async def test_command_that_fails_because_of_a_closed_log_is_noticed(tills: Tills) -> None:
    tills.odd.is_log_closed = True
    async with tills.running():
        with suppress(ProcessorFailed):  # if this node is the leader, the client gets its error
            await tills.till.print()
        await tills.until_stopped(tills.odd)


async def test_process_with_another_precision_has_an_equal_copy(tills: Tills) -> None:
    tills.odd.digits = 4
    async with tills.running():
        assert await tills.till.split(3) == Decimal('0.' + 28 * '3')
        await tills.until_compared()
        await wait_until(tills.are_equal)
    assert tills.find_alarms() == []
