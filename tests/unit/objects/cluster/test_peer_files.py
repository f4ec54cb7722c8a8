"""No empty cluster is bootstrapped beside the data of an earlier one."""

import asyncio
import shutil
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from consensual import Cluster
from consensual.collections import Counter
from consensual.raft.records import (
    Address,
    Configuration,
    Entry,
    Founding,
    HardState,
    Member,
    Reconfiguration,
    Write,
)
from consensual.storage import SQLiteStorage
from consensual.storage.backup import write_backup
from consensual.storage.sqlite.peer_files import StorageBesidePeers
from tests.support.objects.clusters import LIMIT, PEERS
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.more]

Nodes = list[Cluster[Counter]]


@asynccontextmanager
async def running(root: Path, directories: str, **options: Any) -> AsyncIterator[Nodes]:
    """Start a, b and c one after another. Each character names the directory of one of them."""
    async with asyncio.timeout(LIMIT), AsyncExitStack() as stack:
        nodes = []
        for url, name in zip(PEERS, directories, strict=False):
            node = Cluster(
                url, peers=PEERS, state=Counter(), data=root / name, heartbeat=0.02, **options
            )
            await node.start()
            stack.push_async_callback(node.stop)
            nodes.append(node)
        yield nodes


async def add(nodes: Nodes, amount: int) -> int:
    for node in nodes:
        await node.ready()
    return await nodes[0].state.add(amount)


async def run_and_add(root: Path, directories: str, amount: int) -> int:
    async with running(root, directories) as nodes:
        return await add(nodes, amount)


async def check_waits(cluster: Cluster[Counter], file: Path, log: pytest.LogCaptureFixture) -> None:
    """Check that a node stays empty, and names the file in its log and as a problem."""
    await until(lambda: str(file) in log.text or cluster.node.status.cluster_id)
    assert cluster.node.status.cluster_id is None
    assert any(str(file) in problem.text for problem in await cluster.problems())


@pytest.mark.parametrize(
    'directories', ['231', '132', '432'], ids=['rotated', 'swapped', 'swapped beside a new founder']
)
async def test_nodes_with_each_others_addresses_wait_and_say_why(
    directories: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    await run_and_add(tmp_path, '123', 5)
    for _ in range(2):  # the second time, each node has an empty file of its own
        caplog.clear()
        async with running(tmp_path, directories) as (_, b, _):
            await check_waits(b, tmp_path / '3' / 'c.db', caplog)
    assert await run_and_add(tmp_path, '123', 0) == 5


@pytest.mark.parametrize('kind', ['killed', 'without its log', 'damaged'])
async def test_file_is_an_obstacle_until_it_is_moved_away(
    kind: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with running(tmp_path, '123') as nodes:
        await add(nodes, 5)
        shutil.copytree(tmp_path / '3', tmp_path / '4')  # as a kill leaves it
    file = tmp_path / '4' / 'c.db'
    if kind != 'killed':
        file.with_name('c.db-wal').unlink()
    if kind == 'damaged':
        file.write_bytes(file.read_bytes()[:5000])
    async with running(tmp_path, '456') as nodes:
        await check_waits(nodes[0], file, caplog)
        file.rename(tmp_path / 'aside')
        assert await add(nodes, 1) == 1


async def test_nodes_that_share_a_directory_bootstrap_and_replace_a_file(tmp_path: Path) -> None:
    await run_and_add(tmp_path, '111', 5)
    (tmp_path / '1' / 'a.db').unlink()
    assert await run_and_add(tmp_path, '111', 1) == 6


async def test_nodes_that_share_a_directory_start_anew_one_by_one(tmp_path: Path) -> None:
    await run_and_add(tmp_path, '111', 5)
    async with asyncio.timeout(LIMIT), AsyncExitStack() as stack:
        nodes = []
        for name, url in zip('abc', PEERS, strict=True):
            (tmp_path / '1' / f'{name}.db').unlink()
            nodes.append(Cluster(url, peers=PEERS, state=Counter(), data=tmp_path / '1'))
            await nodes[-1].start()
            stack.push_async_callback(nodes[-1].stop)
        assert await add(nodes, 1) == 1


async def test_empty_node_joins_its_cluster_beside_a_copy_of_a_peers_file(tmp_path: Path) -> None:
    await run_and_add(tmp_path, '123', 5)
    shutil.copytree(tmp_path / '3', tmp_path / '4')
    assert await run_and_add(tmp_path, '423', 1) == 6


async def test_files_of_nodes_that_were_in_no_cluster_are_no_obstacle(tmp_path: Path) -> None:
    async with running(tmp_path, '12'):
        pass
    assert await run_and_add(tmp_path, '213', 1) == 1


async def test_file_is_checked_again_after_a_thread_was_denied(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    denials = []

    async def deny_once(*_: object) -> bool:
        monkeypatch.undo()
        denials.append(RuntimeError("can't start new thread"))
        raise denials[0]

    async with running(tmp_path, '12'):
        pass
    monkeypatch.setattr(StorageBesidePeers, 'is_stray', deny_once)
    assert await run_and_add(tmp_path, '213', 1) == 1
    assert denials


async def test_file_of_a_cluster_that_never_opened_is_no_obstacle(tmp_path: Path) -> None:
    (tmp_path / '1').mkdir()
    founding = Founding(tuple(map(Address, 'abc', PEERS)))
    change = Reconfiguration(Configuration((Member('a', PEERS[0], 'a1'),)), founding=founding)
    storage = SQLiteStorage(tmp_path / '1' / 'a.db')
    await storage.load()
    hard_state = HardState('a1', 'forming', is_attached=True, current_term=1, node_id='a')
    entry = Entry(term=1, time=0.0, payload=change)
    await storage.write(Write(1, hard_state=hard_state, first_index=1, entries=[entry]))
    closing = storage.close()
    assert closing is not None
    await closing
    assert await run_and_add(tmp_path, '213', 1) == 1


async def test_backup_with_the_name_of_a_peer_is_restored(tmp_path: Path) -> None:
    backup = tmp_path / '4' / 'b.db'
    backup.parent.mkdir()
    async with running(tmp_path, '123') as nodes:
        await add(nodes, 5)
        write_backup(backup, await nodes[0].node.operations.back_up())
    async with running(tmp_path, '456', restore=backup) as nodes:
        assert await add(nodes, 1) == 6
