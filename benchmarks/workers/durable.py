"""Worker: one measurement of this library with files. Arguments: MODE NUMBER DIRECTORY."""

import asyncio
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks import limits
from benchmarks.workers import cluster, load
from benchmarks.workers.counted import CountingStorage


def main(mode: str, number: int, directory: Path) -> None:
    """Measure a cluster of three nodes in this process, and the disk before and after it."""
    before = limits.measure(directory)
    with TemporaryDirectory(dir=directory) as scratch:
        figures = asyncio.run(measure(mode, number, Path(scratch)))
    after = limits.measure(directory)
    load.report(figures | {name: (before[name] + after[name]) / 2 for name in before})


async def measure(mode: str, number: int, directory: Path) -> dict:
    applied = [0] * cluster.SIZE

    def processor(index: int):
        def put(_: object) -> None:
            applied[index] += 1

        return put

    storages = [CountingStorage(directory / f'{each}.db') for each in range(cluster.SIZE)]
    nodes = await cluster.create(
        [
            {'processors': {'put': processor(index)}, 'storage': storage}
            for index, storage in enumerate(storages)
        ]
    )

    async def submit(index: int) -> None:
        error = await nodes[0].enqueue('put', index, timeout=60)
        if error is not None:
            raise SystemExit(error)

    await load.run('closed64', load.WARM_UP, submit)
    counts = [(storage.writes, storage.commands) for storage in storages]
    figures = await load.run(mode, number, submit)
    for node in nodes:
        await node.ensure_linearizable()
    async with asyncio.timeout(60):  # a follower may apply entries before it has written them
        while len({storage.end for storage in storages}) > 1:  # noqa: ASYNC110 - not measured
            await asyncio.sleep(0.01)
    figures['applied_everywhere'] = applied == [load.WARM_UP + number] * cluster.SIZE
    figures['syncs'] = [
        storage.writes - writes for storage, (writes, _) in zip(storages, counts, strict=True)
    ]
    figures['commands'] = [
        storage.commands - before for storage, (_, before) in zip(storages, counts, strict=True)
    ]
    await cluster.stop(nodes)
    return figures


if __name__ == '__main__':
    main(sys.argv[1], int(sys.argv[2]), Path(sys.argv[3]))
