"""Random histories of upgrades: real nodes with four releases and programs of users.

Nodes are started with other versions at random, also with earlier ones. They crash, are cut off,
join, leave and lose disks. Clusters begin again by `solo()`, or with a backup. Operators request
upgrades, and these requests can arrive late. Commands are sent all the time.

    python -m tests.unit.simulation.upgrade_histories --seeds 1000

A history fails if

- a node stops, unless it lacks a command in use, or something else in use that one of its earlier
  programs had;
- two nodes have different states or results after the same log entry;
- an acknowledged command is lost, or a refused one is applied;
- in the end, when all nodes run the same version, that does not come into use.
"""

import argparse
import sys
import time
from collections.abc import Iterable, Sequence
from typing import Any

from consensual.raft import RELEASE
from consensual.raft.core import upgrades
from consensual.raft.core.effects import Stored
from consensual.raft.core.versions import find_missing, has_all
from consensual.testing.simulation.call import Call
from consensual.testing.simulation.names import url_of
from consensual.testing.simulation.network import QUIET, LinkConditions
from tests.unit.simulation.installations import VERSIONS, Version
from tests.unit.simulation.mixed_cluster import NAMES, MixedCluster, RuleBroken
from tests.unit.simulation.shops import PROGRAMS

FOUNDERS = NAMES[:3]
"""The nodes that found the cluster."""

UPGRADE_DELAY = 12.0
"""Seconds after which a release comes into use by itself, in place of a day."""

STEPS = 30
"""Random steps in a history."""


