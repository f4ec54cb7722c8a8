"""An operator upgrades the protocol while the leader is activating a new schema by itself."""

from dataclasses import dataclass, field

import pytest

from consensual.collections import Counter, Queue
from consensual.raft import RELEASE
from consensual.testing import Simulation
from tests.support.objects.clusters import use_protocol


@dataclass
class Shop:
    sales: Counter = field(default_factory=Counter)


@dataclass
class ShopWithQueue(Shop):
    jobs: Queue[str] = field(default_factory=Queue[str])


@pytest.mark.parametrize(('size', 'caller'), [(1, 'n1'), (3, 'n1'), (3, 'n2')])
def test_upgrade_succeeds_if_a_schema_is_activated_meanwhile(size, caller, monkeypatch):
    with Simulation(Shop, write_time=0.02) as simulation:
        with monkeypatch.context() as patch:
            use_protocol(patch, 3)
            simulation.start_cluster(size)
            simulation.run(1)
        for node in simulation:
            assert node.status.in_use == 'consensual 3'
            node.crash()
        for node in simulation:
            node.restart_with(ShopWithQueue)
        node = simulation[caller]
        node.call(node.node.operations.upgrade()).result()
        assert node.status.in_use == f'consensual {RELEASE}'
