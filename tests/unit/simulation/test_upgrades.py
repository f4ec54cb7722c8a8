"""Random histories of upgrades; see `upgrade_histories`."""

from collections.abc import Iterator

import pytest

from consensual.raft.core.versions import has_all
from consensual.raft.errors import NotInUse
from tests.support.marks import seeds
from tests.unit.simulation.installations import VERSIONS, Version
from tests.unit.simulation.mixed_cluster import MixedCluster
from tests.unit.simulation.upgrade_histories import run


@pytest.mark.parametrize('seed', seeds(quick=2, more=12, total=24))
@pytest.mark.more
def test_nodes_of_several_releases_stay_equal_and_can_be_upgraded(seed: int) -> None:
    run(seed, steps=8)


@pytest.mark.parametrize('seed', seeds(quick=0, more=15, total=50))
def test_the_same_in_long_histories(seed: int) -> None:
    run(100 + seed)


@pytest.fixture(name='cluster')
def make_cluster() -> Iterator[MixedCluster]:
    """Return nodes that do not run yet."""
    cluster = MixedCluster(seed=1)
    yield cluster
    cluster.close()


def found(cluster: MixedCluster, version: Version) -> None:
    """Let a, b and c found a cluster, and wait until a program is in use."""
    for name in 'abc':
        cluster.start(name, version, peers='abc')
    cluster.wait(
        'a program', lambda: all(it.machine.has_active_version for _, it in cluster.running)
    )


def test_command_is_sent_only_after_its_program_is_committed(cluster: MixedCluster) -> None:
    """A leader has appended the new program and was cut off, so c could go back to the old one.

    When the old leader learns of the next one, it still has the new program in its log.
    """
    old, new = Version(2, 1), Version(2, 2)  # the new one has the command `rent`
    found(cluster, old)
    cluster.nodes['c'].crash()  # so that nothing is activated yet
    for name in 'ab':
        cluster.start(name, new)
    cluster.wait('a leader', lambda: cluster.leader is not None)
    first = cluster.leader
    assert first is not None
    life = cluster.life_of(first)
    life.call('sell', life.node.execute('sell', {'number': 1, 'kind': 'sale'})).result()
    cluster.start('c', new)

    def has_new_program() -> bool:
        return has_all(cluster.nodes[first].latest.program, VERSIONS[new])

    assert cluster.clock.run_until(has_new_program, 5.0)
    second, third = 'abc'.replace(first, '')
    cluster.network.partition([[first], [second, third]])
    cluster.start(third, old)
    cluster.wait('another leader', lambda: cluster.leader in (second, third))
    cluster.run(2.0)
    # The next leader begins with its latest entries, which do not fit to the old log at once.
    cluster.start(second, new)
    cluster.start(third, old)
    cluster.wait('another leader', lambda: cluster.leader in (second, third))
    cluster.network.heal()
    assert cluster.clock.run_until(lambda: life.node.status.leader != life.node.url, 5.0)
    assert cluster.clock.run_until(lambda: life.node.status.leader is not None, 5.0)
    assert has_new_program()
    renting = life.call('rent', life.node.execute('rent', {'number': 2}))
    cluster.wait('an answer', lambda: renting.is_done)
    assert isinstance(renting.error, NotInUse)
    assert len(cluster.running) == 3
