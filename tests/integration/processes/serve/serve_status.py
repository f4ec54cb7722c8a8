"""Runs `serve`, and waits for what its status and its log say."""

import subprocess
import sys
from typing import Any

from yarl import URL

from consensual.cli.rest_client import RestClient
from tests.support.processes.cluster import Process, wait_until

TIMEOUT = 40
"""Seconds that `consensual serve` may take to fail."""


async def status_of(url: URL, **settings: Any) -> Any:
    async with RestClient([url], **settings) as client:
        return await client.ask('GET', '/status')


async def wait_until_leader(url: URL, **settings: Any) -> None:
    """Wait until the node is the leader."""

    async def is_leader() -> bool:
        return bool((await status_of(url, **settings))['role'] == 'leader')

    await wait_until(is_leader)


async def wait_until_voter(url: URL, **settings: Any) -> None:
    """Wait until the node is a voter, and the membership change is complete.

    Until then, the cluster also needs a majority of its former voters.
    """

    async def is_voter() -> bool:
        status = await status_of(url, **settings)
        return url in map(URL, status['voters']) and bool(status['stable'])

    await wait_until(is_voter)


async def has_logged(process: Process, text: str) -> bool:
    return any(text in line for line in process.log)


def run_serve(*arguments: object) -> tuple[int, str]:
    """Run `consensual serve`, which must fail; return its exit status and its error text."""
    done = subprocess.run(
        [sys.executable, '-m', 'consensual', 'serve', *map(str, arguments)],
        capture_output=True,
        text=True,
        timeout=TIMEOUT,
        check=False,
    )
    return done.returncode, done.stderr
