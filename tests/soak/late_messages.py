"""`LateMessages`: delays single messages until after a change of leader.

`LinkConditions.delay` slows down all messages of a link, by a bounded time. So it hardly ever lets
one message overtake another across an election, while the cluster works normally.
"""

from collections.abc import Callable, Iterator
from random import Random

from msgspec import Struct

from consensual.raft import MessageKind
from consensual.raft.sansio import Leader
from consensual.testing.simulation.network import Exchange, Link
from consensual.testing.simulation.node import SimulatedNode
from consensual.testing.simulation.simulation import Simulation

POLL_INTERVAL = 0.02
"""Seconds between two checks of who leads."""

FREQUENT = MessageKind.APPEND_ENTRIES, MessageKind.INSTALL_SNAPSHOT
"""These are most of the messages. They are late with a tenth of the probability."""


class _Held(Struct, frozen=True):
    """A message that waits for a leader of a term after `term`; for `receiver`, if that is set."""

    term: int
    receiver: str | None
    deliver: Callable[[], None]


class LateMessages:
    """Holds back random requests and replies of a watched simulation, until `stop` is called.

    A message arrives soon after a later term has a leader. A request to the leader waits until the
    same node leads again, because a follower would only reject it.

    probability: that a message is held back.
    senders: the names of nodes all of whose requests are held back.
    """

    def __init__(self, simulation: Simulation, random: Random, probability: float) -> None:
        self.senders: set[str] = set()
        self._simulation = simulation
        self._random = random
        self._probability = probability
        self._held: list[_Held] = []
        self._term = 0  # the latest one that is known to have had a leader
        self._is_stopped = False
        simulation.network.intercept = self._intercept
        self._poll()

    def stop(self) -> None:
        """Deliver all messages that are held back, and hold back no more."""
        self._is_stopped = True
        self._simulation.network.intercept = None
        self._release(lambda _: True)

    def replace_leader_by_itself(self, submit: Callable[[SimulatedNode], None]) -> None:
        """Let the leader lose its latest entries and lead again, while a follower sends commands.

        The leader accepts the first commands, and loses them. The next ones are late, and reach its
        log before the follower can send the lost ones again. Other faults may spoil any step.

        submit: submits some commands on a node.
        """
        self._continue(self._replace_leader(submit))

    def _continue(self, steps: Iterator[float]) -> None:
        if not self._is_stopped and (pause := next(steps, None)) is not None:
            self._simulation.timeline.call_later(pause, self._continue, steps)

    def _replace_leader(self, submit: Callable[[SimulatedNode], None]) -> Iterator[float]:
        """Yield the seconds between the steps of `replace_leader_by_itself`."""
        simulation = self._simulation
        random = self._random
        leader = simulation.leader
        if leader is None:
            return
        voters = leader.status.voters
        followers = [
            node for node in simulation.running if node.url in voters and node is not leader
        ]
        if not followers:
            return
        follower = random.choice(followers)
        simulation.world.note(
            f'{leader.name} will be re-elected and then receive delayed requests from '
            f'{follower.name}'
        )
        submit(follower)  # so that it has a session
        yield 0.1
        if self.senders or simulation.leader is not leader:
            return
        self.senders = {leader.name}
        leader.disk.stall(0.1)
        submit(follower)
        yield 0.03
        self.senders.add(follower.name)
        submit(follower)
        yield 0.03
        self.senders.remove(leader.name)
        if leader.is_running:
            leader.restart()
        for _ in range(20):
            yield 0.2
            if (successor := simulation.leader) is leader:
                break
            if successor is not None:
                successor.transfer_leadership(leader.name)
        yield random.uniform(0.0, 1.0)
        submit(follower)
        self.senders = set()

    def _intercept(self, link: Link, exchange: Exchange, deliver: Callable[[], None]) -> bool:
        sender, receiver = link
        is_request = sender == exchange.source
        probability = self._probability / (10 if exchange.kind in FREQUENT else 1)
        if not (is_request and sender in self.senders) and self._random.random() >= probability:
            return False
        is_for_leader = is_request and self._find_leader() == receiver
        self._held.append(_Held(self._term, receiver if is_for_leader else None, deliver))
        return True

    def _find_leader(self) -> str | None:
        """Return the name of the leader of the latest term, if it still leads. Updates `_term`."""
        name = None
        for node in self._simulation:
            state = node.state
            if (
                state is not None
                and type(state.role) is Leader
                and state.current_term >= self._term
            ):
                name = node.name
                self._term = state.current_term
        return name

    def _poll(self) -> None:
        if self._is_stopped:
            return
        if (leader := self._find_leader()) is not None:
            self._release(lambda held: held.term < self._term and held.receiver in (None, leader))
        self._simulation.timeline.call_later(POLL_INTERVAL, self._poll)

    def _release(self, is_due: Callable[[_Held], bool]) -> None:
        """Deliver these messages, in a random order."""
        held, self._held = self._held, []
        for message in held:
            if is_due(message):
                self._simulation.timeline.call_later(self._random.uniform(0, 0.05), message.deliver)
            else:
                self._held.append(message)
