"""`Story`: a scripted run of four simulated nodes, one of which may crash at a chosen write.

The script creates a cluster, submits commands, changes the members and the leader, and loses a
disk. It repeats each request until the cluster is in the wanted state.
"""

from collections.abc import Callable
from typing import Any

from msgspec import Struct

from consensual.raft import ConsensualError, NodeStatus
from consensual.testing import Call, ProcessCrashed, Simulation, settle
from consensual.testing.invariants.liveness import state_of
from consensual.testing.simulation.node import SimulatedNode
from tests.support.processes.summarising_ledger import SummarisingLedger, numbers_of

SEED = 1
WRITE_TIME = 0.002
"""The longest time of a disk write, in seconds."""

SNAPSHOT_EVERY = 8
"""Entries. There are few, so that the leader sends a snapshot to new nodes."""

TIMEOUT = 60.0
"""Seconds for which a request is repeated.

A crash may interrupt the attachment of a node. It can then be attached again only after the attach
timeout, so this time must be longer.
"""

PAUSE = 0.05
"""Seconds between two checks of a condition."""


class Boundary(Struct, frozen=True):
    """The write at which a node crashes.

    name: the name of the node.
    life: 1 from the first start of the node to its end, 2 after its restart, and so on.
    number: the number of the write in this life, from 1.
    is_durable: whether the disk contains the write after the crash.
    delay: seconds from the start of the write to the crash. Messages that the node sends during
        the write are lost if it is 0.
    downtime: seconds from the crash to the restart.
    """

    name: str
    life: int
    number: int
    is_durable: bool = False
    delay: float = 0.0
    downtime: float = 0.3


