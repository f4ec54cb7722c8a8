"""`SnapshotCore` and `SnapshotCluster`: cores that take and install snapshots.

The state machine is a list of the texts of all commands, and a snapshot contains this list as JSON.
A snapshot is sent in pieces, one InstallSnapshot each.
"""

import json
from collections.abc import Callable, Sequence
from typing import Any
from zlib import crc32

from msgspec.structs import replace

from consensual.raft.core.configuration import Configuration
from consensual.raft.core.effects import Effects, HardState, Snapshot, Stored, Write
from consensual.raft.core.events import RequestFailed, SnapshotTaken
from consensual.raft.core.log import Command, Entry, Reconfiguration
from consensual.raft.core.messages import (
    AppendEntries,
    InstallSnapshot,
    InstallSnapshotReply,
    Request,
)
from consensual.raft.core.state import Settings
from consensual.storage.memory import StoredState
from tests.support.core import Core
from tests.support.core_cluster import CoreCluster
from tests.support.core_values import (
    ATTACH_TIMEOUT,
    ELECTION_TIMEOUT,
    HEARTBEAT,
    command,
    configuration,
    log_of,
    reject,
    route,
    stored,
)

EVERY, CHUNK, WINDOW = 4, 16, 3
"""The settings `snapshot_every`, `chunk_limit` (in bytes) and `chunks_in_flight`."""

SMALL = Settings(
    HEARTBEAT,
    ELECTION_TIMEOUT,
    ATTACH_TIMEOUT,
    snapshot_every=EVERY,
    chunk_limit=CHUNK,
    chunks_in_flight=WINDOW,
)
"""Settings with which a short log is compacted, and a small snapshot is sent in many pieces."""

TEN = [f'{number}' for number in range(10)]
"""Ten commands. After the first configuration and the leader's no-op, they end at index 12."""


def text_of(entry: Entry) -> str | None:
    """Return the text that the entry adds to the state, in quotes; None if it is not a command."""
    return entry.payload.parameters if isinstance(entry.payload, Command) else None


def snapshot_of(
    texts: Sequence[str] = (),
    *,
    index: int,
    term: int = 1,
    time: float = 0.0,
    voters: str = 'abc',
    position: tuple[int, int] = (1, 1),
    change: Configuration | None = None,
) -> Snapshot:
    """Return a snapshot that contains these texts.

    index, term, time: of the last entry that it covers.
    position: the index and the term of the latest configuration that it covers.
    voters: the names of the voters in that configuration.
    change: that configuration itself, if it does not only have voters.
    """
    data = json.dumps([*texts]).encode()
    reconfiguration = Reconfiguration(
        change or configuration(voters), request=f'change {position[0]}'
    )
    return Snapshot(index, term, time, *position, reconfiguration, data, crc32(data))


def stored_with(
    id_: str,
    snapshot: Snapshot,
    entries: Sequence[Entry] = (),
    *,
    first_index: int | None = None,
    term: int = 0,
) -> Stored:
    """Return the stored data of a member, with a snapshot and the log after it.

    first_index: the index of the first entry; by default the one after the snapshot.
    term: the current term, if it is later than that of the last entry.
    """
    first = snapshot.index + 1 if first_index is None else first_index
    latest = max([snapshot.term, term, *(entry.term for entry in entries)])
    return Stored(
        HardState(f'{id_}1', cluster_id='cluster', is_attached=True, current_term=latest),
        [*entries],
        snapshot=snapshot,
        first_index=first,
    )


def pieces_of(
    snapshot: Snapshot,
    *,
    term: int,
    receiver: str = 'a',
    sender: str = 'b',
    size: int = CHUNK,
    number: int = 1,
) -> list[InstallSnapshot]:
    """Return the messages that send a snapshot in pieces.

    size: the maximum number of bytes in each piece.
    number: the number of the first message; the others follow.
    """
    offsets = range(0, len(snapshot.data), size)
    return [
        InstallSnapshot(
            route(sender, receiver),
            term=term,
            number=number + position,
            last_index=snapshot.index,
            last_term=snapshot.term,
            last_time=snapshot.time,
            configuration_index=snapshot.configuration_index,
            configuration_term=snapshot.configuration_term,
            configuration=snapshot.configuration,
            size=len(snapshot.data),
            checksum=snapshot.checksum,
            offset=offset,
            data=snapshot.data[offset : offset + size],
            data_checksum=crc32(snapshot.data[offset : offset + size]),
        )
        for position, offset in enumerate(offsets)
    ]


def answer_piece(
    request: InstallSnapshot, received: int, *, is_installed: bool = False, term: int = 0
) -> InstallSnapshotReply:
    """Return a follower's reply to a piece; `received` is how many bytes it has."""
    return InstallSnapshotReply(
        request.route.reply_route(),
        term=term or request.term,
        number=request.number,
        received=received,
        is_installed=is_installed,
    )


