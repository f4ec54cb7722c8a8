"""`Core`: a Raft core that a test drives step by step, with a clock and a storage.

Also functions that create logs, stored data and messages. For several connected cores see
`core_cluster`.

Nodes have one-letter names. An incarnation is the id of a node's data, and a node that lost them
gets a new one: the first incarnation of node a is 'a1', the second one is 'a2'.
"""

import itertools
from collections.abc import Mapping, Sequence
from random import Random
from typing import Any, Optional

from msgspec.structs import replace

from consensual.raft.core.configuration import Address, Configuration, Member
from consensual.raft.core.effects import Effects, HardState, Stored, Write
from consensual.raft.core.events import (
    DeadlineReached,
    Event,
    ReplyReceived,
    RequestReceived,
    WriteCompleted,
)
from consensual.raft.core.log import Command, Entry, Reconfiguration
from consensual.raft.core.messages import (
    Accepted,
    AppendEntries,
    AppendEntriesReply,
    ChangeMembership,
    Inquire,
    InquireReply,
    Propose,
    ReadIndex,
    Reply,
    Request,
    RequestPreVote,
    RequestVote,
    Route,
    TransferLeadership,
    VoteReply,
)
from consensual.raft.core.raft import Raft
from consensual.raft.core.roles import Leader
from consensual.raft.core.state import Settings, State

CLUSTER = 'cluster'
"""The id of the cluster in all tests."""

HEARTBEAT, ELECTION_TIMEOUT, ATTACH_TIMEOUT = 0.125, 0.5, 5.0
"""In seconds. After the attach timeout, a leader drops a new node that does not reply."""

SETTINGS = Settings(HEARTBEAT, ELECTION_TIMEOUT, ATTACH_TIMEOUT)


def address(id_: str) -> Address:
    """Return the address of a node."""
    return Address(id_, f'memory://{id_}')


def member(id_: str, life: int = 1) -> Member:
    """Return a node as a member. `life` is the number of its incarnation, from 1 on."""
    return Member(id_, f'memory://{id_}', f'{id_}{life}')


def configuration(voters: str, outgoing: str = '', learners: str = '') -> Configuration:
    """Return a configuration; each letter is the name of a node.

    outgoing: the voters of the old configuration, during joint consensus (§6).
    """
    return Configuration(
        tuple(map(member, voters)),
        outgoing=tuple(map(member, outgoing)),
        learners=tuple(map(member, learners)),
    )


def route(sender: str, receiver: str) -> Route:
    """Return the route from one node to another, both in their first incarnation."""
    return Route(CLUSTER, sender, f'{sender}1', receiver, f'{receiver}1')


def command(text: str, sequence: int = 0) -> Command:
    """Return a command. Its parameters are the text as JSON, so in quotes."""
    return Command(
        session=1, sequence=sequence, lowest_pending=0, action='act', parameters=f'"{text}"'
    )


def log_of(
    terms: Sequence[int],
    voters: str = 'abc',
    configurations: Optional[Mapping[int, Configuration]] = None,
) -> list[Entry]:
    """Return a log whose entries have these terms.

    Entry 1 is a configuration. The others are commands, unless `configurations` has their index.

    voters: the voters of the configuration at index 1.
    configurations: further configurations, by index.

    Entries with the same index and term are equal in all logs, as Raft guarantees (§5.3).
    """
    by_index = {1: configuration(voters), **(configurations or {})}
    return [
        Entry(
            term=term,
            time=0.0,
            payload=Reconfiguration(by_index[index], request=f'change {index}')
            if index in by_index
            else command(f'{term}.{index}'),
        )
        for index, term in enumerate(terms, 1)
    ]


def stored(
    id_: str,
    terms: Sequence[int] = (1,),
    *,
    term: int = 0,
    voted_for: str = '',
    voters: str = 'abc',
    configurations: Optional[Mapping[int, Configuration]] = None,
) -> Stored:
    """Return the stored data of a member in its first incarnation.

    terms, voters, configurations: see `log_of`.
    term: the current term, if it is later than that of the last entry.
    """
    return Stored(
        HardState(
            f'{id_}1',
            cluster_id=CLUSTER,
            is_attached=True,
            current_term=max(term, *terms, 0),  # the 0 is for an empty log: max() needs two numbers
            voted_for=voted_for,
            voted_incarnation=f'{voted_for}1' if voted_for else '',
        ),
        log_of(terms, voters=voters, configurations=configurations),
    )