class History(MixedCluster):
    """One random history.

    backup: with the numbers of the commands that it must contain.
    """

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.backup: tuple[Stored, set[int]] | None = None
        self._changes: list[Call[Any]] = []  # membership changes that may not have ended
        self._detached = {*NAMES} - {*FOUNDERS}  # nodes that can be erased
        self._target = self._draw([2, 3, RELEASE])

    def _draw(self, releases: Sequence[int]) -> Version:
        return Version(self.random.choice(releases), self.random.randrange(len(PROGRAMS)))

    # Steps.

    def found(self) -> None:
        """Found a cluster of nodes with different versions."""
        versions = [self._draw([2, 3, RELEASE]) for _ in FOUNDERS]
        if self.random.random() < 0.5:
            # While a node of release 1 is a member, the program of the user must not change.
            versions = [Version(self.random.choice([1, 1, 2]), 0) for _ in FOUNDERS]
        for name, version in zip(FOUNDERS, versions, strict=True):
            self.start(name, version, peers=FOUNDERS)
        if not self.becomes(self._is_open, 10.0):  # an operator helps
            self.note('the nodes do not found a cluster')
            for name in FOUNDERS:
                self.start(name, versions[0], peers=FOUNDERS)
            self.wait('founding', self._is_open)
        self.start('d', versions[0])

    def _is_open(self) -> bool:
        statuses = [self.life_of(name).node.status for name in FOUNDERS]
        return all(len(status.voters) == 3 and not status.obstacles for status in statuses)

    def step(self) -> None:
        """Do something at random."""
        random, name = self.random, self.random.choice(NAMES)
        steps = {
            self._choose_target: 1,
            self._install: 9,
            self._crash: 2,
            self._request_upgrade: 4,
            self._cut_off: 1,
            self._disturb: 0.5,
            self._heal: 3,
            self._attach: 3,
            self._detach: 2,
            self._lose_disk: 1,
            self._back_up: 1,
            self._begin_again: 0.6,
        }
        [step] = random.choices([*steps], [*steps.values()])
        step(name)
        self.run(random.choice([0.1, 0.3, 1.0, 2.0]))
        self.check()

    def _choose_target(self, _: str) -> None:
        self._target = self._draw([1, 2, 2, 3, 3])

    def _install(self, name: str) -> None:
        """Start a node with the version that an operator wants, or with any."""
        down = [node.name for node in self.nodes.values() if node.life is None]
        node = self.nodes[name := self.random.choice(down or [name])]
        before = node.versions[-1]
        version = self._target if self.random.random() < 0.8 else self._draw([1, 2, 3])
        if not self.is_known:
            version = version._replace(number=before.number)
        if not self.start(name, version, hold=self.random.random() < 0.1) and (
            self.random.random() < 0.8
        ):
            self.start(name, before)

    def _crash(self, name: str) -> None:
        self.note(f'{name} crashes')
        self.nodes[name].crash()

    def _request_upgrade(self, name: str) -> None:
        if (life := self.nodes[name].life) is not None:
            self.note(f'{name} requests an upgrade')
            call = life.call('upgrade', life.node.operations.upgrade(timeout=10.0))
            call.on_end(
                lambda _: self.note(f'the request of {name}: {call.error or call.result()}')
            )

    def _cut_off(self, name: str) -> None:
        name = self.leader or name
        self.note(f'{name} is cut off')
        self.network.partition([[name], [other for other in NAMES if other != name]])

    def _disturb(self, _: str) -> None:
        self.note('messages are late, lost and duplicated')
        self.network.disturb(LinkConditions(drop=0.1, duplicate=0.3, delay=1.0))

    def _heal(self, _: str) -> None:
        self.note('the network is repaired')
        self.network.heal()
        self.network.disturb(QUIET)

    @property
    def _is_changing(self) -> bool:
        """Whether a membership change may be in progress, or a member has lost its disk."""
        if (leader := self.leader) is None or any(not call.is_done for call in self._changes):
            return True
        disks = {node.disk.incarnation for node in self.nodes.values()}
        configuration = self.nodes[leader].latest.configuration
        return not configuration.is_stable or any(
            member.incarnation not in disks for member in configuration.members
        )

    def _attach(self, name: str) -> None:
        """Attach a node that is not a member."""
        leader = self.leader
        if name not in self._detached or self._is_changing or leader is None:
            return
        node = self.nodes[name]
        version = node.versions[-1] if self.is_known else Version(2, 0)
        node.replace_disk()
        if not self.start(name, version):
            return
        self._detached.discard(name)
        life = self.life_of(leader)
        call = life.call('attach', life.node.attach_nodes([url_of(name)], timeout=15.0))
        self._changes = [call]

        def end(_: Call[Any]) -> None:
            self.note(f'{name} was attached: {call.error or call.result() or "yes"}')

        call.on_end(end)

    def _detach(self, name: str) -> None:
        leader = self.leader
        if self._is_changing or leader is None:
            return
        configuration = self.nodes[leader].latest.configuration
        incarnations = {member.incarnation for member in configuration.voters}
        if self.nodes[name].disk.incarnation not in incarnations or len(incarnations) < 3:
            return
        life = self.life_of(leader)
        call = life.call('detach', life.node.detach_nodes([url_of(name)], timeout=10.0))
        self._changes = [call]

        def end(_: Call[Any]) -> None:
            self.note(f'{name} was detached: {call.error or call.result() or "yes"}')
            if call.error is None and call.result() is None:
                self._detached.add(name)

        call.on_end(end)

    def _lose_disk(self, name: str) -> None:
        """Replace the disk of a voter. The others add the node again by themselves."""
        if self._is_changing or (leader := self.leader) is None:
            return
        voters = [member.incarnation for member in self.nodes[leader].latest.configuration.voters]
        node = self.nodes[name]
        if len(voters) < 3 or node.disk.incarnation not in voters:
            return
        self.note(f'{name} loses its disk')
        version = node.versions[-1]
        node.replace_disk()
        self.start(name, version)

    def _back_up(self, name: str) -> None:
        if (life := self.nodes[name].life) is None:
            return
        expected = {*self.acknowledged}
        call = life.call('backup', life.node.operations.back_up(timeout=5.0))

        def end(_: Call[Any]) -> None:
            if call.error is None:
                self.note(f'{name} has made a backup')
                self.backup = call.result(), expected

        call.on_end(end)

    def _begin_again(self, name: str) -> None:
        """Begin a new cluster of one node, with its data or with a backup."""
        node = self.nodes[name]
        if node.life is None:
            return
        if self.backup is not None and self.random.random() < 0.5:
            stored, expected = self.backup
            used = None if stored.snapshot is None else stored.snapshot.configuration.program
            version = node.versions[-1]
            if find_missing(VERSIONS[version], used):
                version = self._latest_version([used])
            self._erase(*NAMES)
            self.start(name, version if used else version._replace(number=0))
            life = self.life_of(name)
            call = life.call('restore', life.node.operations.restore(stored))
        else:
            is_empty = not node.life.node.status.cluster_id
            if is_empty or (node.latest.program is None and node.life.version.number):
                return  # before a program is in use, the user's own must not change
            if find_missing(VERSIONS[node.life.version], node.latest.program):
                return  # it would stop at a command that it lacks
            self._erase(*NAMES.replace(name, ''))
            expected = node.life.numbers
            call = node.life.call('solo', node.life.node.operations.solo(force=True))
        self._expect_cluster(name, call, expected)

    def _erase(self, *names: str) -> None:
        for name in names:
            node = self.nodes[name]
            version = node.versions[-1]
            node.replace_disk()
            node.versions.append(version)

    def _expect_cluster(self, name: str, call: Call[Any], expected: set[int]) -> None:
        """Wait until a node has begun a new cluster, with these commands."""
        self.note(f'{name} begins a new cluster: {call.what}')
        self.wait('a new cluster', lambda: call.is_done)
        if call.error is not None:
            self.fail(f'{name} cannot begin a new cluster: {call.error!r}')
        numbers = self.life_of(name).numbers
        if lost := expected - numbers:
            self.fail(f'{name} has lost the commands {sorted(lost)}')
        self.acknowledged &= numbers
        self.is_known = self.nodes[name].latest.program is not None
        self._detached, self._changes = {*NAMES} - {name}, []
        if not self.is_known:
            for other in self._detached:
                self.nodes[other].versions = [Version(2, 0)]

    # The end.

    def _latest_version(self, programs: Iterable[Any]) -> Version:
        """Return a version that has all of these programs."""
        fitting = [
            version
            for version, program in VERSIONS.items()
            if not any(find_missing(program, used) for used in programs)
        ]
        assert fitting, f'no version has all of {programs}'
        return self.random.choice(fitting)

    def finish(self) -> None:
        """Start all nodes with the same version, which must come into use."""
        self._heal('')
        for node in self.nodes.values():
            node.crash()
        version = self._latest_version([node.latest.program for node in self.nodes.values()])
        if not self.is_known:
            version = version._replace(number=0)
        for name in NAMES:
            if not self.start(name, version):
                self.fail(f'{name} does not start with {tuple(version)}')
        self.wait('a leader', lambda: self.leader is not None)
        self.wait('the end of all membership changes', lambda: not self._is_changing, 120.0)
        members = self._members()
        if version.release > 1 and self.random.random() < 0.8:
            self._upgrade(members)
        self.wait('the last upgrade', lambda: self._is_in_use(version), 4 * UPGRADE_DELAY)
        self.clock.run(1.0)
        self._check_commands(members)

    def _upgrade(self, members: Sequence[str]) -> None:
        """Request an upgrade until it succeeds."""
        for _ in range(5):
            life = self.life_of(self.random.choice(members))
            call = life.call('the last upgrade', life.node.operations.upgrade(timeout=20.0))
            self.wait(call.what, lambda call=call: call.is_done)  # type: ignore[misc]
            if call.error is None:
                return
            self.note(f'{life.node.url.host} cannot upgrade: {call.error}')
            self.clock.run(1.0)
        self.fail(f'the last upgrade fails: {call.error!r}')

    def _check_commands(self, members: Iterable[str]) -> None:
        """Check that the members accept all commands of their program, and have the right ones."""
        for name in members:
            calls = [self.send(name) for _ in range(6)]
            self.wait('commands', lambda calls=calls: all(it.is_done for it in calls))  # type: ignore[misc]
            for call in calls:
                if call.error is not None:
                    self.fail(f'{name} does not accept {call.what}: {call.error!r}')
        self.clock.run(2.0)
        for name in members:
            numbers = self.life_of(name).numbers
            if lost := self.acknowledged - numbers:
                self.fail(f'{name} has lost the commands {sorted(lost)}')
            if wrong := self.refused & numbers:
                self.fail(f'{name} has applied the refused commands {sorted(wrong)}')
        self.check()

    def _is_in_use(self, version: Version) -> bool:
        leader = self.leader
        return leader is not None and has_all(self.nodes[leader].latest.program, VERSIONS[version])

    def _members(self) -> list[str]:
        assert self.leader is not None
        voters = self.nodes[self.leader].latest.configuration.voters
        incarnations = {member.incarnation for member in voters}
        return [name for name, it in self.nodes.items() if it.disk.incarnation in incarnations]