class SnapshotCore(Core):
    """Core with a state machine, which can take and restore snapshots.

    texts: the state of the state machine: the texts of all commands, in order.
    restored: the snapshots that were restored.
    writes: all durable writes, in order.
    applied_index: the index of the last entry that `texts` contains.
    contents: the contents of the storage.
    """

    def __init__(self, id_: str, disk: Stored | None = None, **options: Any) -> None:
        self.texts: list[str] = []
        self.restored: list[Snapshot] = []
        self.writes: list[Write] = []
        # The core does not report the entries up to there as committed again.
        self.applied_index: int = options.get('commit_index', 0)
        self.contents = StoredState()
        if disk is not None:
            first = disk.first_index
            self.contents.apply(
                Write(
                    number=0,
                    hard_state=disk.hard_state,
                    first_index=first,
                    entries=disk.entries,
                    snapshot=disk.snapshot,
                    log_start=first,
                )
            )
        super().__init__(id_, disk, **{'settings': SMALL, **options})

    @property
    def entries(self) -> list[Entry]:
        """The log entries that were not compacted away."""
        log = self.state.log
        return log.entries(log.first_index, log.last_index)

    def apply(self, effects: Effects) -> None:
        """Carry out the effects on the state machine, in the order that `Effects` requires."""
        super().apply(effects)
        if effects.reset:
            self.texts, self.applied_index = [], 0
        if effects.restore_snapshot is not None:
            self.restored.append(effects.restore_snapshot)
            self.texts = json.loads(effects.restore_snapshot.data)
            self.applied_index = effects.restore_snapshot.index
        if effects.committed:
            assert effects.first_committed_index == self.applied_index + 1, self
            self.texts += [text for entry in effects.committed if (text := text_of(entry))]
            self.applied_index += len(effects.committed)

    def store(self, write: Write) -> None:
        """Change `disk` by a write, which may contain a snapshot."""
        self.writes.append(write)
        self.contents.apply(write)
        self.disk = self.contents.stored()

    def capture(self, padding: int = 0) -> SnapshotTaken:
        """Return the event with which a driver passes a snapshot of the present state to the core.

        padding: how many spaces to add to the data, which do not change the state.
        """
        data = json.dumps(self.texts).encode() + b' ' * padding
        return SnapshotTaken(
            self.state.incarnation, index=self.applied_index, data=data, checksum=crc32(data)
        )

    def compact(self, padding: int = 0) -> Snapshot:
        """Take a snapshot of the present state and return it; for `padding` see `capture`."""
        self.step(self.capture(padding))
        assert self.state.snapshot is not None
        return self.state.snapshot


def snapshot_follower(
    count: int, *, size: int = 0, settings: Settings = SMALL, commit: int = -1
) -> SnapshotCore:
    """Return core a as a follower.

    count: the number of its log entries. The first one is a configuration, the others are commands.
    size: the number of characters in each command.
    commit: the commit index; by default all entries are committed.
    """
    entries = log_of([1])
    entries += [
        Entry(term=1, time=0.0, payload=command('x' * size, number)) for number in range(count - 1)
    ]
    disk = replace(stored('a', voted_for='b'), entries=entries)
    return SnapshotCore('a', disk, commit_index=count if commit < 0 else commit, settings=settings)


def snapshot_leader(
    texts: Sequence[str], *, voters: str = 'abc', settings: Settings = SMALL, padding: int = 0
) -> SnapshotCore:
    """Return core a as the leader of term 2, with a snapshot of these texts.

    Before the snapshot, its log had a configuration at index 1, a no-op at 2, then the texts. All
    others have acknowledged these entries, except for the last voter, which has not replied for
    more than an election timeout.

    padding: see `SnapshotCore.capture`.
    """
    core = SnapshotCore('a', stored('a', voters=voters), settings=settings)
    core.win(*voters[1:-1])
    core.acknowledge_all(*voters[1:-1])
    core.propose(*texts)
    pass_time(core, voters[1:-1], silent=voters[-1])
    core.compact(padding)
    return core


def pass_time(
    core: Core, present: str, *, silent: str = '', seconds: float = 1.5 * ELECTION_TIMEOUT
) -> None:
    """Let a leader send heartbeats for some time.

    present: the followers that acknowledge everything.
    silent: a follower to which all requests fail.
    """
    end = core.clock.now + seconds
    core.acknowledge_all(*present)
    while core.clock.now < end:
        core.time_out()
        core.acknowledge_all(*present)
        for request in core.drain(to=silent) if silent else ():
            core.step(RequestFailed(request))


def make_leader_send_snapshot(core: SnapshotCore, id_: str) -> None:
    """Let a follower reject AppendEntries until the leader sends it a snapshot.

    In its replies, the follower's log ends at entry 1.
    The leader must have compacted the next entry away.
    """
    for _ in range(10):
        for request in core.drain(AppendEntries, id_):
            core.reply(request, reject(request, hint=(1, 1)))
        if core.leader.peers[f'{id_}1'].outgoing is not None:
            return
        core.time_out()
    raise AssertionError(f'the leader sends no snapshot to {id_}')


