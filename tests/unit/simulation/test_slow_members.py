"""A leader whose state takes a third of its memory keeps little for a slow member, but enough."""

import pytest

from consensual._host.resources import MemoryUse
from consensual.collections import Dict
from consensual.raft import Gauge
from consensual.testing import Simulation
from consensual.testing.simulation.network import LinkConditions

KEYS, SIZE, INTERVAL = 64, 25_000, 0.25
MEMORY = 3 * KEYS * SIZE


def write_beside_a_new_replica(monkeypatch, speed):
    """Return whether it has caught up, and the most bytes that were kept before a snapshot.

    speed: of its link, as a multiple of what is written.
    """
    monkeypatch.setattr('consensual.raft.node.measure_memory_use', lambda: MemoryUse(MEMORY, 0))
    with Simulation(
        Dict[int, str], seed=1, heartbeat=1, is_watched=False, is_traced=False
    ) as simulation:
        simulation.world.limits = {'catch_up_limit': 0}  # so the node derives it from its memory
        (leader,) = simulation.start_cluster(1)

        def write(number):
            leader.call(leader.machine.set(number % KEYS, str(number).ljust(SIZE))).result()

        for number in range(KEYS):
            write(number)
        leader.take_snapshot().result()
        link = LinkConditions(bandwidth=speed * SIZE / INTERVAL)
        simulation.network.disturb(link, leader.name, 'slow')
        replica = simulation.add('slow', peers=[leader.name], voter=False)
        kept = 0
        for number in range(KEYS, 2 * KEYS):
            write(number)
            if number % 4 == 0:  # each one may drop what the replica needs
                leader.take_snapshot().result()
                gauges = {it.name: it.value for it in leader.node.inspect() if type(it) is Gauge}
                kept = max(kept, gauges['log_bytes'])
            simulation.run(INTERVAL)
        return replica.status.last_index == leader.status.last_index, kept


@pytest.mark.more
@pytest.mark.parametrize(('speed', 'catches_up'), [(4, True), (0.8, False)])
def test_leader_keeps_an_eighth_of_its_memory_for_a_slow_member(monkeypatch, speed, catches_up):
    has_caught_up, kept = write_beside_a_new_replica(monkeypatch, speed)
    assert MEMORY / 16 < kept <= MEMORY / 8
    assert has_caught_up == catches_up
