"""`draw_schedule` draws random faults, and `schedule_faults` injects them at their times."""

from collections import Counter
from functools import cache
from random import Random
from typing import get_args

import pytest

from consensual.testing import ScheduledFault, Simulation, draw_schedule, faults, schedule_faults
from consensual.testing.faults import LEADER, AnyFault
from consensual.testing.invariants.liveness import settle

NAMES = ('n1', 'n2', 'n3')
SPARE_NODES = ('n4', 'n5')
SEEDS = range(200)


@cache
def schedule_of(seed: int, seconds: float = 20.0) -> list[ScheduledFault]:
    return draw_schedule(Random(seed), NAMES, seconds, spare_nodes=SPARE_NODES)


@pytest.mark.more
def test_same_seed_draws_the_same_schedule() -> None:
    assert all(schedule_of(seed) == schedule_of.__wrapped__(seed) for seed in SEEDS)


def test_different_seeds_draw_different_schedules() -> None:
    assert len({repr(schedule_of(seed)) for seed in SEEDS}) == len(SEEDS)


@pytest.mark.parametrize('seconds', [0.5, 20.0])
def test_schedule_is_ordered_and_within_its_seconds(seconds: float) -> None:
    for seed in SEEDS:
        times = [scheduled.at for scheduled in schedule_of(seed, seconds)]
        assert times == sorted(times)
        assert all(0.0 <= at < seconds for at in times)


def test_every_kind_of_fault_is_drawn_often() -> None:
    kinds = Counter(type(scheduled.fault) for seed in SEEDS for scheduled in schedule_of(seed))
    assert set(kinds) == set(get_args(AnyFault))
    assert min(kinds.values()) > len(SEEDS) / 10


def test_some_seeds_leave_out_kinds_of_faults() -> None:
    """With all kinds of faults in every run, a cluster would hardly make progress."""
    kinds = [
        {type(scheduled.fault) for scheduled in schedule_of(seed, 100.0)} for seed in range(20)
    ]
    assert all(len(drawn) > 3 for drawn in kinds)
    assert any(len(drawn) < len(get_args(AnyFault)) for drawn in kinds)


def test_faults_name_members_spare_nodes_or_the_leader() -> None:
    fields = ('name', 'by', 'source', 'target')
    named = {
        getattr(scheduled.fault, field, None)
        for seed in SEEDS
        for scheduled in schedule_of(seed)
        for field in fields
    }
    assert named == {*NAMES, *SPARE_NODES, LEADER, None}


def test_groups_of_a_partition_contain_all_nodes() -> None:
    drawn = (scheduled.fault for seed in SEEDS for scheduled in schedule_of(seed))
    partitions = [fault for fault in drawn if isinstance(fault, faults.Partition)]
    assert partitions
    for partition in partitions:
        assert {name for group in partition.groups for name in group} == {*NAMES, *SPARE_NODES}
        assert all(partition.groups)


def test_schedule_can_be_drawn_for_two_members() -> None:
    for seed in SEEDS:
        assert draw_schedule(Random(seed), ('a', 'b'), 20.0)


def test_faults_are_injected_at_their_times(simulation: Simulation) -> None:
    """The times count from the call of `schedule_faults`, which injects no fault itself."""
    simulation.run(3.0)
    begun = simulation.now
    schedule = [
        ScheduledFault(at=2.0, fault=faults.Crash('n1', seconds=0.8)),
        ScheduledFault(at=1.5, fault=faults.Stop('n2', seconds=0.3)),
        ScheduledFault(at=0.0, fault=faults.Crash('n3', seconds=0.5)),
    ]
    schedule_faults(simulation, schedule)

    def running() -> str:
        return ' '.join(node.name for node in simulation.running)

    changes = [(0.0, running())]
    for _ in range(6):
        assert simulation.run_until(lambda: running() != changes[-1][1], limit=5.0)
        changes.append((round(simulation.now - begun, 2), running()))
    assert changes == [
        (0.0, 'n1 n2 n3'),
        (0.0, 'n1 n2'),
        (0.5, 'n1 n2 n3'),
        (1.5, 'n1 n3'),
        (1.8, 'n1 n2 n3'),
        (2.0, 'n2 n3'),
        (2.8, 'n1 n2 n3'),
    ]
    simulation.check()


def test_settle_ends_a_schedule() -> None:
    """Later faults would hit the cluster while `settle` checks that it has recovered."""
    crashes = [ScheduledFault(at / 10, faults.Crash(faults.LEADER, 0.3)) for at in range(600)]
    with Simulation(dict, seed=1) as simulation:
        simulation.start_cluster(3)
        schedule_faults(simulation, crashes)
        simulation.run(2.0)
        settle(simulation)
        lives = [node.lives for node in simulation]
        simulation.run(3.0)
        assert [node.lives for node in simulation] == lives
        schedule_faults(simulation, crashes[:1])
        simulation.run(1.0)
        assert [node.lives for node in simulation] != lives
