"""overload: what becomes of calls that arrive faster than three nodes can apply them.

A command takes 5 ms, so the capacity is 200 a second. One client makes calls at random times,
whatever becomes of the earlier ones. The client and each node hold a lease.

Then 40 further clients make 2,000 cheap calls each, all at one moment.
"""

import argparse
import asyncio
import statistics
import tempfile
from collections import Counter
from contextlib import ExitStack, closing
from pathlib import Path
from random import Random
from time import monotonic
from typing import NamedTuple

from benchmarks.processes import Members, free_port
from benchmarks.workers import Worker
from benchmarks.workers.overload_node import COST, Work, hold_lease
from consensual import Client, ConsensualError

CAPACITY, TIMEOUT = 1 / COST, 5.0
LOADS = 0.5, 1, 2, 10
CALM_LOAD, CALM_SECONDS = 0.25, TIMEOUT + 2
"""What follows each rush."""

BURST_CLIENTS = 40
BURST_CALLS = 2000
BURST_PROCESSES = 4

NORMAL = 0.1
"""Seconds within which a call counts as prompt."""


class Call(NamedTuple):
    """A call, with its times in seconds since the start of the rush."""

    start: float
    end: float
    outcome: str


async def offer(work: Work, load: float, seconds: float) -> list[Call]:
    """Make the calls of a rush, and of the calm after it."""
    random, origin = Random(1), monotonic()

    async def call(start: float) -> Call:
        try:
            await work.do()
        except ConsensualError as error:
            return Call(start, monotonic() - origin, type(error).__name__)
        return Call(start, monotonic() - origin, 'done')

    tasks, due = [], 0.0
    while due < seconds + CALM_SECONDS:
        if (pause := origin + due - monotonic()) > 0:
            await asyncio.sleep(pause)
        tasks.append(asyncio.create_task(call(due)))
        due += random.expovariate(CAPACITY * (load if due < seconds else CALM_LOAD))
    return [await task for task in tasks]


def describe(calls: list[Call], seconds: float) -> str:
    """Return the cells of the table that follow from the calls."""
    rush = [each for each in calls if each.start < seconds]
    outcomes = Counter(each.outcome for each in rush)
    done = [each for each in rush if each.outcome == 'done']
    rate = sum(each.end <= seconds for each in done) / seconds
    latency = statistics.median(each.end - each.start for each in done)
    slow = (each.start for each in calls if each.end - each.start > NORMAL)
    return (
        f'{len(rush):,} | {rate / CAPACITY:.0%} | {outcomes["Overloaded"]:,} '
        f'| {outcomes["OutcomeUnknown"]:,} | {1000 * latency:,.0f} '
        f'| {max([seconds, *slow]) - seconds:.1f}'
    )


def check_outcomes(applied: int, outcomes: Counter[str]) -> None:
    """Raise `SystemExit` unless the outcomes fit to the number of applied commands."""
    has_others = outcomes.keys() - {'done', 'Overloaded', 'OutcomeUnknown'}
    if has_others or not 0 <= applied - outcomes['done'] <= outcomes['OutcomeUnknown']:
        raise SystemExit(f'{applied} commands were applied, with the outcomes {outcomes}')


def count_lost_leases(holder: asyncio.Task[None], members: Members) -> int:
    return holder.done() + sum(each.call('has_lost_lease') for each in members.workers)


def burst(crowds: list[Worker], calls: int) -> Counter[str]:
    """Let each client make so many calls, and count their outcomes."""
    for crowd in crowds:
        crowd.send('burst', calls=calls)
    return sum((Counter(crowd.receive()) for crowd in crowds), Counter())


