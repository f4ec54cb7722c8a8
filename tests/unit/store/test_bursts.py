"""A burst of jobs reaches a worker's idle slots at once."""

import asyncio
from collections import Counter
from dataclasses import replace
from typing import Any

import pytest

from consensual import Store
from tests.unit.store.simulated import run, simulate, working


def start_jobs(*, jobs: int, slots: int, machine: Any = Store) -> list[float]:
    """Put jobs beside idle slots. Return when each has started, in seconds after the first."""

    async def main(client: Any) -> list[float]:
        queue = client.queue('mails', int)
        starts = []

        async def handle(_: int) -> None:
            starts.append(asyncio.get_running_loop().time())
            await asyncio.sleep(2)

        async with working(queue, handle, concurrency=slots, ttl=600):
            await asyncio.sleep(1)
            await queue.put_many(list(range(jobs)))
            await asyncio.sleep(1)
        return [each - starts[0] for each in starts]

    with simulate(machine) as simulation:
        simulation.start_cluster(1)
        simulation.run(1)
        return run(simulation, main)


def test_all_further_jobs_of_a_burst_start_in_one_round():
    rounds = Counter(start_jobs(jobs=60, slots=64))
    assert list(rounds.values()) == [1, 59]


@pytest.mark.parametrize('jobs', [1, 2, 20])
def test_worker_sends_no_claim_in_vain(jobs):
    claims = []

    def make_store() -> Store:
        store = Store()
        handler = store.processors['@queue.consensual_claim?']

        def claim(call: Any) -> Any:
            claims.append(call)
            return handler.function(call)

        store.processors['@queue.consensual_claim?'] = replace(handler, function=claim)
        return store

    assert len(start_jobs(jobs=jobs, slots=64, machine=make_store)) == jobs
    assert len(claims) == jobs


def test_jobs_still_start_if_they_cannot_be_counted():
    def make_store() -> Store:
        store = Store()
        store.queries['@queue.consensual_summary'] = lambda _: 1 / 0
        return store

    assert len(start_jobs(jobs=20, slots=64, machine=make_store)) == 20
