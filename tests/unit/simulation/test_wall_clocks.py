"""Seeded histories of outages and wrong wall clocks, judged against virtual time.

Nothing ends more than 2 s early if one elector's wall clock has not gained while its node was down.
Leases ignore the outages. With sound clocks, nothing is late either.
"""

from datetime import UTC, datetime, timedelta
from itertools import combinations
from random import Random
from typing import NamedTuple

import pytest

from consensual.objects import command, context
from consensual.raft.core import clock, election, replication
from consensual.testing import Simulation

START = datetime(2030, 1, 1, tzinfo=UTC)
DAY = 86_400
SEEDS = range(4)
MAX_ERROR = 2


class Clock:
    calls: int = 0

    @command
    def read(self) -> tuple[float, float]:
        self.calls += 1
        return context().time, context().lease_time


class Reading(NamedTuple):
    """The cluster's clocks, and the true times: in all, and without the outages."""

    time: float
    lease_time: float
    true_time: float
    uptime: float


def restart(nodes):
    for node in nodes:
        if not node.is_up:
            node.restart()


def read_through_outages(seed, fault):
    """Return a reading of the cluster's clocks before and after each of several outages.

    fault: 'steps' moves the clocks of running hosts either way, and those of stopped hosts back.
        'ahead' lets one host of three boot with a future date.
    """
    random = Random(f'{seed} {fault}')
    readings, downtime = [], 0

    def read():
        assert simulation.run_until(lambda: simulation.leader is not None, 20)
        leader = simulation.leader
        times = leader.call(leader.machine.read()).result()
        readings.append(Reading(*times, simulation.now, simulation.now - downtime))

    def shift_date(node, seconds):
        errors[node] += seconds
        simulation.set_date(START + timedelta(seconds=simulation.now + errors[node]), node)

    with Simulation(Clock, seed=seed, is_watched=False, is_traced=False) as simulation:
        nodes = simulation.start_cluster(3 if fault == 'ahead' else random.choice((1, 3)))
        errors = dict.fromkeys(nodes, 0)
        for _ in range(4):
            if fault == 'steps':
                for node in nodes:
                    shift_date(node, random.choice((0, 3, DAY, DAY, -DAY)))
            read()
            for node in nodes:
                node.crash()
            outage = random.choice((0, 30, DAY, 7 * DAY))
            simulation.run(outage)
            downtime += outage
            if fault == 'steps':
                shift_date(random.choice(nodes), random.choice((0, -DAY)))
            elif fault == 'ahead':
                shift_date(nodes[0], DAY)
            restart(random.sample(nodes, len(nodes) // 2 + 1))
            read()
            restart(nodes)
            simulation.run(1)
    return readings


def find_violations(seed, fault):
    found = set()
    for first, second in combinations(read_through_outages(seed, fault), 2):
        passed = Reading(*(after - before for before, after in zip(first, second, strict=True)))
        if passed.time < 0:
            found.add('goes back')
        if passed.time > passed.true_time + MAX_ERROR:
            found.add('early')
        if passed.time < passed.true_time - MAX_ERROR and fault is None:
            found.add('late')
        if passed.lease_time > passed.uptime + MAX_ERROR:
            found.add('ends leases')
    return found


@pytest.mark.parametrize('seed', SEEDS)
@pytest.mark.parametrize('fault', [None, 'steps', 'ahead'])
def test_nothing_ends_early_through_outages_and_wrong_dates(fault, seed):
    assert find_violations(seed, fault) == set()


def ignore_voters(patch):
    become_leader = election.become_leader
    patch.setattr(election, 'become_leader', lambda state, *_: become_leader(state))


def ignore_steps(patch):
    update = clock.update_origin
    patch.setattr(clock, 'update_origin', lambda state: state.clock_origin or update(state))


def ignore_outages(patch):
    patch.setattr(clock, 'estimate_time', clock.cluster_time)


def record_no_downtime(patch):
    patch.setattr(replication, 'measure_downtime', lambda _: 0)


@pytest.mark.parametrize(
    ('plant', 'fault', 'violation'),
    [
        (ignore_voters, 'ahead', 'early'),
        (ignore_steps, 'steps', 'early'),
        (ignore_outages, None, 'late'),
        (record_no_downtime, None, 'ends leases'),
    ],
)
def test_histories_find_a_planted_bug(plant, fault, violation, monkeypatch):
    plant(monkeypatch)
    assert any(violation in find_violations(seed, fault) for seed in SEEDS)
