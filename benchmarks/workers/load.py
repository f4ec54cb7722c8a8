"""The load that benchmarks put on a system. It is the same for every library: see `run`."""

import asyncio
import json
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from itertools import count, takewhile
from typing import Any

clock = time.perf_counter

VALUE = 'v' * 100
KEYS = 1_000
"""The value that is written to key-value stores, and the number of different keys."""

TIMEOUT = 30.0
"""Seconds for one operation."""

WARM_UP = 500
"""Number of commands that workers submit before a measurement."""


def key(index: int) -> str:
    """Return the key for the operation with that number."""
    return f'key{index % KEYS}'


def pair(index: int) -> dict[str, str]:
    """Return the parameters of a `put` for the operation with that number."""
    return {'key': key(index), 'value': VALUE}


async def run(mode: str, number: int, submit: Callable[[int], Awaitable[None]]) -> dict:
    """Submit `number` commands, and return latencies and throughput.

    mode: 'sequential' for one caller that submits one command after another, 'closed64' for 64 such
        callers at once, 'burst' for all commands at once.
    submit: called with the number of a command; returns when it is applied on the same node.
    """
    latencies: list[float] = []

    async def submit_one(index: int) -> None:
        begin = clock()
        await submit(index)
        latencies.append(clock() - begin)

    async def caller(first: int, step: int) -> None:
        for index in range(first, number, step):
            await submit_one(index)

    begin = clock()
    if mode == 'burst':
        await asyncio.gather(*map(submit_one, range(number)))
    else:
        callers = 1 if mode == 'sequential' else 64
        await asyncio.gather(*(caller(first, callers) for first in range(callers)))
    elapsed = clock() - begin
    latencies.sort()
    return {
        'mode': mode,
        'number': number,
        'per_second': number / elapsed,
        'p50_us': 1e6 * latencies[number // 2],
        'p99_us': 1e6 * latencies[number * 99 // 100],
        'max_us': 1e6 * latencies[-1],
    }


def report(figures: dict) -> None:
    """Send the figures to the parent process, as a line of JSON on standard output."""
    print(json.dumps(figures), flush=True)


async def run_for(callers: int, seconds: float, submit: Callable[[int], Awaitable[None]]) -> dict:
    """Submit operations from concurrent callers for some seconds, and return a `summary`.

    Each caller submits its next operation when the previous one is done, and at least one.

    submit: called with the number of the operation.
    """
    latencies: list[float] = []
    end = clock() + seconds

    async def caller(first: int) -> None:
        index = first
        while (begin := clock()) < end or index == first:
            await submit(index)
            latencies.append(clock() - begin)
            index += callers

    begin = clock()
    await asyncio.gather(*map(caller, range(callers)))
    return summary(latencies, clock() - begin)


async def run_in_bulk(
    seconds: float, execute: Callable[[Iterator[int]], AsyncIterator[Any]]
) -> dict:
    """Make one bulk call that takes commands for some seconds, and return its throughput.

    execute: called with the numbers of the commands; yields their outcomes.
    """
    begin, done = clock(), 0
    async for outcome in execute(takewhile(lambda _: clock() < begin + seconds, count())):
        outcome.result()
        done += 1
    return {'per_second': done / (clock() - begin)}


def summary(latencies: list[float], elapsed: float) -> dict:
    """Return throughput and percentiles of the latencies. All parameters are in seconds."""
    latencies.sort()
    return {
        'per_second': len(latencies) / elapsed,
        'p50_ms': 1e3 * latencies[len(latencies) // 2],
        'p99_ms': 1e3 * latencies[len(latencies) * 99 // 100],
    }