def append_entries(
    receiver: str = 'a',
    *,
    term: int,
    prev: tuple[int, int],
    entries: Sequence[Entry] = (),
    commit: int = 0,
    number: int = 1,
    sender: str = 'b',
    time: float = 0.0,
) -> AppendEntries:
    """Return AppendEntries, by default from node b to node a.

    prev: the index and the term of the previous entry.
    commit: the leader's commit index.
    number: the number of the message, which the reply repeats.
    time: the leader's time.
    """
    return AppendEntries(
        route(sender, receiver), term, number, *prev, list(entries), commit, leader_time=time
    )


def request_vote(
    receiver: str = 'a',
    *,
    term: int,
    last: tuple[int, int],
    sender: str = 'b',
    position: tuple[int, int] = (1, 1),
    is_transfer: bool = False,
) -> RequestVote:
    """Return RequestVote, by default from node b to node a.

    last: the index and the term of the candidate's last entry.
    position: the term and the index of the candidate's latest configuration.
    is_transfer: the leader asked the candidate to take over.
    """
    return RequestVote(route(sender, receiver), term, *last, *position, is_transfer)


def request_pre_vote(
    receiver: str = 'a',
    *,
    term: int,
    last: tuple[int, int],
    sender: str = 'b',
    position: tuple[int, int] = (1, 1),
) -> RequestPreVote:
    """Return RequestPreVote, of the first round of pre-votes; see `request_vote`."""
    return RequestPreVote(route(sender, receiver), term, 1, *last, *position)


def acknowledge(request: AppendEntries) -> AppendEntriesReply:
    """Return a follower's successful reply."""
    return AppendEntriesReply(
        request.route.reply_route(), term=request.term, number=request.number, success=True
    )


def reject(request: AppendEntries, hint: tuple[int, int], term: int = 0) -> AppendEntriesReply:
    """Return a follower's rejection.

    hint: the index and the term of the follower's last entry that may agree with the leader's log.
    term: the follower's term; by default that of the request.
    """
    return AppendEntriesReply(
        request.route.reply_route(), term or request.term, request.number, False, *hint
    )


def vote(request: RequestVote | RequestPreVote, granted: bool = True, term: int = 0) -> VoteReply:
    """Return a voter's reply.

    term: the voter's term; by default the present term of the node that sent the request.
    """
    # RequestPreVote contains the term that the node would enter, which is the next one.
    present_term = request.term if isinstance(request, RequestVote) else request.term - 1
    return VoteReply(request.route.reply_route(), term=term or present_term, granted=granted)


class Clock:
    """The time of a test, in seconds."""

    def __init__(self) -> None:
        self.now = 100.0  # any value: a monotonic clock does not begin at 0


