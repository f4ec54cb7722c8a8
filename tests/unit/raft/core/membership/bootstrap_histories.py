"""Random histories of nodes that found a cluster from one list, while many things go wrong.

Nodes start late, crash, lose their disks and are cut off. Some are first started with a wrong list,
and an operator detaches and attaches nodes.

    python -m tests.unit.raft.core.membership.bootstrap_histories --seeds 20000

At the end of each history all nodes run, with the right list. All that are not detached must be
voters of one cluster that accepts commands, without any manual step. Two clusters must never both
accept commands, and a voter that has a command must never erase its data.
"""

import argparse
import sys
from collections.abc import Sequence
from itertools import combinations
from random import Random

from msgspec.structs import replace

from consensual.raft.core.configuration import Member
from consensual.raft.core.events import (
    DeadlineReached,
    ReplyReceived,
    RequestFailed,
    ResetRequested,
)
from consensual.raft.core.log import Command
from consensual.raft.core.message_codec import decode_reply, decode_request, encode
from consensual.raft.core.messages import ChangeMembership, Propose, Request
from consensual.raft.core.quorum import has_quorum
from consensual.raft.core.routing import was_voter
from tests.support.core import Clock, Core
from tests.support.core_values import ELECTION_TIMEOUT, SETTINGS, address, command

STEPS = 1000
"""Maximum number of random steps in a history. Without faults, founding takes about 100."""


class Message:
    """A request, or its reply.

    receiver: None until the request is delivered, then the node that replies to it.
    call: the key of the reply in `receiver.answers`.
    """

    def __init__(self, sender: Core, request: Request) -> None:
        self.sender, self.request = sender, request
        self.receiver: Core | None = None
        self.call = 0


