"""An update of the time zone data changes the offset of a date that the nodes have stored.

Protocol version 8 must keep noticing that: its logs record checksums and digests with the offset.
"""

import json
from contextlib import ExitStack
from dataclasses import dataclass, field
from datetime import datetime

import pytest

from consensual import command, context
from consensual.raft import RELEASE
from consensual.raft.core.versions import Program
from consensual.raft.driver.checks.digest import compute_digest
from tests.support.objects.clusters import use_protocol
from tests.support.objects.holders import Replica
from tests.support.zones import NEW_RULE, OLD_RULE, using_zone, winter_morning
from tests.unit.objects.deployments import agree, call, running, snapshots


@dataclass
class Clinic:
    instants: list[float] = field(default_factory=list)

    @command
    def repeat(self, at: datetime, times: int) -> list[datetime]:
        return [at] * times

    @command
    def remind(self, at: datetime) -> None:
        context().call_later(3600, self.remind, at)

    @command
    def compute(self, at: datetime) -> None:
        self.instants.append(at.timestamp())


@pytest.fixture
def update(tmp_path, caplog):
    """Install the old data. Yield a function that restarts all nodes with the new data."""

    def restart(simulation):
        zones.enter_context(using_zone(tmp_path, NEW_RULE))
        for node in simulation:
            node.restart_with(Clinic)
            node.node.logger.setLevel('WARNING')
            node.node.logger.addHandler(caplog.handler)
        simulation.run(8)

    with ExitStack() as zones:
        zones.enter_context(using_zone(tmp_path, OLD_RULE))
        yield restart


def refused(simulation):
    return [it for it in simulation if 'time zone data' in (it.status.failure or '')]


def verify(node):
    return node.call(node.cluster.verify()).result()


@pytest.mark.parametrize(('protocol', 'differs'), [(8, True), (9, False), (RELEASE, False)])
@pytest.mark.parametrize(('times', 'has_snapshot'), [(1, False), (100, True)])
def test_result_is_compared_without_the_offset(
    protocol, differs, times, has_snapshot, update, monkeypatch, caplog
):
    use_protocol(monkeypatch, protocol)
    with running(Clinic, 2) as simulation:
        if has_snapshot:
            agree(simulation.leader)
        for _ in range(3):
            call(simulation, 'repeat', winter_morning(), times)
            simulation.run(4)
        update(simulation)
        assert ("'repeat'" in caplog.text) == differs
        assert bool(refused(simulation)) == differs
        if differs:
            return
        (result,) = call(simulation, 'repeat', winter_morning(), 1)
        assert result.isoformat() == '2037-12-15T09:00:00-07:00'


@pytest.mark.parametrize(('protocol', 'differing'), [(8, 2), (9, 0), (RELEASE, 0)])
def test_state_is_compared_without_the_offset(protocol, differing, update, monkeypatch):
    """One node restores the timer with its old offset, while the others set it again."""
    use_protocol(monkeypatch, protocol)
    with running(Clinic) as simulation:
        call(simulation, 'remind', winter_morning())
        simulation.leader.take_snapshot().result()
        update(simulation)
        assert len(refused(simulation)) == differing
        if not differing:
            assert len(verify(simulation.leader).agreeing) == 3


def test_nodes_agree_on_a_snapshot_despite_the_offset(update):
    with running(Clinic) as simulation:
        call(simulation, 'remind', winter_morning())
        simulation.leader.take_snapshot().result()
        update(simulation)
        agree(simulation.leader)
        assert len(snapshots(simulation)) == 1


def test_command_that_computes_with_the_offset_is_detected(update):
    with running(Clinic) as simulation:
        call(simulation, 'compute', winter_morning())
        witness = simulation.leader
        witness.take_snapshot().result()
        update(simulation)
        assert refused(simulation) == [node for node in simulation if node is not witness]


def digest_of(state):
    active = Program(shape=Replica(datetime).active)
    return compute_digest(iter([json.dumps(state).encode()]), active)


@pytest.mark.parametrize(
    'place',
    [
        lambda date: date,
        lambda date: [date] * 100,
        lambda date: dict.fromkeys(range(100), date),
        lambda date: dict.fromkeys([*range(100), date]),
    ],
    ids=['alone', 'large list', 'large dict', 'key'],
)
def test_digest_ignores_nothing_but_the_offset_in_a_named_zone(place):
    ends = '0-08:00[A]', '1-08:00[A]', '0-08:00[B]', '0-08:00[A][_fold=1]', '0-08:00', '0-07:00'
    ends += '0-08:00[_fold=1]', '0-07:00[_fold=1]'
    digests = [digest_of(place(f'2037-12-15T09:00:0{end}')) for end in ends]
    assert len({*digests}) == len(ends)
    assert digest_of(place('2037-12-15T09:00:00+00:19:32[A]')) == digests[0]


def test_keys_that_differ_only_in_the_offset_both_count():
    summer, winter = (f'2026-10-25T02:00:00+0{hours}:00[Europe/Berlin]' for hours in (2, 1))
    assert digest_of({summer: 1, winter: 0}) != digest_of({summer: 2, winter: 0})
