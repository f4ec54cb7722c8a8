"""A program opens the files of an earlier release, and calls at once."""

from pathlib import Path

import pytest

from tests.support.history import ROOT, mark_release, package_of, read_releases, run_with

WITH_PEERS = [it['version'] for number, it in read_releases().items() if number and 'commit' in it]

PROGRAM = """
import asyncio, sys
from dataclasses import dataclass
from pathlib import Path
from consensual import Cluster, command
from consensual.raft import Node, communication
from consensual.storage import SQLiteStorage

URL = 'memory://a'

@dataclass
class Counter:
    value: int = 0

    @command
    def add(self) -> int:
        self.value += 1
        return self.value

async def main(folder):
    words = []
    async with Node.from_url(
        URL,
        sender=communication.Sender([], {}),
        storage=SQLiteStorage(folder / 'node.db'),
        peers=[URL],
        processors={'say': words.append},
    ) as node:
        print(await node.enqueue('say', 'hello'), len(words))
    async with Cluster(URL, peers=[URL], state=Counter(), data=folder / 'data') as cluster:
        print(await cluster.state.add())

asyncio.run(main(Path(sys.argv[1])))
"""


@pytest.mark.parametrize('version', [pytest.param(it, marks=mark_release(it)) for it in WITH_PEERS])
def test_node_and_cluster_apply_their_first_call(version: str, tmp_path: Path) -> None:
    earlier = package_of(version)
    assert run_with(earlier, '-c', PROGRAM, tmp_path).split() == ['None', '1', '1']
    assert run_with(ROOT, '-c', PROGRAM, tmp_path).split() == ['None', '2', '2']
