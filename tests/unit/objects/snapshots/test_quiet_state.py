"""A small state that has been quiet for a few seconds leaves no command to replay."""

import asyncio
from dataclasses import dataclass

import pytest

from consensual import command
from consensual.objects.machine import ObjectMachine
from consensual.objects.preparation import Preparation
from tests.support.cluster import NodeCluster, join
from tests.support.marks import in_virtual_time, needs_virtual_time
from tests.unit.raft.node.snapshotting_cluster import PausableExecutor

pytestmark = [*in_virtual_time, needs_virtual_time]


@dataclass
class Till:
    total: int = 0

    @command
    def pay(self) -> None:
        self.total += 1


@pytest.mark.parametrize('names', ['a', 'abc'])
async def test_snapshot_waits_for_a_pause_in_the_commands_but_not_for_the_interval(names):
    PausableExecutor()
    async with NodeCluster('', heartbeat=0.4) as cluster:
        machines = {name: ObjectMachine(Till()) for name in names}
        for name, machine in machines.items():
            cluster.make(name, state_machine=machine)
        await join(cluster, names)
        for name, machine in machines.items():
            await Preparation(cluster[name], machine, timeout=5).begin()
        for _ in range(4):
            await cluster['a'].execute('pay', {})
            await asyncio.sleep(1)
        assert cluster['a'].status.commands_to_replay >= 4
        await asyncio.sleep(3.5)
        assert [cluster[name].status.commands_to_replay for name in names] == [0] * len(names)