class Story:
    """One run of the script.

    boundary: the write at which a node crashes, if any.
    role_at_crash: the role of this node when it crashed, see `role_of`; None if it did not.
    submitted: how many commands were submitted: the numbers from 1 on.
    acknowledged: the commands that were acknowledged.
    restored: the nodes that restored a snapshot in their last life.
    """

    def __init__(self, boundary: Boundary | None = None) -> None:
        self.simulation = Simulation(
            SummarisingLedger,
            seed=SEED,
            write_time=WRITE_TIME,
            snapshot_every=SNAPSHOT_EVERY,
            is_traced=False,
        )
        self.boundary = boundary
        self.role_at_crash: str | None = None
        self.submitted = 0
        self.acknowledged: list[int] = []
        self.restored: list[str] = []

    def play(self) -> None:
        """Run the script, and check all invariants and commands. Raises `AssertionError`."""
        with self.simulation:
            for name in 'n1', 'n2', 'n3', 'n4':
                self._schedule_crash(self.simulation.add(name))
            self._run_script()
            self._restart_all()
            settle(self.simulation)
            self._check_commands()
            self.restored = [node.name for node in self.simulation if node.machine.restored]

    # the script

    def _run_script(self) -> None:
        self._create_cluster()
        self._put('n1', 'n3')
        self._wait_until(self._is_led_by('n2'), lambda node: node.transfer_leadership('n2'))
        self._put('n3')
        self._take_snapshot()
        self._wait_until(
            self._are_voters('n1', 'n2', 'n3', 'n4'), lambda node: node.attach_nodes('n4')
        )
        self._crash_the_leader()
        self._wait_until(self._are_voters('n2', 'n3', 'n4'), lambda node: node.detach_nodes('n1'))
        self._reset('n1')
        self._lose_the_disk('n3')
        self._put('n3')
        self._read()

    def _create_cluster(self) -> None:
        def is_founded() -> bool:
            return any(node.status.cluster_id for node in self.simulation.running)

        self._wait_until(is_founded, SimulatedNode.solo, 'n1')
        self._wait_until(
            self._are_voters('n1', 'n2', 'n3'), lambda node: node.attach_nodes('n2', 'n3')
        )

    def _crash_the_leader(self) -> None:
        """Crash the leader, submit commands to the others, and restart it."""
        leader = self.simulation.leader
        if leader is None:
            return
        leader.crash()
        self._put('n1', 'n3')
        self._restart(leader)

    def _take_snapshot(self) -> None:
        if self.simulation.leader is not None:
            _outcome(self.simulation.leader.take_snapshot())

    def _lose_the_disk(self, name: str) -> None:
        """Restart a member with an empty disk; wait until the leader has re-admitted it."""
        self.simulation[name].restart(with_disk=False)
        self._schedule_crash(self.simulation[name])
        self._wait_until(self._are_voters('n2', 'n3', 'n4'))

    def _reset(self, name: str) -> None:
        """Reset a removed node, after it has stored that it was removed."""
        node = self.simulation[name]
        self.simulation.run(0.1)

        def is_empty() -> bool:
            return node.is_running and node.status.last_index == 0

        self._wait_until(is_empty, SimulatedNode.reset, name)

    def _put(self, *names: str) -> None:
        """Submit a command to each of these nodes that is running, at the same time."""
        calls = {}
        for name in names:
            if self.simulation[name].is_running:
                self.submitted += 1
                call = self.simulation[name].execute('put', self.submitted)
                calls[self.submitted] = call
        for number, call in calls.items():
            if _outcome(call):
                self.acknowledged.append(number)

    def _read(self) -> None:
        """Read the number of commands from every node. A read may fail."""
        calls = [node.query('count') for node in self.simulation.running]
        for call in calls:
            if _outcome(call):
                assert call.result() >= len(self.acknowledged)

    def _restart_all(self) -> None:
        """Wait until all nodes run, also one that crashed at the last write."""
        self.simulation.run(0.2)
        self._wait_until(lambda: len(self.simulation.running) == 4)

    # requests

    def _wait_until(
        self,
        condition: Callable[[], bool],
        request: Callable[[SimulatedNode], Call[Any]] | None = None,
        name: str = '',
    ) -> None:
        """Wait until a condition holds.

        request: repeated until then, if given.
        name: the node that gets the request; by default, any running member.
        """
        end = self.simulation.now + TIMEOUT
        while not condition():
            assert self.simulation.now < end, (
                f'the condition does not hold after {TIMEOUT:g} s: {[*self.simulation]}'
            )
            for node in self.simulation.running if request is not None else ():
                if node.name == name or (not name and node.status.role != 'detached'):
                    _outcome(request(node))
                    break
            self.simulation.run(PAUSE)

    def _are_voters(self, *names: str) -> Callable[[], bool]:
        """Return a condition: exactly these nodes are the voters of a stable configuration."""
        nodes = [self.simulation[name] for name in names]

        def are_voters() -> bool:
            leader, states = self.simulation.leader, [node.state for node in nodes]
            if leader is None or not leader.status.stable or None in states:
                return False
            voters = state_of(leader).configuration.voters
            return {*voters} == {state.me for state in states if state is not None}

        return are_voters

    def _is_led_by(self, name: str) -> Callable[[], bool]:
        return lambda: self.simulation.leader is self.simulation[name]

    # the crash

    def _schedule_crash(self, node: SimulatedNode) -> None:
        """Schedule the crash at the boundary if it is in the present life of this node."""
        at = self.boundary
        if at is None or (node.name, node.lives) != (at.name, at.life):
            return
        life = node.life

        def end() -> None:
            if node.is_up and node.life is life:
                node.crash()
                self.simulation.timeline.call_later(at.downtime, self._restart, node)

        def crash() -> None:
            if not (node.is_up and node.life is life):
                return
            self.role_at_crash = role_of(node.status)
            if not at.delay:
                return end()
            node.resume()  # so that its messages are sent during the write
            self.simulation.timeline.call_later(at.delay, end)

        node.disk.crash_at_write(at.number, crash, is_durable=at.is_durable)

    def _restart(self, node: SimulatedNode) -> None:
        if not node.is_up:
            node.restart()
            self._schedule_crash(node)

    # checks

    def _check_commands(self) -> None:
        """Check that each member has applied all acknowledged commands, and none of them twice."""
        members = [node for node in self.simulation if state_of(node).is_attached]
        assert len(members) == 3, members
        for node in members:
            applied = numbers_of(node.machine.runs)
            lost = {*self.acknowledged} - applied
            assert not lost, f'{node.name} has lost the acknowledged commands {lost}'
            assert not node.machine.twice, f'{node.name} applied {node.machine.twice} twice'
            assert applied <= {*range(1, self.submitted + 1)}


def _outcome(call: Call[Any]) -> bool:
    """Wait for the end of a call; return whether it did not raise an error."""
    try:
        call.result()
    except (ProcessCrashed, ConsensualError):
        return False
    return True


def role_of(status: NodeStatus) -> str:
    """Return the role of a node, or a more exact name: removed, newcomer, learner or founder."""
    if status.role == 'detached':
        return 'removed' if status.last_index else 'newcomer'
    if status.url in status.learners:
        return 'learner'
    if status.role == 'leader' and status.voters == (status.url,):
        return 'founder'
    return status.role