class History:
    """Nodes with the same list of peers, and a network that loses, delays and reorders messages.

    names: the nodes, with one letter each. This is also the right list of peers.
    wrong_list: another list, with which random starts may begin a node that is in it; '' for none.
    cores: the nodes that were started.
    messages: the requests and replies that are on their way.
    cut: the name of a node whose messages are lost, or of two nodes that cannot reach each other;
        '' for none.
    lost: the members whose disks were lost. With a new disk, a node is another member.
    detachments: how often an operator has detached a node.
    accepted: the ids of the clusters that have applied a command.
    """

    def __init__(self, seed: int = 0, names: str = 'abc') -> None:
        self.random = Random(seed)
        self.clock = Clock()
        self.names = names
        self.wrong_list = ''
        self.cores: dict[str, Core] = {}
        self.messages: list[Message] = []
        self.cut = ''
        self.lost: set[Member] = set()
        self.detachments = 0
        self.accepted: set[str] = set()
        self._starts = self._changes = 0
        # The nodes that have a command in their log. Learners do not count: a majority never needs
        # their copies, so they erase them when they are removed.
        self._holders: set[str] = set()

    def start(self, name: str, *, is_disk_lost: bool = False, peers: str = '') -> None:
        """Start a node. If it is running, kill it first, and restart it with its durable data.

        is_disk_lost: restart it with an empty disk instead.
        peers: its list; the right one by default.
        """
        old, disk = self.cores.get(name), None
        if old is not None:
            if is_disk_lost:
                self.lost.add(old.state.me)
            else:
                disk = old.disk
        self._starts += 1
        self.cores[name] = Core(
            name,
            disk,
            settings=replace(SETTINGS, peers=tuple(map(address, peers or self.names))),
            clock=self.clock,
            is_disk_slow=True,
            seed=f'{name} {self._starts}',
        )

    # Steps.

    def step(self) -> None:
        """Do the next thing that happens without faults: a write, a message or a timeout."""
        for core in self.cores.values():
            if core.write is not None:
                return self.persist(core)
        self._send()
        if self.messages:
            return self.deliver(0)
        return self.time_out()

    def persist(self, core: Core) -> None:
        """Complete the write in progress of a node."""
        core.persist()
        self.check()

    def _send(self) -> None:
        for core in self.cores.values():
            self.messages += [Message(core, request) for request in core.drain()]

    def deliver(self, index: int) -> None:
        """Deliver the request at this position in `messages`, or bring back its reply.

        A request arrives although its sender has crashed since. The reply then goes to the old
        `Core`, which is not in `cores` any more, so it has no effect.
        """
        message = self.messages.pop(index)
        sender, request = message.sender, message.request
        receiver = self.cores.get(request.route.receiver)
        if receiver is None or self._is_cut(sender, receiver):
            sender.step(RequestFailed(request))
        elif message.receiver is None:
            message.call = receiver.call(decode_request(request.kind, encode(request)))
            message.receiver = receiver
            self.messages.append(message)
        elif message.receiver is not receiver:  # the receiver has crashed since
            sender.step(RequestFailed(request))
        elif message.call in receiver.answers:
            reply = receiver.answers.pop(message.call)
            sender.step(ReplyReceived(request, decode_reply(request, encode(reply))))
        elif receiver.write is not None:
            self.messages.append(message)  # the reply waits for the disk
        else:  # there will be no reply
            sender.step(RequestFailed(request))
        self.check()

    def _is_cut(self, sender: Core, receiver: Core) -> bool:
        return bool(self.cut) and {*self.cut} <= {sender.id, receiver.id}

    def time_out(self) -> None:
        """Let time pass until the next deadline of a node."""
        core = min(self.cores.values(), key=lambda core: core.deadline or 1e9)
        self.clock.now = max(self.clock.now, core.deadline or 0.0)
        # Not `Core.time_out`: it may pass two deadlines, with no time for replies in between.
        core.step(DeadlineReached())
        self.check()

    def start_randomly(self, name: str, *, is_disk_lost: bool = False) -> None:
        """Start a node with the right or the wrong list."""
        is_wrong = name in self.wrong_list and self.random.random() < 0.5
        self.start(name, is_disk_lost=is_disk_lost, peers=self.wrong_list if is_wrong else '')

    def propose(self) -> None:
        """Submit a command to each leader."""
        for core in self.cores.values():
            if core.role == 'leader':
                core.call(Propose(core.to_itself(), [command('')]))

    def change_membership(self, name: str, *, may_detach: bool) -> None:
        """Ask each leader to detach a node, or to attach it if it was detached before."""
        for core in [*self.cores.values()]:
            if core.role != 'leader':
                continue
            self._changes += 1
            request = ChangeMembership(core.to_itself(), f'operator {self._changes}')
            if name not in core.state.latest_configuration.change.detached:
                if may_detach:
                    self.detachments += 1
                    core.call(replace(request, detach=[name]))
                continue
            target = self.cores.get(name)
            if target is not None and target.role == 'detached' and target.entries:
                self._holders.discard(name)  # the operator erases these data
                target.step(ResetRequested())
            core.call(replace(request, attach=[address(name)]))

    def cause_fault(self, losses: int) -> None:
        """Restart, cut off, detach or attach nodes at random.

        losses: how many disks may be lost, and nodes be detached, in the whole history.
        """
        random, name = self.random, self.random.choice(self.names)
        may_lose = len(self.lost) + self.detachments < losses
        draw = random.random()
        if draw < 0.3:
            self.cut = random.choice([name, ''.join(random.sample(self.names, 2))])
        elif draw < 0.5:
            self.cut = ''
        elif draw < 0.8:
            is_disk_lost = name in self.cores and may_lose and random.random() < 0.5
            self.start_randomly(name, is_disk_lost=is_disk_lost)
        else:
            self.change_membership(name, may_detach=may_lose)

    def step_randomly(self) -> None:
        """Let a write, a message, a timeout or a command be next, at random."""
        self._send()
        random, draw = self.random, self.random.random()
        if draw < 0.05:
            self.propose()
        elif draw < 0.35:
            for core in self.cores.values():
                if core.write is not None and random.random() < 0.5:
                    self.persist(core)
        elif self.messages and draw < 0.95:
            self.deliver(random.randrange(len(self.messages)) if random.random() < 0.1 else 0)
        elif self.cores:
            self.time_out()

    # Properties.

    def check(self) -> None:
        """Raise `AssertionError` if two clusters accept commands, or a voter erased a command."""
        for core in self.cores.values():
            if any(type(entry.payload) is Command for _, entry in core.applied):
                self.accepted.add(core.state.cluster_id)
            core.applied.clear()
            assert not (core.resets and core.id in self._holders), f'{core.id} erased a command'
            core.resets = 0
        assert len(self.accepted) <= 1, f'{self.accepted} both accept commands'
        self._holders = {
            core.id
            for core in self.cores.values()
            if was_voter(core.state)
            and any(type(entry.payload) is Command for entry in core.entries)
        }

    def settle(self) -> None:
        """Start all nodes with the right list, end all faults, and expect one cluster.

        It must have all nodes that are not detached, and accept a command.
        The only exception is a founded cluster that has lost the disks of a majority.
        """
        self.cut = ''
        for name in self.names:
            core = self.cores.get(name)
            if core is None or core.state.settings.peers != tuple(map(address, self.names)):
                self.start(name)
        end = self.clock.now + 200 * ELECTION_TIMEOUT
        while not self.is_open():
            if self.clock.now > end:
                assert self.is_beyond_repair(), f'no cluster was founded: {self.cores}'
                return
            self.step()
        (cluster_id,) = {
            core.state.cluster_id for core in self.cores.values() if core.state.is_attached
        }
        while cluster_id not in self.accepted:
            assert self.clock.now < end, f'the cluster accepts no command: {self.cores}'
            self.propose()
            for _ in range(100):  # enough to apply it, and then to let time pass
                self.step()

    def is_open(self) -> bool:
        """Return whether one cluster accepts commands, and has all nodes that are not detached."""
        states = [core.state for core in self.cores.values()]
        members = [state for state in states if state.is_attached]
        others = {state.id for state in states if not state.is_attached}
        running = {state.incarnation for state in members}
        return bool(members) and all(
            state.is_open
            and state.configuration.is_stable
            and {voter.incarnation for voter in state.configuration.voters} == running
            and others <= {*state.latest_configuration.change.detached}
            for state in members
        )

    def is_beyond_repair(self) -> bool:
        """Return whether a founded cluster has lost the disks of a majority.

        A cluster is founded once every voter has stored the configuration with all of them. From
        then on, no voter erases its data.
        """
        for core in self.cores.values():
            state = core.state
            mark = state.latest_configuration.change.founding  # None once commands are accepted
            kept = {*state.configuration.members} - self.lost
            is_founded = state.is_attached and (mark is None or mark.is_founded)
            if is_founded and not has_quorum(state.voter_groups, kept):
                return True
        return False


