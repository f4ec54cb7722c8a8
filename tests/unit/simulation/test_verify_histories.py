"""`Node.verify` raises no false alarm under faults, and finds a node whose state differs.

Random clients write to the key-value store, while nodes crash, lose their disks, are cut off, take
snapshots, join and leave. Meanwhile random nodes verify the cluster.
"""

from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from random import Random
from typing import Any

import pytest

from consensual.machines import KeyValueStore
from consensual.raft import Verification
from consensual.testing import (
    Call,
    ClientRequest,
    Clients,
    InvariantsBroken,
    Simulation,
    draw_schedule,
    schedule_faults,
)
from consensual.testing.hash_order import find_difference
from consensual.testing.invariants.liveness import check_recovery
from tests.support.marks import seeds

SECONDS = 6.0


def draw_request(random: Random) -> ClientRequest:
    """Return a random command of the key-value store."""
    key = random.choice('abcd')
    if random.random() < 0.2:
        return ClientRequest('delete', {'key': key}, is_query=False)
    ttl = random.choice([None, None, 0.5, 2.0])
    value = {'key': key, 'value': random.randrange(100)}
    return ClientRequest('put', value if ttl is None else {**value, 'ttl': ttl}, is_query=False)


class Auditor:
    """Verifies a cluster again and again, each time on a random running node."""

    def __init__(self) -> None:
        self.results: list[Verification] = []
        self.errors: Counter[str] = Counter()

    def start(self, simulation: Simulation) -> None:
        """Begin to verify the cluster of a simulation."""
        self._simulation = simulation
        self._random = simulation.world.random('auditor')
        self._schedule()

    @property
    def alarms(self) -> list[str]:
        """The results that say that members differ."""
        return [str(result) for result in self.results if result.differing]

    def _schedule(self) -> None:
        delay = self._random.uniform(0.0, 0.5)
        self._simulation.timeline.call_later(delay, self._verify)

    def _verify(self) -> None:
        if not self._simulation.running:
            return self._schedule()
        node = self._random.choice(self._simulation.running)
        verifying = node.node.operations.verify(timeout=2.0)
        return node.spawn('verify', verifying).on_end(self._handle_end)

    def _handle_end(self, call: Call[Any]) -> None:
        if call.error is None:
            self.results.append(call.result())
        else:
            self.errors[type(call.error).__name__] += 1
        self._schedule()


def run_with_faults(
    seed: int, auditor: Auditor, make_machine: Callable[[], KeyValueStore] = KeyValueStore
) -> None:
    """Run clients, random faults and the auditor."""
    with Simulation(make_machine, seed=seed, snapshot_every=10, is_traced=False) as simulation:
        simulation.start_cluster(3)
        simulation.add('n4')
        schedule = draw_schedule(Random(seed), ['n1', 'n2', 'n3'], SECONDS, spare_nodes=['n4'])
        schedule_faults(simulation, schedule)
        clients = Clients(simulation, draw_request, count=3, pause=0.1)
        auditor.start(simulation)
        simulation.run(SECONDS)
        clients.stop()
        check_recovery(simulation)
        simulation.run(3.0)  # time to compare what the faults have left on all members


@pytest.mark.parametrize('seed', seeds(quick=1, more=8, total=60))
@pytest.mark.more
def test_there_is_no_false_alarm_under_faults(seed: int) -> None:
    """Snapshots, restarts, re-admissions and changes of the membership make no copy differ."""
    auditor = Auditor()
    run_with_faults(seed, auditor)
    # A verification that fails, or that gets only one digest, cannot raise an alarm.
    compared = [result for result in auditor.results if len(result.agreeing) > 1]
    assert len(compared) >= 3, auditor.errors
    assert not compared[-1].unverified
    assert auditor.alarms == []


class ForgetfulStore(KeyValueStore):
    """Loses a key when it restores a snapshot."""

    def restore(self, value: Any) -> None:
        super().restore({**value, 'records': dict([*value['records'].items()][1:])})


@pytest.mark.more
def test_alarm_is_raised_if_a_snapshot_is_restored_wrongly() -> None:
    auditor, difference = Auditor(), None
    for seed in range(10):
        with suppress(InvariantsBroken):  # the simulation notices it, too
            run_with_faults(seed, auditor, ForgetfulStore)
        # The plugin for pytest would notice it after the test, too.
        difference = find_difference() or difference
        if auditor.alarms and difference:
            break
    assert auditor.alarms
    assert difference
