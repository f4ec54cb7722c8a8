"""Worker: a node of a `Cluster`, and load from its own process. Arguments: FOLDER URL PEER …."""

import sys
from dataclasses import dataclass, field

from benchmarks.workers import load, operations
from consensual import Cluster, command, prepare, query


@dataclass
class Store:
    data: dict[str, str] = field(default_factory=dict)

    @command
    def put(self, key: str, value: str) -> None:
        self.data[key] = value

    @query
    def get(self, key: str) -> str | None:
        return self.data.get(key)


class Member:
    def __init__(self, cluster: Cluster[Store]) -> None:
        self.cluster = cluster

    async def is_leader(self) -> bool:
        return self.cluster.node.status.role == 'leader'

    async def write(self, callers: int, seconds: float) -> dict:
        store = self.cluster.state
        return await load.run_for(callers, seconds, lambda at: store.put(load.key(at), load.VALUE))

    async def read(self, callers: int, seconds: float) -> dict:
        store = self.cluster.state
        return await load.run_for(callers, seconds, lambda at: store.get(load.key(at)))

    async def bulk(self, callers: int, seconds: float) -> dict:
        assert callers == 1
        put, execute = prepare(self.cluster.state.put), self.cluster.execute_many
        return await load.run_in_bulk(
            seconds, lambda numbers: execute(put(load.key(at), load.VALUE) for at in numbers)
        )


async def main(folder: str, url: str, *peers: str) -> None:
    cluster = Cluster(url, peers=[url, *peers], state=Store(), data=folder, timeout=load.TIMEOUT)
    async with cluster:
        await operations.serve(Member(cluster))


if __name__ == '__main__':
    operations.run(main(*sys.argv[1:]))
