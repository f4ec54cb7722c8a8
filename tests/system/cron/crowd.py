"""`python -m tests.system.cron.crowd`: three embedded nodes run many schedules at one due time.

Exits with 1 if a job was missed or repeated, or if there was an election. Use an idle machine.
"""

# ruff: noqa: T201 - a program that prints
import argparse
import asyncio
import sys
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from tempfile import TemporaryDirectory

from consensual import Client
from consensual.collections import Cron, QueueSizes
from tests.support.processes.cluster import free_urls
from tests.support.processes.program import Program, killed_at_the_end
from tests.support.processes.releases import PRESENT
from tests.support.waiting import until
from tests.system.cron import crowd_process

LEAD_TIME = 20
"""Seconds from the start of the processes to the due time."""


def read(programs: Iterable[Program], word: str, column: int = 1) -> list[float]:
    """Return one number from each line that begins with a word."""
    lines = (line for program in programs for line in program.log if line.startswith(f'{word} '))
    return [float(line.split()[column]) for line in lines]


def has_ended(programs: Iterable[Program]) -> bool:
    return not all(program.is_running for program in programs)


async def run(folder: Path, count: int, timeout: float) -> bool:
    offset = -(time.time() + LEAD_TIME) % 3600  # makes the due time a full hour
    urls = free_urls(3)
    command = sys.executable, '-m', crowd_process.__name__, count, offset, folder
    programs = [Program([*command, url, *urls], environment=PRESENT) for url in urls]

    async def wait_for(condition: Callable[[], bool]) -> None:
        await until(lambda: condition() or has_ended(programs), timeout, pause=0.5)
        assert not has_ended(programs), 'a node has ended'

    async with killed_at_the_end(*programs, timeout=timeout), Client(urls, timeout=60) as client:
        await asyncio.gather(*(program.start() for program in programs))
        await wait_for(lambda: len(read(programs, 'created')) == len(programs))
        print(f'{count} schedules were created in {max(read(programs, "created")):.1f} s')
        await wait_for(lambda: len({*read(programs, 'ran')}) == count)
        # A job that is still in the queue may yet be repeated.
        async for sizes in client.watch(client.object(Cron).runs.sizes):
            if sizes == QueueSizes(ready=0, delayed=0, taken=0, failed=0):
                break
        elections = (await client.status()).term - int(min(read(programs, 'term')))
        lines = [line for program in programs for line in program.log]
    print(*[line for line in lines if line.startswith(('WARNING', 'ERROR'))][:20], sep='', end='')
    delays = read(programs, 'ran', column=2)
    print(f'their jobs started {min(delays):.1f} to {max(delays):.1f} s after the due time')
    print(f'an event loop delayed a timer by {max(read(programs, "blocked")):.2f} s of CPU time')
    print(f'repeated jobs: {len(delays) - count}; elections: {elections}')
    return len(delays) == count and not elections


def main() -> None:
    parser = argparse.ArgumentParser(prog='python -m tests.system.cron.crowd', description=__doc__)
    parser.add_argument('--schedules', type=int, default=10_000, help='their number (10000)')
    parser.add_argument('--timeout', type=float, default=600, help='for the run, in seconds (600)')
    options = parser.parse_args()
    with TemporaryDirectory() as folder:
        has_passed = asyncio.run(run(Path(folder), options.schedules, options.timeout))
    sys.exit(0 if has_passed else 1)


if __name__ == '__main__':
    main()