class SnapshotCluster(CoreCluster):
    """Cluster of cores with state machines, whose network can lose, reorder and repeat requests.

    select_requests: called with the requests that a core sends at one time; returns those to
        deliver, in the order of delivery. The others fail when `fail_undelivered` is called.
    is_duplicated: called with each request; returns whether it arrives twice. The reply to the
        second one is lost.
    """

    def __init__(self, logs: Any, **options: Any) -> None:
        self.select_requests: Callable[[list[Request]], list[Request]] = list
        self.is_duplicated: Callable[[Request], bool] = lambda _: False
        self._undelivered: list[tuple[Core, Request]] = []
        super().__init__(logs, **{'settings': SMALL, **options})

    def __getitem__(self, id_: str) -> SnapshotCore:
        core = self.cores[id_]
        assert isinstance(core, SnapshotCore)
        return core

    def _make_core(self, id_: str, disk: Stored | None, commit_index: int = 0) -> SnapshotCore:
        return SnapshotCore(
            id_, disk, settings=self.settings, commit_index=commit_index, clock=self.clock
        )

    def crash(self, id_: str) -> None:
        """Restart a node with its durable data. It never replies to earlier requests."""
        self.restart(id_)
        self._drop_replies(id_)

    def lose_data(self, id_: str, life: int = 2) -> None:
        """Restart a node without its data. `life` is the number of its new incarnation."""
        self.start_with(id_, Stored(HardState(f'{id_}{life}')))
        self._drop_replies(id_)

    def start_with(self, id_: str, disk: Stored) -> SnapshotCore:
        """Start or restart a node with these data, such as an old copy of its disk."""
        core = self.cores[id_] = self._make_core(id_, disk)
        return core

    def _drop_replies(self, receiver: str) -> None:
        """Let unanswered requests to a restarted node fail later, in `fail_undelivered`."""
        for key in [key for key in self._unanswered if key[0] == receiver]:
            self._undelivered.append(self._unanswered.pop(key))

    def _exchange(self) -> bool:
        for core in self.cores.values():
            sent, core.requests = core.requests, self.select_requests(core.requests)
            self._undelivered += [(core, item) for item in sent if item not in core.requests]
        return super()._exchange()

    def run_until(self, is_reached: Callable[[], bool], leader: str = 'a') -> None:
        """Deliver messages until a condition holds.

        leader: the leader, which sends heartbeats whenever there are no messages.
        """
        for _ in range(1000):
            if is_reached():
                return
            if not self._exchange():
                self[leader].time_out()
        raise AssertionError(f'the condition does not hold after 1000 rounds: {self.cores}')

    def fail_undelivered(self) -> None:
        """Let all requests fail that were not delivered, or that were lost in a crash."""
        undelivered, self._undelivered = self._undelivered, []
        for core, request in undelivered:
            if self.cores[core.id] is core:  # not restarted since it sent the request
                core.step(RequestFailed(request))
        self.settle()

    def _carry(self, sender: Core, request: Request) -> None:
        super()._carry(sender, request)
        receiver = request.route.receiver
        if self.is_duplicated(request) and (sender.id, receiver) not in self.cut:
            self[receiver].call(request)


def cluster_with_commands(
    ids: str = 'abc', *, is_compacted: bool = False, **options: Any
) -> SnapshotCluster:
    """Return a cluster led by a, with ten commands that all nodes have.

    is_compacted: all nodes have taken a snapshot, so that their logs begin after index 8.
    """
    cluster = SnapshotCluster({id_: [1] for id_ in ids}, **options)
    cluster.elect('a').propose(*TEN)
    cluster.settle()
    cluster.run(2 * HEARTBEAT)
    for id_ in ids if is_compacted else ():
        cluster[id_].compact()
        assert cluster[id_].state.log.base_index == 12 - EVERY
    return cluster


def lagging_cluster(padding: int = 0) -> SnapshotCluster:
    """Return a cluster in which the leader a and node b have compacted ten commands that c lacks.

    Node c was cut off, and can be reached again.

    padding: see `SnapshotCore.capture`.
    """
    cluster = SnapshotCluster({'a': [1], 'b': [1], 'c': [1]})
    leader = cluster.elect('a')
    cluster.isolate('c')
    cluster.run(2 * ELECTION_TIMEOUT)
    leader.propose(*TEN)
    cluster.settle()
    cluster.run(2 * HEARTBEAT)
    for id_ in 'ab':
        cluster[id_].compact(padding)
    cluster.heal()
    return cluster


def voter_incarnations(core: Core) -> set[str]:
    """Return the incarnations of the voters, in both groups if the configuration is joint."""
    return {item.incarnation for item in core.state.configuration.all_voters}
