"""A year of weekly rolling deployments under calls and faults.

    python -m tests.unit.simulation.year --seeds 20

Each month, a team adds an attribute, changes a fee behind a flag, and retires that flag. In the
fourth week, it first starts an edit without a flag on one node, and rolls that back.
"""

import argparse
from collections import Counter
from dataclasses import dataclass, field, make_dataclass
from random import Random

from consensual import command, context
from consensual.raft.driver.background.agreement import Proposal, read_marker
from consensual.testing import Simulation, draw_schedule, schedule_faults, settle

MEMBERSHIP_FAULTS = 'Attach', 'Detach', 'Demote'


@dataclass
class Version:
    """The source of the class. The fee is the number of its flags that are active."""

    attributes: int = 0
    changes: tuple[str, ...] = ()
    retired: tuple[str, ...] = ()

    def make_class(self, mistake=0):
        changes = self.changes
        base = len(self.retired)

        @dataclass
        class Shop:
            fees: dict[int, int] = field(default_factory=dict)

            @command(raises=LookupError)
            def charge(self, order: int, is_valid: bool) -> int:
                if not is_valid:
                    raise LookupError(order)
                fee = base + sum(flag in context().changes for flag in changes)
                self.fees[order] = self.fees.get(order, 0) + fee + mistake
                return fee

        added = [(f'added_{number}', int, number) for number in range(self.attributes)]
        return make_dataclass('Shop', added, bases=(Shop,))


class Year:
    def __init__(self, simulation, seed):
        self.simulation = simulation
        self.random = Random(seed)
        self.nodes = simulation.start_peers(3)
        self.version = Version()
        self.calls = []
        self.events = Counter()

    def live(self, week):
        version = self.version
        if week % 4 == 1:
            version.changes = (f'fee of week {week}',)
        elif week % 4 == 2:
            self.wait_for_snapshot()
            version.retired += version.changes
            version.changes = ()
        else:
            if week % 4 == 3:
                self.forget_a_flag()
            version.attributes += 1
        self.deploy()
        self.kill_between_markers()
        self.check()

    def work(self, seconds):
        for _ in range(seconds):
            if self.simulation.running:
                node = self.random.choice(self.simulation.running)
                is_valid = self.random.random() > 0.02
                self.calls.append(node.call(node.machine.charge(len(self.calls), is_valid)))
            self.simulation.run(1)

    def restart(self, node, mistake=0):
        version = self.version
        cls = version.make_class(mistake)
        node.restart_with(cls, changes=version.changes, retired=version.retired)

    def deploy(self):
        faults = draw_schedule(self.random, self.simulation.names, 6)
        faults = [it for it in faults if not any(kind in repr(it) for kind in MEMBERSHIP_FAULTS)]
        schedule_faults(self.simulation, faults)
        for node in self.random.sample(self.nodes, 3):
            if node.is_running and self.random.random() < 0.7:
                node.stop()
                self.simulation.run(self.random.choice((0.01, 0.05, 1.1)))
            self.restart(node)
            self.work(2)
        settle(self.simulation)
        self.work(3)
        self.events['deployments'] += 1

    def kill_between_markers(self):
        """Kill nodes after the marker for the capture, and before one has stored the snapshot."""
        node = self.random.choice(self.nodes)
        before = latest_proposal(node)
        self.work(1)
        if self.simulation.run_until(lambda: latest_proposal(node) > before, 12):
            self.simulation.run(self.random.choice((0, 0.01, 0.05, 0.12)))
            self.events['kills between the markers'] += node.status.commands_to_replay > 0
            for each in self.random.choice(([node], self.nodes)):
                each.restart()
        settle(self.simulation)

    def wait_for_snapshot(self):
        """Do what the manual asks for before a flag is retired."""
        for _ in range(60):  # two intervals, on a clock that a fault has slowed down
            self.simulation.run(1)
            if not any(node.status.commands_to_replay for node in self.nodes):
                self.events['flags retired after an automatic snapshot'] += 1
                return
        reasons = [node.status.no_agreed_snapshot for node in self.nodes]
        assert 'raised LookupError' in str(reasons), reasons
        self.nodes[0].call(self.nodes[0].node.operations.take_agreed_snapshot()).result()
        self.events['flags retired after a snapshot by hand'] += 1

    def forget_a_flag(self):
        node = self.random.choice(self.nodes)
        node.stop().result()
        self.restart(node, mistake=1000)
        self.work(13)
        node.stop().result()
        self.restart(node)
        # With a slow disk, it may have stopped before it had stored an agreed snapshot.
        broken = self.simulation.broken
        expected = [it for it in broken if f'it is another one on {node.name}' in str(it)]
        self.events['edits found in a replay'] += len(expected)
        for report in expected:
            broken.remove(report)
        settle(self.simulation)
        self.check()
        self.events['rollbacks'] += 1

    def check(self):
        fees = self.nodes[0].machine.fees
        for node in self.nodes:
            assert node.machine.fees == fees, f'the state of {node.name} differs'
            assert not [it for it in node.node.problems() if it.kind == 'replay']
        for order, call in enumerate(self.calls):
            if call.error is None:
                assert fees[order] == call.result(), f'order {order} was charged another fee'
            elif isinstance(call.error, LookupError):
                assert order not in fees


def latest_proposal(node):
    """Return the index of the latest proposal among the last entries on a node's disk, or 0."""
    stored = node.disk.contents
    indexed = [*enumerate(stored.entries, stored.first_index)][-4:]
    found = (index for index, entry in indexed if type(read_marker(entry.payload)) is Proposal)
    return max(found, default=0)


def run_year(seed, weeks=52):
    """Return what has happened. Raises `AssertionError` if a node lacks what a caller was told."""
    options = {'seed': seed, 'write_time': 0.005, 'is_traced': False}
    with Simulation(Version().make_class(), **options) as simulation:
        # The simulator would report each forgotten flag. Results and Raft's invariants are checked.
        simulation.world.checker.compares_states = False
        year = Year(simulation, seed)
        for week in range(weeks):
            year.live(week)
        year.nodes[0].restart(with_disk=False)
        settle(simulation)
        year.check()
        assert not year.version.changes, 'the last class has an old branch'
        told = [call.result() for call in year.calls if call.error is None]
        assert {*told} == {*range(weeks // 4 + 1)}
        return year.events + Counter({'acknowledged calls': len(told)})


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument('--seeds', type=int, default=20)
    parser.add_argument('--first', type=int, default=0)
    options = parser.parse_args()
    total = Counter()
    for seed in range(options.first, options.first + options.seeds):
        events = run_year(seed)
        print(f'seed {seed}: {dict(events)}', flush=True)  # noqa: T201
        total += events
    print(f'all nodes have what the callers were told: {dict(total)}')  # noqa: T201


if __name__ == '__main__':
    main()
