"""A leader reports its blocked event loop only if that has cost it the leadership."""

import asyncio
import logging
from unittest.mock import Mock

import pytest

from consensual.machines import KeyValueStore
from consensual.testing import Simulation
from tests.support.blockable_loop import BlockableLoop, loop  # noqa: F401 - a fixture
from tests.support.cluster import NodeCluster

WARNING = 'its event loop was blocked'


@pytest.mark.parametrize('is_cut_off', [False, True], ids=['news first', 'heartbeats first'])
def test_leader_that_was_replaced_during_a_stall_says_so_once(
    is_cut_off: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    warn = Mock()
    monkeypatch.setattr(logging.Logger, 'warning', warn)  # simulated nodes log only errors
    with Simulation(KeyValueStore, seed=1) as simulation:
        simulation.start_cluster()
        leader = simulation.leader
        assert leader is not None
        if is_cut_off:
            simulation.isolate(leader.name)
        leader.pause()
        simulation.run(3)
        simulation.heal()
        leader.resume()
        simulation.run(1)
    assert str(warn.mock_calls).count(WARNING) == 1


@pytest.mark.parametrize('end', ['transfer', 'partition'])
def test_harmless_stall_is_not_blamed_for_the_next_election(
    end: str,
    loop: BlockableLoop,  # noqa: F811
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def run() -> None:
        async with NodeCluster() as cluster:
            loop.block(2)
            await asyncio.sleep(0.01)
            if end == 'transfer':
                await cluster['a'].operations.transfer_leadership()
            else:
                cluster.network.cut_off('a')
            await cluster.until(lambda: cluster['a'].status.role != 'leader')

    loop.run_until_complete(run())
    assert WARNING not in caplog.text
