"""`python -m tests.system.cron`: each minute runs, while its owner and the leader are killed."""

# ruff: noqa: T201 - a program that prints
import argparse
import asyncio
import sys
import time
from collections import Counter
from itertools import pairwise
from pathlib import Path
from random import Random
from statistics import median
from tempfile import TemporaryDirectory
from typing import NamedTuple

from yarl import URL

from consensual import Client
from consensual.collections import Cron
from tests.support.processes.cluster import free_urls, wait_until
from tests.support.processes.program import Program, killed_at_the_end
from tests.support.processes.releases import PRESENT
from tests.system.cron import process

VICTIMS = 'owner', 'leader'


class Event(NamedTuple):
    time: float
    what: str
    due: float
    url: URL


def read_events(programs: dict[URL, Program], what: str) -> list[Event]:
    lines = ((url, line.split()) for url, program in programs.items() for line in program.log)
    return sorted(
        Event(float(words[1]), what, float(words[3]), url)
        for url, words in lines
        if words[:1] == ['event'] and words[2] == what
    )


def choose_pause(random: Random) -> float:
    """Return the seconds until the next kill. Many come just before a due time, or during a run."""
    until_due = 60 - time.time() % 60
    if 8 < until_due < 35:
        return until_due + random.uniform(-3, process.JOB_SECONDS)
    return random.uniform(15, 25)


async def kill_until(
    end: float, programs: dict[URL, Program], client: Client, random: Random
) -> list[Event]:
    kills = []
    while time.time() + (pause := choose_pause(random)) < end:
        await asyncio.sleep(pause)
        victim = random.choice(VICTIMS)
        url = read_events(programs, 'owns')[-1].url
        if victim == 'leader':
            url = (await client.status()).leader or url
        await programs[url].kill()
        kills.append(Event(time.time(), victim, 0, url))
        print(f'{time.strftime("%H:%M:%S")} killed the {victim}, {url}', flush=True)
        await asyncio.sleep(random.uniform(0, 3))
        await programs[url].start()
        assert await programs[url].has_printed('serving')
    return kills


def check(minutes: range, starts: list[Event], kills: list[Event]) -> None:
    """Print the delays. Raises `AssertionError` if a minute was missed, or repeated in vain."""
    delays = []
    repeats = 0
    for due in minutes:
        runs = [start for start in starts if start.due == due]
        print(time.strftime('%H:%M', time.localtime(due)), *(f'{it.time - due:.2f}' for it in runs))
        assert runs, 'this minute has not run'
        delays.append(runs[0].time - due)
        for run, repeat in pairwise(runs):
            assert any(
                kill.url == run.url and run.time < kill.time < repeat.time for kill in kills
            ), 'this minute was repeated although its worker was not killed'
            repeats += 1
    assert min(delays) >= 0
    print(f'{len(minutes)} minutes have run, with {repeats} repeats after a kill of their worker')
    print('kills:', dict(Counter(kill.what for kill in kills)))
    print(f'delay: median {median(delays):.2f} s, largest {max(delays):.2f} s')


async def run(folder: Path, count: int, seed: int) -> None:
    urls = free_urls(3)
    command = sys.executable, '-m', process.__name__
    programs = {url: Program([*command, folder, url, *urls], environment=PRESENT) for url in urls}
    async with (
        killed_at_the_end(*programs.values(), timeout=60 * count + 300),
        Client(urls, timeout=60) as client,
    ):
        await asyncio.gather(*(program.start() for program in programs.values()))
        await wait_until(lambda: read_events(programs, 'owns'))
        first = (int(time.time()) // 60 + 1) * 60
        minutes = range(first, first + 60 * count, 60)
        kills = await kill_until(minutes[-1] + 10, programs, client, Random(seed))
        await wait_until(lambda: any(it.due >= minutes[-1] for it in read_events(programs, 'ends')))
        check(minutes, read_events(programs, 'starts'), kills)
        assert {*minutes} <= {end.due for end in read_events(programs, 'ends')}
        assert await client.object(Cron).runs.failures() == []


def main() -> None:
    parser = argparse.ArgumentParser(prog='python -m tests.system.cron')
    parser.add_argument('--minutes', type=int, default=20, help='the number of due times (20)')
    parser.add_argument('--seed', type=int, default=0, help='chooses the kills (0)')
    options = parser.parse_args()
    with TemporaryDirectory() as folder:
        asyncio.run(run(Path(folder), options.minutes, options.seed))


if __name__ == '__main__':
    main()