def run(seed: int, names: str) -> None:
    """Run the random history of a seed. Raises `AssertionError` if it violates a property."""
    history = History(seed, names)
    random = history.random
    if random.random() < 0.5:
        # In the wrong list, one node is missing, or there is one that does not exist.
        history.wrong_list = random.choice(
            [*map(''.join, combinations(names, len(names) - 1)), names + 'x']
        )
    # At least one node that is in both lists keeps its data and stays a member. Otherwise all nodes
    # of the wrong list could be empty while another cluster exists, and would found a second one.
    overlap = len({*names} & {*(history.wrong_list or names)})
    losses = random.randrange(min(overlap, 3))
    for name in names:
        if random.random() < 0.8:  # the others start late
            history.start_randomly(name)
    fault_rate = random.choice([0.01, 0.03, 0.1])
    for _ in range(random.randrange(STEPS)):
        if random.random() < fault_rate:
            history.cause_fault(losses)
        history.step_randomly()
    history.settle()


def main(arguments: Sequence[str]) -> int:
    """Run the histories of many seeds, and print those that violate a property."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument('--seeds', type=int, default=1000, help='number of histories')
    parser.add_argument('--first', type=int, default=0, help='the first seed')
    parser.add_argument('--names', default='abc', help='the nodes, with one letter each')
    options = parser.parse_args(arguments)
    failed = 0
    for seed in range(options.first, options.first + options.seeds):
        try:
            run(seed, options.names)
        except Exception as error:  # noqa: BLE001 - any error is a finding
            failed += 1
            sys.stdout.write(f'seed {seed}: {type(error).__name__}: {error}\n')
    sys.stdout.write(f'{options.seeds} histories, {failed} failed\n')
    return bool(failed)


if __name__ == '__main__':
    sys.exit(main(sys.argv[1:]))
