"""`settle` ends every injected fault and its timers, and keeps what the test has set directly."""

import asyncio
from collections.abc import Callable, Iterator
from random import Random
from typing import get_args

import msgspec
import pytest

from consensual.testing import Disk, LinkConditions, SimulatedNode, Simulation, faults, settle
from consensual.testing.invariants.liveness import check_recovery
from tests.support.adder import Adder

LONG = 5.0
"""Seconds of a fault. `settle` returns long before they have passed."""

FAULTS = [
    faults.Partition((('n1',), ('n2', 'n3')), LONG),
    faults.Isolate('n2', LONG),
    faults.Isolate('n2', LONG, ways='requests'),
    faults.CutOneWay('n1', 'n2', LONG),
    faults.Disturb(LinkConditions(drop=0.3, duplicate=0.3, delay=1.0), LONG),
    faults.Pause('n2', LONG),
    faults.SlowDown('n2', lag=0.1, seconds=LONG),
    faults.SetClockRate('n2', rate=2.0),
    faults.Crash('n2', LONG),
    faults.Stop('n2', LONG),
    faults.CrashAtWrite('n2', number=1, is_durable=True, seconds=LONG),
    faults.FailWrite('n2', is_written=True, seconds=LONG),
    faults.FillDisk('n2', LONG),
    faults.SlowDisk('n2', write_time=LONG),
    faults.StallDisk('n2', LONG),
    faults.LoseDiskTemporarily('n2', LONG),
    faults.LoseDisksInTurn('n2', 'n3', LONG),
    faults.LoseEntries('n2', count=1, seconds=LONG),
]
OPERATIONS = faults.TakeSnapshot, faults.Attach, faults.Detach, faults.Transfer
each_fault = pytest.mark.parametrize('fault', FAULTS, ids=lambda fault: type(fault).__name__)


@pytest.fixture
def simulation() -> Iterator[Simulation]:
    with Simulation(Adder, heartbeat=0.3, is_traced=False) as simulation:
        simulation.start_cluster(3)
        yield simulation


def inject_and_settle(simulation: Simulation, fault: faults.Fault) -> None:
    fault.inject(simulation)
    simulation['n1'].execute('add', 1)  # a write, for the faults of disks
    simulation.run(0.05)
    settle(simulation)


def measure_speeds(simulation: Simulation, node: SimulatedNode) -> tuple[float, float]:
    """Return the node's write time and clock rate."""
    before = node.life.process.time()
    simulation.run(1.0)
    return node.disk.write_time, round(node.life.process.time() - before, 6)


def test_table_has_every_kind_of_fault() -> None:
    assert {*map(type, FAULTS), *OPERATIONS} == set(get_args(faults.AnyFault))


@each_fault
def test_node_has_its_full_speed_after_settle(simulation: Simulation, fault: faults.Fault) -> None:
    inject_and_settle(simulation, fault)
    node = simulation['n2']
    call = node.execute('add', 1)
    simulation.run(0.05)
    assert call.is_done
    assert call.error is None
    assert node.disk.contents.last_index == simulation.leader.status.last_index
    assert measure_speeds(simulation, node) == (0.0, 1.0)


@each_fault
def test_old_timer_undoes_no_later_cut_crash_or_full_disk(
    simulation: Simulation, fault: faults.Fault
) -> None:
    inject_and_settle(simulation, fault)
    links = simulation.isolate('n2')
    simulation.network.noise = noise = getattr(fault, 'noise', LinkConditions(drop=0.5))
    for node in simulation:
        node.crash()
        node.fill_disk()
    simulation.run(3 * LONG)
    assert all(map(simulation.network.is_cut, links))
    assert simulation.network.noise == noise
    assert [(node.is_up, node.disk.is_full) for node in simulation] == [(False, True)] * 3


