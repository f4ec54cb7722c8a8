"""`Stress`: lets a run of the soak test reach the library's internal limits.

A run of twenty seconds never has a thousand sessions or megabytes of results. So each seed samples
tiny limits instead, and adds what makes them matter: results that are retained, clients with
sessions of their own, a watcher, slow links, and messages that are late.

Each added command has unique parameters. So the checker notices one that is applied twice, also in
two sessions; one that is applied after it was reported as not done; and one that is lost.
"""

from collections.abc import Callable, Mapping
from itertools import count
from random import Random
from typing import Any

from msgspec import Raw, Struct, json

from consensual.machines import KeyValueStore
from consensual.raft import Context, Node
from consensual.raft.errors import SessionLost
from consensual.testing.faults import LEADER, Disturb, Isolate, TakeSnapshot
from consensual.testing.invariants.fingerprint import fingerprint
from consensual.testing.invariants.records import CommandKey
from consensual.testing.linearizability.history import NotDone, outcome_of
from consensual.testing.simulation.call import Call
from consensual.testing.simulation.network import LinkConditions
from consensual.testing.simulation.node import SimulatedNode
from consensual.testing.simulation.simulation import Simulation
from tests.soak.late_messages import LateMessages

TINY_LIMITS: Mapping[str, tuple[int, ...]] = {
    'session_limit': (1, 2, 4, 8, 16),
    'result_limit': (0, 0, 200, 1000),
    'batch_length': (1, 2, 3),
    'batch_size': (1, 50),
    'proposal_limit': (1, 50),
    'pending_limit': (1, 3, 8),
    'pending_size_limit': (1, 100, 300),
    'message_limit': (1, 300, 2000),
    'in_flight_limit': (1, 2),
    'uncommitted_limit': (300, 3000),
    'chunk_limit': (200, 1000),
    'chunks_in_flight': (1, 2),
}
"""The values that are sampled for the fields of `Settings`."""

LOG_LIMITS = 0, 0, 300, 1000, 5000
"""The values for `Settings.log_limit`; 0 is the default."""

BANDWIDTHS = None, None, None, 30_000, 80_000
"""The values for `Stress.bandwidth`. The limits are below the slowest link that a node expects."""

TIMEOUT = 10.0
"""Seconds for which a node retries one of its added commands. Several elections fit into them."""

ATTEMPTS = 4
"""How many nodes a remote client tries for one command."""


class Tickets:
    """Issues consecutive numbers. The latest one is in a `KeyValueStore`, so it can be watched."""

    def __init__(self) -> None:
        self.store = KeyValueStore()

    def issue(self, parameters: list[Any], *, context: Context) -> str:
        """Return the next ticket, as a string: the size of numbers does not count as retained.

        parameters: a unique name, and how many revisions the store's history keeps.
        """
        name, history = parameters
        latest = self.store.queries['get']({'key': 'ticket'})
        number = 1 if latest is None else latest['value'] + 1
        put = Raw(json.encode({'key': 'ticket', 'value': number}))
        revision = self.store.processors['put'](put, context=context)['version']
        self.store.processors['compact']({'revision': max(0, revision - history)}, context=context)
        return f'ticket {number} for {name}'


class Stress(Struct, frozen=True):
    """What a run of the soak test has in addition to its clients and faults.

    limits: see `Environment.limits`. Those that are missing have the values of production.
    history: revisions that the history of the key-value store keeps.
    remote_clients: how many clients have sessions of their own.
    lateness: the probability that a message is late; see `LateMessages`.
    replacements: the times of `LateMessages.replace_leader_by_itself`.
    outages: the times at which a follower misses the outcomes of its commands for a while.
    bandwidth: of all links in the first half of the run, in bytes per second; None for no limit.
    compound_faults: how many of them follow the random faults; see `run_compound_faults`.
    straggler_time: the seconds of the last phase; see `run_stragglers`.
    """

    limits: Mapping[str, int]
    history: int
    remote_clients: int
    lateness: float
    replacements: tuple[float, ...]
    outages: tuple[float, ...] = ()
    bandwidth: float | None = None
    compound_faults: int = 0
    straggler_time: float = 0.0

    def schedule(self, simulation: Simulation, seconds: float) -> None:
        """Run the additional clients and faults for the next `seconds`."""
        timeline = simulation.timeline
        random = simulation.world.random('stress')
        load = _Load(simulation, random, self.history, simulation.now + seconds)
        load.repeat(1.0, load.submit_anywhere)
        load.repeat(0.5, _Watcher(load).poll)
        for _ in range(self.remote_clients):
            load.repeat(0.7, _RemoteClient(load).submit)
        late = LateMessages(simulation, simulation.world.random('late messages'), self.lateness)
        for at in self.replacements:
            timeline.call_later(at, late.replace_leader_by_itself, load.submit)
        for at in self.outages:
            timeline.call_later(at, load.submit_and_fall_behind)
        timeline.call_later(seconds, late.stop)
        if self.bandwidth is not None:
            Disturb(LinkConditions(bandwidth=self.bandwidth), seconds / 2).inject(simulation)


