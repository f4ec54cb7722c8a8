"""Random faults in a cluster that compacts its logs at random times (§5.4.3, §7)."""

from random import Random

import pytest

from tests.support.core_snapshots import SnapshotCluster, SnapshotCore
from tests.support.core_values import ATTACH_TIMEOUT, ELECTION_TIMEOUT, HEARTBEAT
from tests.support.marks import seeds


class RandomFaults:
    """A cluster of five nodes, and random faults and actions.

    applied: by index, the commands up to there, as applied by the first node that got there.
    count: the next command is this number, as a text.
    incarnation: the number of the latest incarnation, which is the id of a node's data. A node that
        loses its data gets the next one.
    """

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.cluster = SnapshotCluster({id_: [1] for id_ in 'abcde'})
        self.applied: dict[int, list[str]] = {}
        self.count = 0
        self.incarnation = 1

    def run_random_actions(self, steps: int) -> None:
        actions = (
            [self.propose] * 6
            + [self.compact] * 4
            + [self.pass_time] * 6
            + [self.cut, self.heal, self.heal, self.restart, self.slow_down, self.speed_up]
        )
        for _ in range(steps):
            self.random.choice(actions)()
            self.check()

    def check(self) -> None:
        """Check State Machine Safety: all nodes apply the same entry at an index (Figure 3)."""
        for core in self.cores:
            texts = self.applied.setdefault(core.applied_index, [*core.texts])
            assert core.texts == texts, core
            assert core.state.log.base_index <= core.state.commit_index
            assert core.state.snapshot_index <= core.state.commit_index

    @property
    def cores(self) -> list[SnapshotCore]:
        return [self.cluster[id_] for id_ in self.cluster.cores]

    def random_core(self) -> SnapshotCore:
        return self.random.choice(self.cores)

    def propose(self) -> None:
        for core in self.cores:
            if core.role == 'leader':
                core.propose(
                    *[f'{self.count + place}' for place in range(self.random.randrange(5))]
                )
                self.count += 5
        if self.random.random() < 0.7:
            self.cluster.settle()

    def compact(self) -> None:
        """Let a node take a snapshot of random size."""
        core = self.random_core()
        core.step(core.capture(padding=self.random.randrange(200)))

    def pass_time(self) -> None:
        self.cluster.run(self.random.choice([HEARTBEAT, ELECTION_TIMEOUT, 3 * ELECTION_TIMEOUT]))
        self.cluster.fail_undelivered()

    def cut(self) -> None:
        """Cut up to five links between nodes. Perhaps also lose a fifth of all requests."""
        ids = [*self.cluster.cores]
        for _ in range(self.random.randrange(6)):
            self.cluster.cut.add((self.random.choice(ids), self.random.choice(ids)))
        if self.random.random() < 0.5:
            self.cluster.select_requests = lambda requests: [
                item for item in requests if self.random.random() < 0.8
            ]

    def heal(self) -> None:
        self.cluster.heal()
        self.cluster.select_requests = list
        self.cluster.fail_undelivered()

    def restart(self) -> None:
        self.cluster.crash(self.random_core().id)

    def slow_down(self) -> None:
        """Let a disk complete no write until `speed_up`."""
        self.random_core().is_disk_slow = True

    def speed_up(self) -> None:
        for core in self.cores:
            core.is_disk_slow = False
            if core.write is not None:
                core.persist()
        self.cluster.settle()

    def lose_data(self) -> None:
        self.incarnation += 1
        self.cluster.lose_data(self.random_core().id, life=self.incarnation)

    def recover_and_check(self) -> None:
        """Remove all faults, and check that all nodes reach the same state."""
        self.heal()
        self.speed_up()
        self.cluster.run(2 * ATTACH_TIMEOUT)
        leader = self.cluster.leader
        leader.propose('the end')
        self.cluster.settle()
        self.cluster.run(2 * ELECTION_TIMEOUT)
        self.check()
        assert leader.texts[-1] == '"the end"'
        for core in self.cores:
            assert core.texts == leader.texts, core


@pytest.mark.parametrize('seed', seeds(quick=2, total=16))
def test_compaction_at_random_times_does_not_change_what_is_applied(seed):
    """The faults are lost messages, partitions, slow disks and crashes."""
    faults = RandomFaults(seed)
    faults.run_random_actions(120)
    faults.recover_and_check()
    assert all(core.state.is_attached for core in faults.cores)
    # In a run with many commands, some node must have needed a snapshot.
    assert any(core.restored for core in faults.cores) or faults.count < 100


@pytest.mark.parametrize('seed', seeds(quick=1, total=8))
@pytest.mark.more
def test_members_that_lose_their_data_are_readmitted(seed):
    """The members lose their data one at a time, with enough time between for a readmission."""
    faults = RandomFaults(seed)
    faults.run_random_actions(20)
    for _ in range(6):
        faults.recover_and_check()
        faults.lose_data()
        faults.run_random_actions(faults.random.randrange(3))
        faults.heal()
        faults.cluster.run(8 * ELECTION_TIMEOUT)
        faults.check()
    faults.recover_and_check()
    leader = faults.cluster.leader
    assert leader.state.configuration.is_stable
    assert {voter.incarnation for voter in leader.state.configuration.voters} == {
        core.state.incarnation for core in faults.cores
    }
