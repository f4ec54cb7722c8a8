"""Settings, members, logs, stored data and messages for tests of the core.

Nodes have one-letter names. An incarnation is the id of a node's data, and a node that lost them
gets a new one: the first incarnation of node a is 'a1', the second one is 'a2'.
"""

from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from consensual.raft.core.configuration import Address, Configuration, Member
from consensual.raft.core.effects import HardState, Stored, write_origin
from consensual.raft.core.log import Command, Entry, Reconfiguration
from consensual.raft.core.messages import (
    AppendEntries,
    AppendEntriesReply,
    RequestPreVote,
    RequestVote,
    Route,
    VoteReply,
)
from consensual.raft.core.state import Settings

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


def configuration(
    voters: str, outgoing: str = '', learners: str = '', replicas: Sequence[str] = ''
) -> Configuration:
    """Return a configuration; each letter is the name of a node.

    outgoing: the voters of the old configuration, during joint consensus (§6).
    """
    return Configuration(
        tuple(map(member, voters)),
        outgoing=tuple(map(member, outgoing)),
        learners=tuple(map(member, learners)),
        replicas=tuple(map(member, replicas)),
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
    configurations: Mapping[int, Configuration] | None = None,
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


def with_origin(hard_state: HardState, origin: float) -> HardState:
    """Return the hard state of a node whose cluster's clock showed 0 at that Unix time."""
    text = write_origin(origin, hard_state.current_term, hard_state.incarnation)
    return replace(hard_state, clock_origin=text)


def stored(
    id_: str,
    terms: Sequence[int] = (1,),
    *,
    term: int = 0,
    voted_for: str = '',
    voters: str = 'abc',
    configurations: Mapping[int, Configuration] | None = None,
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