def draw_stress(seed: int, seconds: float, *, has_large_values: bool) -> Stress:
    """Sample tiny values for some of the limits. One that is tiny can hide the others.

    has_large_values: tiny chunks of a snapshot would then need thousands of messages.
    """
    random = Random(f'stress {seed}')
    names = random.sample([*TINY_LIMITS], random.randint(2, 8))
    if (
        random.random() < 0.5
    ):  # more often, because dropped results need several other events to matter
        names.append('result_limit')
    limits = {name: random.choice(TINY_LIMITS[name]) for name in names}
    # From a generator of its own, so that the other values of a seed do not depend on it.
    if log_limit := Random(f'log limit {seed}').choice(LOG_LIMITS):
        limits['log_limit'] = log_limit
    if has_large_values:
        limits.pop('chunk_limit', None)
    # More of them early: later, the faults have often left no majority.
    times = [seconds * random.random() ** 2 for _ in range(round(seconds * random.uniform(0, 0.2)))]
    return Stress(
        limits,
        history=random.choice((0, 1, 3, 10)),
        remote_clients=random.choice((0, 1, 3)),
        lateness=random.choice((0.0, 0.01, 0.05)),
        replacements=tuple(sorted(times)),
        outages=tuple(seconds * random.random() ** 2 for _ in range(random.randint(0, 2))),
        bandwidth=random.choice(BANDWIDTHS),
        compound_faults=random.choice((0, 0, 0, int(seconds / 2))),
        straggler_time=random.choice((0.0, seconds / 4)),
    )


class _Load:
    """Submits the command 'issue' on nodes until the time `end`, and reports it to the checker.

    These calls are not in the history: the checker compares their results with the handler's.
    """

    def __init__(self, simulation: Simulation, random: Random, history: int, end: float) -> None:
        self.simulation = simulation
        self.random = random
        self.end = end
        self.checker = simulation.world.checker
        self._history = history
        self._names = count()

    def repeat(self, mean_pause: float, action: Callable[[], None]) -> None:
        """Call `action` at random times."""
        at = self.simulation.now
        while (at := at + self.random.expovariate(1 / mean_pause)) < self.end:
            self.simulation.timeline.call_at(at, action)

    def sample_node(self) -> SimulatedNode | None:
        """Return a running node; None if there is none, or the time is over."""
        running = self.simulation.running
        return self.random.choice(running) if running and self.simulation.now < self.end else None

    def new_command(self) -> CommandKey:
        """Return a unique command."""
        return 'issue', f'[{next(self._names)},{self._history}]'

    def submit_anywhere(self) -> None:
        """Call `submit` with a random node."""
        if (node := self.sample_node()) is not None:
            self.submit(node)

    def submit_and_fall_behind(self) -> None:
        """Submit commands on a follower that then receives nothing, and may need a snapshot.

        Meanwhile, clients open sessions. So the snapshot may lack the follower's session.
        """
        simulation = self.simulation
        node = self.sample_node()
        if node is None or node is simulation.leader or simulation.now + 2.5 > self.end:
            return
        Isolate(node.name, 2.5, 'in').inject(simulation)
        self.submit(node)
        simulation.timeline.call_later(0.5, self._open_sessions, self.random.choice((0, 4, 16)))
        simulation.timeline.call_later(2.0, TakeSnapshot(LEADER).inject, simulation)

    def _open_sessions(self, number: int) -> None:
        async def open_session(node: Node) -> None:
            await node.client_sessions.open_session(1.0).future

        if (leader := self.simulation.leader) is not None:
            for _ in range(number):
                leader.call(open_session(leader.node)).on_end(self.checker.check_error_type)

    def submit(self, node: SimulatedNode) -> None:
        """Submit a few commands at once in the session of a node, if it is running."""
        for _ in range(self.random.randint(1, 3) if node.is_running else 0):
            action, text = self.new_command()
            call = node.call(node.node.execute(action, json.decode(text), timeout=TIMEOUT))
            call.on_end(self.checker.check_error_type)


