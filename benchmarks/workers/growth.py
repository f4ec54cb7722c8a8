"""Worker: a long run with files; prints samples. Arguments: COMMANDS KEYS DIRECTORY."""

import asyncio
import sys
from pathlib import Path
from typing import Any

from benchmarks.workers import cluster, load
from benchmarks.workers.counted import CountingStorage

SAMPLES = 20
VALUE = 'x' * 100


class Table:
    """A state machine with a bounded state: a fixed number of keys, each with a text."""

    def __init__(self) -> None:
        self.values: dict[str, str] = {}

    @property
    def processors(self) -> dict[str, Any]:
        return {'put': self.put}

    def put(self, pair: list[str]) -> None:
        key, value = pair
        self.values[key] = value

    def snapshot(self) -> dict[str, str]:
        return self.values.copy()

    def restore(self, value: dict[str, str]) -> None:
        self.values = value

    def reset(self) -> None:
        self.values = {}


def resident_memory() -> int:
    """Return the bytes of physical memory that this process uses."""
    for line in Path('/proc/self/status').read_text(encoding='ascii').splitlines():
        if line.startswith('VmRSS:'):
            return 1024 * int(line.split()[1])
    raise SystemExit('this system does not report the memory of a process')


async def main(number: int, keys: int, directory: Path) -> None:
    """Submit the commands from 64 callers, and report a sample after each part of them."""
    tables = [Table() for _ in range(cluster.SIZE)]
    storages = [CountingStorage(directory / f'{each}.db') for each in range(cluster.SIZE)]
    nodes = await cluster.create(
        [
            {'state_machine': table, 'storage': storage}
            for table, storage in zip(tables, storages, strict=True)
        ]
    )
    done = 0

    async def submit(index: int) -> None:
        pair = [f'key {(done + index) % keys}', f'{done + index} {VALUE}']
        error = await nodes[0].enqueue('put', pair, timeout=60)
        if error is not None:
            raise SystemExit(error)

    for sample in range(1, SAMPLES + 1):
        part = number * sample // SAMPLES - done
        figures = await load.run('closed64', part, submit)
        done += part
        figures |= {
            'done': done,
            'resident': resident_memory(),
            'files': [storage.size for storage in storages],
            'kept': [storage.end - storage.first for storage in storages],
            'snapshots': [storage.snapshots for storage in storages],
        }
        load.report(figures)
    for node in nodes:
        await node.ensure_linearizable()
    load.report({'is_equal': all(table.values == tables[0].values for table in tables)})
    await cluster.stop(nodes)


if __name__ == '__main__':
    asyncio.run(main(int(sys.argv[1]), int(sys.argv[2]), Path(sys.argv[3])))