def run(seed: int, steps: int = STEPS) -> History:
    """Run one history. Raises `RuleBroken` if it breaks a rule."""
    history = History(seed)
    delay, upgrades.UPGRADE_DELAY = upgrades.UPGRADE_DELAY, UPGRADE_DELAY
    try:
        history.found()
        for _ in range(steps):
            history.step()
        history.finish()
    finally:
        history.close()
        upgrades.UPGRADE_DELAY = delay
    return history


def main(arguments: Sequence[str]) -> int:
    """Run histories; return 1 if one fails."""
    parser = argparse.ArgumentParser(prog='python -m tests.unit.simulation.upgrade_histories')
    parser.add_argument('--seeds', type=int, default=1000, help='how many (default: 1000)')
    parser.add_argument('--first', type=int, default=0, help='the first seed (default: 0)')
    parser.add_argument('--steps', type=int, default=STEPS, help=f'of each (default: {STEPS})')
    parser.add_argument('--trace', action='store_true', help='print what happens')
    options, began, failed = parser.parse_args(arguments), time.process_time(), 0
    for seed in range(options.first, options.first + options.seeds):
        try:
            history = run(seed, options.steps)
            if options.trace:
                sys.stdout.write('\n'.join([*history.trace, '']))
        except RuleBroken as error:
            failed += 1
            sys.stdout.write(f'seed {seed}: {error}\n\n')
            sys.stdout.flush()
    seconds = time.process_time() - began
    sys.stdout.write(f'{options.seeds} histories, {failed} failed, {seconds:.0f} s\n')
    return int(failed > 0)


if __name__ == '__main__':
    sys.exit(main(sys.argv[1:]))