class _Session(Struct, eq=False):
    """A session of a remote client, with the numbers of its commands that have not ended."""

    id: int
    next_sequence: int = 0
    unfinished: set[int] = set()  # msgspec copies the default


class _Command(Struct, eq=False):
    """A command of a remote client. It keeps its number while it may have been applied."""

    key: CommandKey
    session: _Session | None = None
    sequence: int = 0
    attempts: int = 0
    may_have_been_applied: bool = False


class _RemoteClient:
    """Uses `Node.client_sessions` by the rules of `consensual.http.Client`, without its sockets.

    Each attempt goes to a random node. The client relies on what the nodes report: after
    `SessionLost`, it sends a command in a new session unless an attempt had an unknown outcome.
    """

    def __init__(self, load: _Load) -> None:
        self._load = load
        self._session: _Session | None = None

    def submit(self) -> None:
        """Submit a new command. Earlier ones may still be in progress."""
        key = self._load.new_command()
        self._load.checker.record_client_submission(key)
        self._attempt(_Command(key))

    def _attempt(self, command: _Command) -> None:
        command.attempts += 1
        if command.attempts > ATTEMPTS or (node := self._load.sample_node()) is None:
            return self._give_up(command)
        checker = self._load.checker
        node_checker = node.life.checker

        def end(call: Call[Any]) -> None:
            checker.check_error_type(call)
            if call.error is None:
                checker.check_acknowledgement(node_checker, command.key, fingerprint(call.result()))
                return self._release_number(command)
            if command.session is not None and not isinstance(outcome_of(call.error), NotDone):
                command.may_have_been_applied = True
            if isinstance(call.error, SessionLost):
                if self._session is command.session:
                    self._session = None
                if command.may_have_been_applied:
                    return self._give_up(command)
                self._release_number(command)
            return self._load.simulation.timeline.call_later(0.05, self._attempt, command)

        timeout = self._load.random.choice((0.1, 1.0, 3.0))
        return node.call(self._send(node.node, command, timeout)).on_end(end)

    async def _send(self, node: Node, command: _Command, timeout: float) -> Any:
        sessions = node.client_sessions
        if command.session is None:
            if self._session is None:
                self._session = _Session(await sessions.open_session(timeout).future)
            command.session, command.sequence = self._session, self._session.next_sequence
            self._session.next_sequence += 1
            self._session.unfinished.add(command.sequence)
        return await sessions.execute(
            *command.key,
            session=command.session.id,
            sequence=command.sequence,
            lowest=min(command.session.unfinished),
            timeout=timeout,
        ).future

    def _give_up(self, command: _Command) -> None:
        self._release_number(command)
        if not command.may_have_been_applied:
            self._load.checker.check_rejection(command.key, SessionLost('no attempt was applied'))

    def _release_number(self, command: _Command) -> None:
        if command.session is not None:
            command.session.unfinished.remove(command.sequence)
        command.session = None


class _Watcher:
    """Watches the tickets on random nodes. It must see each once, or learn that it missed some."""

    def __init__(self, load: _Load) -> None:
        self._load = load
        self._since = 0  # a revision
        self._next: int | None = 1  # the number of the next ticket; None after a compaction
        self._is_polling = False

    def poll(self) -> None:
        """Request the changes after those that were seen, unless a request is in progress."""
        if not self._is_polling and (node := self._load.sample_node()) is not None:
            self._is_polling = True
            parameters = {'prefix': '', 'since': self._since, 'wait': 0.5}
            node.call(node.node.query('changes', parameters, timeout=1.0)).on_end(self._end)

    def _end(self, call: Call[Any]) -> None:
        self._is_polling = False
        self._load.checker.check_error_type(call)
        if call.error is not None:
            return
        result = call.result()
        if 'error' in result:
            oldest = result['compacted_revision'] - 1
            if oldest <= self._since:
                self._report(f'got {result} for the changes after revision {self._since}')
            self._since = oldest
            self._next = None
            return
        for change in result['changes']:
            if self._next not in (None, change['value']):
                self._report(f'expected ticket {self._next}, but got {change}')
            self._next = change['value'] + 1
        self._since = result['revision']

    def _report(self, text: str) -> None:
        self._load.checker.report('watchers_miss_nothing', f'a watcher {text}')
