"""Worker: one measurement of this library in memory. Arguments: MODE NUMBER."""

import asyncio
import sys

from benchmarks.workers import cluster, load


async def main(mode: str, number: int) -> None:
    """Measure a cluster of three nodes in this process."""
    applied = [0] * cluster.SIZE

    def processor(index: int):
        def put(_: object) -> None:
            applied[index] += 1

        return put

    nodes = await cluster.create(
        [{'processors': {'put': processor(index)}} for index in range(cluster.SIZE)]
    )

    async def submit(index: int) -> None:
        error = await nodes[0].enqueue('put', index, timeout=60)
        if error is not None:
            raise SystemExit(error)

    await load.run('closed64', load.WARM_UP, submit)
    figures = await load.run(mode, number, submit)
    for node in nodes:
        await node.ensure_linearizable()
    figures['applied_everywhere'] = applied == [load.WARM_UP + number] * cluster.SIZE
    await cluster.stop(nodes)
    load.report(figures)


if __name__ == '__main__':
    asyncio.run(main(sys.argv[1], int(sys.argv[2])))
