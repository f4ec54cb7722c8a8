"""`python quota_node.py STEP KIND FOLDER JOBS MEMORY`: a node with a queue; see `benchmarks.quota`.

It also runs with earlier releases. It prints JSON: its jobs, and its peak memory in bytes.
"""

import asyncio
import json
import resource
import sys
from collections.abc import Callable
from dataclasses import dataclass
from itertools import count
from math import inf
from typing import Any

from consensual import Cluster, Overloaded, prepare
from consensual.collections import Queue


@dataclass
class Order:
    number: int
    customer: str
    item: str
    price: float


KINDS: dict[str, tuple[Any, Callable[[int], object]]] = {
    'texts': (Queue[str], lambda _: 'x' * 100_000),
    'emoji': (Queue[str], lambda _: 'x' * 100_000 + '😀'),
    'records': (Queue[Order], lambda n: Order(n, f'customer{n}@example.org', 'green tea', 4.5)),
    'numbers': (Queue[int], lambda n: n),
}


async def fill(
    cluster: Cluster[Any], make: Callable[[int], object], jobs: int, *, heeds_problem: bool
) -> None:
    put, counter = prepare(cluster.state.put), count()
    async for outcome in cluster.execute_many(put(make(number)) for number in range(jobs)):
        if isinstance(outcome.error, Overloaded):
            return
        if outcome.error is not None:
            raise outcome.error
        is_due = heeds_problem and next(counter) % 50 == 0
        if is_due and any(each.kind == 'memory' for each in cluster.node.problems()):
            return


async def main(step: str, kind: str, folder: str, jobs: int) -> None:
    (queue, make), url = KINDS[kind], 'memory://a'
    options: dict[str, Any] = {'quota': inf} if step == 'fill without quota' else {}
    async with Cluster(
        url, peers=[url], state=queue(), data=folder, timeout=300, **options
    ) as cluster:
        if step != 'restart':
            await fill(cluster, make, jobs, heeds_problem=bool(options))
        ready = (await cluster.state.sizes()).ready
        started = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss << 10
        for _ in range(10 if step == 'restart' else 0):
            async with cluster.state.take(ttl=300):
                pass
        await cluster.node.take_snapshot()
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss << 10
    print(json.dumps({'jobs': ready, 'started': started, 'peak': peak}))


if __name__ == '__main__':
    step, kind, folder, jobs, memory = sys.argv[1:]
    if int(memory):
        resource.setrlimit(resource.RLIMIT_DATA, (int(memory), int(memory)))
    asyncio.run(main(step, kind, folder, int(jobs)))