class Core:
    """One core, with the parts of a driver that tests need: it carries out the core's effects.

    is_disk_slow: writes are durable only after a call of `persist`. Otherwise, they are durable
        immediately.
    disk: the durable data, which a restarted node would load; None if nothing was written.
    write: the write that is not durable yet; None if there is none.
    requests: the requests that the core has sent; `drain` and `sent` remove them.
    answers: the replies of the core, by the numbers that `call` returned.
    applied: the committed entries, each with its index.
    notices: the texts of the core's messages for the program's log.
    resets: how often the core has asked to erase the state machine.
    deadline: when the core wants to get `DeadlineReached`; None for never.
    """

    def __init__(
        self,
        id_: str,
        disk: Optional[Stored] = None,
        *,
        settings: Settings = SETTINGS,
        commit_index: int = 0,
        clock: Optional[Clock] = None,
        is_disk_slow: bool = False,
        seed: str = '',
    ) -> None:
        self.id = id_
        self.clock = clock or Clock()
        self.disk = disk
        self.is_disk_slow = is_disk_slow
        self.write: Optional[Write] = None
        self.requests: list[Request] = []
        self.answers: dict[int, Reply] = {}
        self.applied: list[tuple[int, Entry]] = []
        self.notices: list[str] = []
        self.resets = 0
        self.deadline: Optional[float] = None
        self._calls = itertools.count(1)
        self.raft = Raft(
            address(id_),
            settings=settings,
            random=Random(seed or id_),
            stored=disk,
            commit_index=commit_index,
            now=self.clock.now,
        )
        self.carry_out_effects()

    def __repr__(self) -> str:
        return f'Core({self.raft!r})'

    @property
    def state(self) -> State:
        """The state of the core. Tests only read it."""
        return self.raft.state

    @property
    def role(self) -> str:
        """The name of the role."""
        return self.state.role.name

    @property
    def leader(self) -> Leader:
        """The state that only a leader has. The core must be the leader."""
        assert isinstance(self.state.role, Leader), self
        return self.state.role

    @property
    def terms(self) -> list[int]:
        """The terms of the log's entries."""
        return [entry.term for entry in self.entries]

    @property
    def entries(self) -> list[Entry]:
        """The log."""
        return self.state.log.entries(1, self.state.log.last_index)

    def step(self, *events: Event) -> None:
        """Let the core process some events, then carry out all effects."""
        for event in events:
            self.raft.step(event, self.clock.now)
        self.carry_out_effects()

    def carry_out_effects(self) -> None:
        """Take the core's effects and carry them out, as a driver would."""
        effects = self.raft.take_effects(self.clock.now)
        self.requests += effects.requests
        self.answers.update(effects.replies)
        self.notices += [notice.text for notice in effects.log_messages]
        self.apply(effects)
        self.deadline = effects.deadline
        if effects.write is not None:
            self.write = effects.write
            if not self.is_disk_slow:
                self.persist()

    def apply(self, effects: Effects) -> None:
        """Carry out the effects on the state machine."""
        self.resets += effects.reset
        self.applied += enumerate(effects.committed, effects.first_committed_index)

    def persist(self) -> None:
        """Make the pending write durable, and report that to the core."""
        write, self.write = self.write, None
        assert write is not None, 'nothing is being written'
        self.store(write)
        self.step(WriteCompleted(write.number))

    def store(self, write: Write) -> None:
        """Change `disk` by a write."""
        hard_state = write.hard_state or (self.disk and self.disk.hard_state)
        assert hard_state is not None
        entries = list(self.disk.entries) if self.disk else []
        if write.first_index is not None:
            entries[write.first_index - 1 :] = write.entries
        self.disk = Stored(hard_state, entries)

    def call(self, request: Request) -> int:
        """Deliver a request to the core; return the number of the call, for `answers`."""
        call = next(self._calls)
        self.step(RequestReceived(call=call, request=request))
        return call

    def ask(self, request: Request) -> Optional[Reply]:
        """Deliver a request to the core; return the reply, or None if there is none yet."""
        return self.answers.pop(self.call(request), None)

    def reply(self, request: Request, reply: Reply) -> None:
        """Deliver the reply to a request that this core has sent."""
        self.step(ReplyReceived(request, reply))

    def drain(self, type_: Any = object, to: str = '') -> list[Any]:
        """Remove and return the requests of that class that the core has sent to that node."""
        taken: list[Request] = []
        requests, self.requests = self.requests, []
        for request in requests:
            is_taken = isinstance(request, type_) and request.route.receiver.startswith(to)
            (taken if is_taken else self.requests).append(request)
        return taken

    def sent(self, type_: Any, to: str) -> Any:
        """Remove and return a request that the core has sent; see `drain`. Only one may match."""
        (request,) = self.drain(type_, to)
        return request

    def time_out(self) -> None:
        """Advance the clock to the core's deadline, and report `DeadlineReached`.

        The core may extend the deadline instead of timing out, for example because it notices the
        deadline late; see `election.postpone_after_stall`. Then do the same with the new deadline.
        """
        assert self.deadline is not None, self
        role = self.state.role
        self.clock.now = max(self.clock.now, self.deadline)
        self.step(DeadlineReached())
        if self.state.role is role and role.name != 'leader' and self.deadline is not None:
            self.clock.now = max(self.clock.now, self.deadline)
            self.step(DeadlineReached())

    def become_candidate(self) -> 'Core':
        """Let the core time out and get all pre-votes; return the core.

        If it is the only voter, it is the leader at once.
        """
        self.time_out()
        for request in self.drain(RequestPreVote):
            self.reply(request, vote(request))
        assert self.role in ('candidate', 'leader'), self
        return self

    def win(self, *voters: str) -> 'Core':
        """Let the core time out and get the votes of `voters`; return the core.

        Together with its own vote, they must be a majority.
        """
        self.become_candidate()
        for request in self.drain(RequestVote):
            if request.route.receiver in voters:
                self.reply(request, vote(request))
        assert self.role == 'leader', self
        return self

    def acknowledge_all(self, *followers: str) -> None:
        """Let these followers acknowledge all AppendEntries, until the leader sends no more."""
        for _ in range(1000):
            requests = [item for id_ in followers for item in self.drain(AppendEntries, id_)]
            if not requests:
                return
            for request in requests:
                self.reply(request, acknowledge(request))
        raise AssertionError('the leader still sends AppendEntries after 1000 rounds')

    def send_heartbeats(self, seconds: float, *followers: str) -> None:
        """Let the leader send heartbeats for some time, but at least one.

        followers: those that acknowledge everything. The others do not reply.
        """
        begun = self.clock.now
        while True:
            self.time_out()
            self.acknowledge_all(*followers)
            if self.clock.now >= begun + seconds:
                return

    def propose(self, *texts: str) -> Optional[Reply]:
        """Propose commands, as a caller of this node does."""
        return self.ask(Propose(self.to_itself(), [command(text) for text in texts]))

    def to_itself(self) -> Route:
        """Return the route of requests from this node to itself, which its callers make."""
        return self.state.route_to(self.state.me)

    def read(self) -> int:
        """Ask for a read index; return the number of the call."""
        return self.call(ReadIndex(self.to_itself()))

    def transfer(self, target: str = '') -> Optional[Reply]:
        """Ask for a transfer of leadership to the target; '' lets the leader choose."""
        return self.ask(TransferLeadership(self.to_itself(), target=target))

    def attach(self, ids: str, request: str = 'attach') -> Optional[Reply]:
        """Ask for nodes to be attached. `request` is the id of this membership change."""
        return self.ask(ChangeMembership(self.to_itself(), request, attach=[*map(address, ids)]))

    def detach(self, ids: str, request: str = 'detach') -> Optional[Reply]:
        """Ask for nodes to be detached. `request` is the id of this membership change."""
        return self.ask(ChangeMembership(self.to_itself(), request, detach=[*ids]))

    def answer_inquire(self, id_: str, life: int = 1, **fields: Any) -> None:
        """Let a node answer the leader's Inquire. `life` is the number of its incarnation.

        fields: of the reply. By default, it says that the node is empty.
        """
        request = self.sent(Inquire, id_)
        back = replace(request.route.reply_route(), sender_incarnation=f'{id_}{life}')
        self.reply(request, InquireReply(back, **{'is_empty': True, **fields}))

    def begin_to_detach(self, ids: str, request: str = 'detach') -> None:
        """Ask for nodes to be detached, and let the others acknowledge that they have the log."""
        count = len(self.requests)
        assert isinstance(self.detach(ids, request), Accepted)
        for message in self.requests[count:]:
            if isinstance(message, AppendEntries) and message.route.receiver not in ids:
                self.requests.remove(message)
                self.reply(message, acknowledge(message))


def follower_core(
    terms: Sequence[int] = (1,),
    *,
    id_: str = 'a',
    commit_index: int = 0,
    is_disk_slow: bool = False,
    settings: Settings = SETTINGS,
    **options: Any,
) -> Core:
    """Return a follower, by default core a of a cluster of a, b and c, with a log of these terms.

    options: keyword arguments of `stored`.
    """
    return Core(
        id_,
        stored(id_, terms, **options),
        commit_index=commit_index,
        is_disk_slow=is_disk_slow,
        settings=settings,
    )


def leader_core(terms: Sequence[int] = (1,), *, voters: str = 'abc', **options: Any) -> Core:
    """Return core a as a leader that all others elected. They have not acknowledged any entry yet.

    options: see `follower_core`.
    """
    core = follower_core(terms, voters=voters, **options)
    return core.win(*[id_ for id_ in voters if id_ != core.id])


def settled_leader(voters: str = 'abc') -> Core:
    """Return core a as a leader whose no-op is committed and acknowledged by all others."""
    core = leader_core([1], voters=voters)
    core.acknowledge_all(*voters[1:])
    return core