async def measure_burst(urls: list[str], work: Work) -> str:
    """Return the cells of the table for the burst of cheap calls."""
    with ExitStack() as stack:
        crowds = []
        for _ in range(BURST_PROCESSES):
            crowds.append(Worker('overload_clients', BURST_CLIENTS // BURST_PROCESSES, *urls))
            stack.callback(crowds[-1].kill)
        await asyncio.to_thread(burst, crowds, 1)  # opens the connections and sessions
        before = await work.count()
        began_at = monotonic()
        outcomes = await asyncio.to_thread(burst, crowds, BURST_CALLS)
        seconds = monotonic() - began_at
    check_outcomes(await work.count() - before - 1, outcomes)
    return (
        f'{BURST_CLIENTS} | {outcomes.total():,} | {outcomes["done"]:,} '
        f'| {outcomes["Overloaded"]:,} | {outcomes["OutcomeUnknown"]:,} | {seconds:.1f}'
    )


async def measure(urls: list[str], members: Members, seconds: float) -> dict[float, list[Call]]:
    """Print the tables; return the calls by load. Raises `SystemExit` for a wrong outcome."""
    print(
        '| load | calls | done, of the capacity | refused | unknown | p50 ms | normal after, s '
        '| leases lost | elections |\n|' + '---:|' * 9
    )
    results = {}
    async with Client(urls, timeout=TIMEOUT) as client:
        work, holder = client.object(Work), asyncio.create_task(hold_lease(client))
        for load in LOADS:
            before, term = await work.do(), (await client.status()).term
            results[load] = calls = await offer(work, load, seconds)
            check_outcomes(await work.do() - before - 1, Counter(it.outcome for it in calls))
            lost = count_lost_leases(holder, members)
            elections = (await client.status()).term - term
            print(f'| {load:g} | {describe(calls, seconds)} | {lost} | {elections} |', flush=True)
        term = (await client.status()).term
        cells = await measure_burst(urls, work)
        elections = (await client.status()).term - term
        print(
            '\n| clients | calls | done | refused | unknown | seconds | leases lost | elections |'
        )
        print('|' + '---:|' * 8)
        print(f'| {cells} | {count_lost_leases(holder, members)} | {elections} |', flush=True)
        holder.cancel()
        await asyncio.wait([holder])
    return results


def plot(results: dict[float, list[Call]], seconds: float, path: Path) -> None:
    """Draw the rate of successes and their latency, for each second."""
    from matplotlib import rc_context  # noqa: PLC0415 - optional
    from matplotlib.figure import Figure  # noqa: PLC0415

    figure = Figure((9, 3.2), layout='constrained')
    rates, latencies = figure.subplots(1, 2)
    for load, calls in results.items():
        groups: list[list[float]] = [[] for _ in range(int(seconds + CALM_SECONDS))]
        for call in calls:
            if call.outcome == 'done' and call.end < len(groups):
                groups[int(call.end)].append(call.end - call.start)
        times = [second + 0.5 for second in range(len(groups))]
        rates.plot(times, [*map(len, groups)], label=f'{load:g} times the capacity')
        latencies.plot(times, [statistics.median(each) if each else None for each in groups])
    rates.set(title='Commands done per second', ylim=(0, 1.1 * CAPACITY))
    latencies.set(title='Their median latency in seconds', ylim=(-0.1, TIMEOUT))
    for axes in rates, latencies:
        axes.axvspan(0, seconds, color='0.94')
        axes.tick_params(bottom=False, left=False)
        axes.grid(color='0.85')
        axes.set_xlabel('seconds; the rush is shaded')
    figure.legend(loc='outside lower center', ncols=len(results), frameon=False)
    with rc_context({'svg.fonttype': 'none'}):
        figure.savefig(path, metadata={'Title': 'Throughput and latency under overload'})


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog='python -m benchmarks overload', description=__doc__)
    parser.add_argument('--seconds', type=float, default=20, help='length of each rush')
    parser.add_argument('--plot', type=Path, help='file for a plot; needs matplotlib')
    options = parser.parse_args(arguments)
    urls = [f'http://127.0.0.1:{free_port()}' for _ in range(3)]
    with tempfile.TemporaryDirectory() as folder, closing(Members()) as members:
        for number, url in enumerate(urls):
            members.workers.append(Worker('overload_node', Path(folder, str(number)), url, *urls))
        members.leader()
        results = asyncio.run(measure(urls, members, options.seconds))
    if options.plot:
        plot(results, options.seconds, options.plot)
    return 0
