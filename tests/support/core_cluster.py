"""`CoreCluster`: several Raft cores with a network between them. For a single core see `core`.

An incarnation is the id of a node's data. Here, the first one of node a is 'a1'. If the node loses
its data, it comes back with a new one, such as 'a2'.
"""

import itertools
from collections.abc import Mapping, Sequence
from typing import Any

from consensual.raft.core.configuration import Configuration
from consensual.raft.core.effects import HardState, Stored
from consensual.raft.core.events import RequestFailed
from consensual.raft.core.message_codec import decode_reply, decode_request, encode
from consensual.raft.core.messages import Reply, Request
from consensual.raft.core.state import Settings
from tests.support.core import Clock, Core
from tests.support.core_values import ELECTION_TIMEOUT, SETTINGS, stored


class CoreCluster:
    """Cores with a network whose links can be cut.

    If the link from a sender to a receiver is cut, requests are lost. If the opposite link is cut,
    the replies are lost. In both cases, the sender is told that its request failed.

    logs: the terms of the log entries of each node, by the node's name.
    voters: the names of the voters, one letter each; by default all nodes.
    terms: the current terms of nodes, by name, if they are later than that of the last entry.
    configurations: the configurations in all logs, by index, except for that of entry 1.
    commit_index: the commit index of all nodes at the beginning.
    cut: the links that are cut, as pairs of the names of a sender and a receiver.
    trace: all requests that were sent, in order.
    """

    def __init__(
        self,
        logs: Mapping[str, Sequence[int]],
        *,
        voters: str = '',
        terms: Mapping[str, int] | None = None,
        settings: Settings = SETTINGS,
        configurations: Mapping[int, Configuration] | None = None,
        commit_index: int = 0,
    ) -> None:
        self.clock = Clock()
        self.settings = settings
        self.cut: set[tuple[str, str]] = set()
        self.trace: list[Request] = []
        # The sender of each request that waits for its reply, and the request. The key is the name
        # of the receiver and the number of the call; see `Core.call`.
        self._unanswered: dict[tuple[str, int], tuple[Core, Request]] = {}
        self.cores: dict[str, Core] = {}
        for id_, log in logs.items():
            disk = stored(
                id_,
                log,
                term=(terms or {}).get(id_, 0),
                voters=voters or ''.join(logs),
                configurations=configurations,
            )
            self.cores[id_] = self._make_core(id_, disk, commit_index)

    def __getitem__(self, id_: str) -> Core:
        return self.cores[id_]

    def _make_core(self, id_: str, disk: Stored | None, commit_index: int = 0) -> Core:
        return Core(id_, disk, settings=self.settings, commit_index=commit_index, clock=self.clock)

    def add(self, ids: str) -> None:
        """Add new nodes, which have no data. Their incarnations are random, not 'a1'."""
        for id_ in ids:
            self.cores[id_] = self._make_core(id_, None)

    def restart(self, id_: str, *, is_disk_lost: bool = False) -> None:
        """Restart a node with its durable data.

        is_disk_lost: restart it without data instead, as its second incarnation.
        """
        disk = Stored(HardState(f'{id_}2')) if is_disk_lost else self.cores[id_].disk
        self.cores[id_] = self._make_core(id_, disk)

    def isolate(self, ids: str) -> None:
        """Cut all links between these nodes and the others."""
        for one, other in itertools.product(ids, self.cores.keys() - set(ids)):
            self.cut |= {(one, other), (other, one)}

    def heal(self) -> None:
        """Restore all links."""
        self.cut.clear()

    def settle(self) -> None:
        """Deliver messages until the cores send no more."""
        for _ in range(10_000):
            if not self._exchange():
                return
        raise AssertionError('the cores still send messages after 10,000 rounds')

    def _exchange(self) -> bool:
        """Deliver all requests and replies that were sent; return whether there were any."""
        requests = [(core, request) for core in self.cores.values() for request in core.drain()]
        for sender, request in requests:
            self._carry(sender, request)
        replies = [
            (key, reply)
            for key in self._unanswered
            if (reply := self.cores[key[0]].answers.pop(key[1], None)) is not None
        ]
        for key, reply in replies:
            self._carry_back(key[0], *self._unanswered.pop(key), reply)
        return bool(requests or replies)

    def _carry(self, sender: Core, request: Request) -> None:
        self.trace.append(request)
        receiver = request.route.receiver
        if (sender.id, receiver) in self.cut or receiver not in self.cores:
            return sender.step(RequestFailed(request))
        decoded = decode_request(request.kind, encode(request))
        call = self.cores[receiver].call(decoded)
        self._unanswered[receiver, call] = sender, request
        return None

    def _carry_back(self, receiver: str, sender: Core, request: Request, reply: Reply) -> None:
        if self.cores[sender.id] is not sender:  # the sender was restarted since its request
            return
        if (receiver, sender.id) in self.cut:
            sender.step(RequestFailed(request))
        else:
            sender.reply(request, decode_reply(request, encode(reply)))

    def run(self, seconds: float) -> None:
        """Let time pass. Each core times out at its deadline."""
        end = self.clock.now + seconds
        # A core without a deadline gets `end` instead, which is too late to time out.
        for _ in range(100_000):
            due = [core for core in self.cores.values() if (core.deadline or end) < end]
            if not due:
                break
            min(due, key=lambda core: core.deadline or end).time_out()
            self.settle()
        else:
            raise AssertionError('the cores have reached 100,000 deadlines in this time')
        self.clock.now = end

    def elect(self, id_: str) -> Core:
        """Let a node become the leader, and return it.

        Before it times out, two election timeouts pass without heartbeats, because voters refuse
        their votes while they have a live leader. If the node learns of a later term, it needs
        another attempt.
        """
        for _ in range(3):
            if self[id_].role != 'leader':
                self.clock.now += 2 * ELECTION_TIMEOUT
                self[id_].time_out()
                self.settle()
        assert self[id_].role == 'leader', self.cores
        return self[id_]

    @property
    def leader(self) -> Any:
        """The core that leads. There must be exactly one."""
        (leader,) = (core for core in self.cores.values() if core.role == 'leader')
        return leader

    def roles(self) -> dict[str, str]:
        """Return the role of each node, by name."""
        return {id_: core.role for id_, core in self.cores.items()}

    def voters(self, id_: str) -> str:
        """Return the names of the voters in the latest configuration of a node."""
        return ''.join(voter.id for voter in self[id_].state.configuration.voters)

    def all_sent(self, type_: Any, to: str) -> list[Any]:
        """Return all requests of a type that were ever sent to a node."""
        return [
            request
            for request in self.trace
            if isinstance(request, type_) and request.route.receiver == to
        ]
