"""A capture of the state delays the commands of a lock, which costs it only if the lease ends."""

import asyncio
from dataclasses import dataclass
from typing import Any, cast

import pytest

from consensual import Cluster, command
from consensual.raft.errors import LockLost
from tests.support.blockable_loop import BlockableLoop
from tests.support.objects.clusters import one_node
from tests.unit.raft.node.blockable import on_blockable_loop
from tests.unit.raft.node.snapshotting_cluster import PausableExecutor

TTL = 9.0


@dataclass
class Counter:
    value: int = 0

    @command
    def add(self) -> None:
        self.value += 1


async def pause(cluster: Cluster[Any], seconds: float) -> 'asyncio.Task[None]':
    """Begin a capture that takes that long, in slices."""
    loop, is_capturing = cast(BlockableLoop, asyncio.get_running_loop()), asyncio.Event()
    taking = asyncio.create_task(cluster.node.take_snapshot())
    end = loop.time() + seconds

    def lines(*_: object) -> Any:
        is_capturing.set()
        while loop.time() < end:
            loop.block(0.02)
            yield b''

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr('consensual.raft.driver.apply.applier.session_lines', lines)
        await is_capturing.wait()
    return taking


@pytest.mark.parametrize('seconds', [TTL - 1, 2 * TTL])
@on_blockable_loop
async def test_lock_that_is_requested_during_a_pause_is_acquired_and_kept(seconds: float) -> None:
    PausableExecutor()
    async with one_node(Counter()) as cluster:
        taking = await pause(cluster, seconds)
        async with cluster.lock('printer', ttl=TTL):
            await asyncio.sleep(2 * TTL)
        await taking


@on_blockable_loop
async def test_holder_loses_its_lock_in_a_pause_that_outlasts_the_lease() -> None:
    async def hold() -> None:
        async with cluster.lock('printer', ttl=TTL):
            snapshots.append(await pause(cluster, 2 * TTL))
            await asyncio.wait(snapshots)

    snapshots: list[asyncio.Task[None]] = []
    PausableExecutor()
    async with one_node(Counter()) as cluster:
        with pytest.raises(LockLost):
            await hold()
        await asyncio.gather(*snapshots)