@each_fault
def test_old_timer_undoes_no_later_stop_lag_or_pause(
    simulation: Simulation, fault: faults.Fault
) -> None:
    inject_and_settle(simulation, fault)
    node = simulation['n2']
    for each in simulation:
        each.stop().result()
    node.slow_down(0.5)
    node.pause()
    waiting = node.call(asyncio.sleep(0))
    simulation.run(3 * LONG)
    assert not waiting.is_done
    node.resume()
    resumed_at = simulation.now
    waiting.result()
    assert simulation.now - resumed_at >= 0.5
    simulation.run(LONG)
    assert not node.is_running


def test_settle_between_a_write_and_its_crash_restarts_the_node(simulation: Simulation) -> None:
    node = simulation['n2']
    simulation.run(1.0)
    last_index = node.disk.contents.last_index
    faults.CrashAtWrite('n2', number=1, is_durable=True, seconds=LONG).inject(simulation)
    simulation['n1'].execute('add', 1)
    assert simulation.run_until(lambda: node.disk.contents.last_index > last_index)
    assert node.lives == 1
    settle(simulation)
    assert (node.is_running, node.lives) == (True, 2)


def test_settle_puts_back_entries_whose_loss_was_not_detected_yet(simulation: Simulation) -> None:
    node = simulation['n2']
    node.execute('add', 1).result()
    simulation.run(1.0)
    last_index = node.disk.contents.last_index
    faults.LoseEntries('n2', count=1, seconds=0.01).inject(simulation)
    assert simulation.run_until(lambda: node.disk.contents.last_index < last_index)
    simulation['n1'].crash()  # the only node that could reveal the loss
    settle(simulation)
    assert simulation.world.checker.world_history.truncated == set()


def test_settle_completes_an_attachment_that_was_just_injected(simulation: Simulation) -> None:
    faults.Attach('n1', 'n4').inject(simulation)
    settle(simulation)
    assert len(simulation['n1'].status.voters) == 4


def set_directly(value: float) -> Callable[[Simulation], None]:
    def step(simulation: Simulation) -> None:
        simulation['n2'].disk.write_time = value
        simulation['n2'].set_clock_rate(value)

    return step


def inject(value: float) -> Callable[[Simulation], None]:
    def step(simulation: Simulation) -> None:
        faults.SlowDisk('n2', value).inject(simulation)
        faults.SetClockRate('n2', value).inject(simulation)

    return step


def replace_disk(simulation: Simulation) -> None:
    simulation['n2'].restart(with_disk=False)


STEPS = {
    'without a fault': [set_directly(0.5)],
    'before faults': [set_directly(0.5), inject(0.6), inject(0.7)],
    'between faults': [inject(0.6), set_directly(0.5), inject(0.7)],
    'after a fault': [inject(0.6), set_directly(0.5)],
    'to the value of a fault': [inject(0.5), set_directly(0.5)],
    'on an earlier disk': [set_directly(0.5), inject(0.6), replace_disk],
    'before an earlier settle': [set_directly(0.5), inject(0.6), settle, inject(0.7)],
}


@pytest.mark.parametrize('steps', STEPS.values(), ids=STEPS)
def test_settle_keeps_the_speeds_that_the_test_has_set(
    simulation: Simulation, steps: list[Callable[[Simulation], None]]
) -> None:
    for step in steps:
        step(simulation)
    settle(simulation)
    assert measure_speeds(simulation, simulation['n2']) == (0.5, 0.5)


@pytest.mark.parametrize('has_equal_fault', [False, True])
def test_settle_does_not_hurry_a_write_on_a_disk_that_the_test_has_made_slow(
    simulation: Simulation, has_equal_fault: bool
) -> None:
    node = simulation['n2']
    simulation.run(1.0)
    last_index = node.disk.contents.last_index
    node.disk.write_time = 100.0
    if has_equal_fault:
        faults.SlowDisk('n2', 100.0).inject(simulation)
    simulation['n1'].execute('add', 1).result()
    simulation.run(0.05)
    settle(simulation)
    assert node.disk.contents.last_index == last_index


def test_simulations_of_the_library_recover_on_injected_speeds(simulation: Simulation) -> None:
    inject(0.5)(simulation)
    faults.Crash('n2', LONG).inject(simulation)
    check_recovery(simulation)
    assert measure_speeds(simulation, simulation['n2']) == (0.5, 0.5)


def test_write_time_that_the_test_copies_from_a_slowed_disk_is_its_own(
    simulation: Simulation,
) -> None:
    faults.SlowDisk('n1', 0.05).inject(simulation)
    simulation['n2'].disk.write_time = simulation['n1'].disk.write_time
    settle(simulation)
    assert [node.disk.write_time for node in simulation] == [0.0, 0.05, 0.0]


def test_write_time_of_a_slowed_disk_can_be_saved_as_json(simulation: Simulation) -> None:
    faults.SlowDisk('n1', 0.05).inject(simulation)
    assert msgspec.json.encode(simulation['n1'].disk.write_time) == b'0.05'


def test_new_disk_is_as_slow_as_the_one_that_it_replaces(simulation: Simulation) -> None:
    faults.SlowDisk('n2', 0.05).inject(simulation)
    replace_disk(simulation)
    assert simulation['n2'].disk.write_time == 0.05


class DiskWithDefault(Disk):
    write_time = 0.0


class DiskWithProperty(Disk):
    @property
    def write_time(self) -> float:
        return self.milliseconds / 1000

    @write_time.setter
    def write_time(self, seconds: float) -> None:
        self.milliseconds = seconds * 1000


@pytest.mark.parametrize('kind', [DiskWithDefault, DiskWithProperty])
def test_slow_disk_begins_and_ends_for_a_subclass_that_defines_write_time(
    simulation: Simulation, kind: type[Disk]
) -> None:
    disk = kind(simulation.timeline, Random(0), write_time=0.02)
    simulation['n2'].restart(disk=disk)
    simulation.run(1.0)
    faults.SlowDisk('n2', 0.05).inject(simulation)
    assert disk.write_time == 0.05
    settle(simulation)
    assert disk.write_time == 0.02
    disk.write_time = 0.05  # as the fault did, but directly
    settle(simulation)
    assert disk.write_time == 0.05


@pytest.mark.parametrize('kind', [DiskWithDefault, DiskWithProperty])
@pytest.mark.parametrize('has_second_fault', [False, True])
def test_settle_keeps_the_write_time_that_was_set_on_a_subclass_after_a_fault(
    simulation: Simulation, kind: type[Disk], has_second_fault: bool
) -> None:
    disk = kind(simulation.timeline, Random(0), write_time=0.02)
    simulation['n2'].restart(disk=disk)
    simulation.run(1.0)
    faults.SlowDisk('n2', 0.05).inject(simulation)
    disk.write_time = 0.01
    if has_second_fault:
        faults.SlowDisk('n2', 0.06).inject(simulation)
    settle(simulation)
    assert disk.write_time == 0.01


class WearingDisk(DiskWithProperty):
    """Is a little slower each time that its `write_time` is read."""

    reads = 0

    @DiskWithProperty.write_time.getter
    def write_time(self) -> float:
        self.reads += 1
        return self.milliseconds / 1000 + self.reads * 1e-6


def test_settle_leaves_a_disk_of_varying_speed_alone_without_a_fault(
    simulation: Simulation,
) -> None:
    disk = WearingDisk(simulation.timeline, Random(0), write_time=0.02)
    simulation['n2'].restart(disk=disk)
    simulation.run(1.0)
    settle(simulation)
    assert disk.milliseconds == 20


def test_timer_of_a_custom_fault_outlasts_settle(simulation: Simulation) -> None:
    """`settle` cannot end such a fault, so its timer must."""
    ended = []
    faults.call_later(simulation, LONG, lambda: ended.append(True))
    settle(simulation)
    simulation.run(LONG)
    assert ended == [True]
