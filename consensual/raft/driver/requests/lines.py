"""Lines: which of the processes that wait for a condition a node wakes, and when.

A process has one place in the line of a condition, named by its session; its own callers queue up
behind that place (`calls.waiting`). While the condition holds, the first places get a *turn*: they
are woken, and send their commands. Nothing is taken for a waiter, so a dead one only wastes a turn.
Callers that differ in their command, or in the arguments of `unless`, have further places.

The log shows each node who waits elsewhere: the session of a command that found its condition false
gets a place, too. Example, with a waiter on the leader L, and one on the follower F::

    a permit is free    both nodes wake their waiter; L's is faster     the line on L: F
    L's asks again                                                      the line on L: F, L
    a permit is free    F wakes its waiter; L gives that one the turn   the line on L: L

Lines are not replicated. A mistake costs a command or a turn, as each command checks its condition.
"""

from asyncio import Future
from collections import OrderedDict
from collections.abc import Hashable, Mapping
from contextlib import suppress

from consensual.raft.calls.waiting import CONDITIONAL, HOLDS, digest
from consensual.raft.driver.apply.entries import AppliedCommands
from consensual.raft.handlers import CommandHandler

MAX_ABSENT = 16
"""Places without a call on this node, from which on the log adds no more to their line.

Their processes may all have given up, and each one would waste a turn."""

MAX_IDLE_LINES = 256
"""Number of lines that are kept without a call, for processes that work and then come back."""

OVERTAKEN_TURNS = 5
"""For the time of so many turns, a line that is being overtaken wakes nobody."""

LineKey = tuple[str, str]
"""The name of the first command that shares a condition, and a digest of the parameters that the
condition reads."""


class Line:
    """The processes that wait for one condition, in order of arrival.

    turn_time: seconds in which a process must use its turn.
    """

    def __init__(self, turn_time: float) -> None:
        self._turn_time = turn_time
        # A place is named by its session. It is (session, future) for a further call of that
        # session, or for a call without one. Each key of `_calls` and `_turns` is in `_places`.
        self._places: OrderedDict[Hashable, None] = OrderedDict()
        self._calls: dict[Hashable, Future[str]] = {}  # those that wait here, until they are woken
        self._turns: dict[Hashable, float] = {}  # when each ends, the earliest first
        # The number of turns at a time. Nobody knows how many a change can serve, so this doubles
        # with each round of turns after which the condition still holds.
        self._width = 1
        self._has_held = False  # at the last `update`
        self._quiet_until = 0.0  # see `_wake_overtaken`

    @property
    def next_time(self) -> float | None:
        """When `update` is needed without a change, because a turn ends while calls wait."""
        return next(iter(self._turns.values()), None) if self._calls else None

    def admits(self, session: int) -> bool:
        """Return whether a process overtakes nobody if it sends its command now."""
        return session in self._turns or len(self._places) < self._width

    def join(self, session: int, call: Future[str]) -> None:
        """Let a call wait for its turn. A process whose command came too late keeps its place."""
        place = session if session and session not in self._calls else (session, call)
        self._places[place] = None
        self._calls[place] = call

    def leave(self, session: int, call: Future[str]) -> None:
        """Give up the place of a call that has ended, unless it was woken."""
        for place in session, (session, call):
            if self._calls.get(place) is call:
                del self._calls[place]
                self._remove(place)

    def update(self, now: float, *, holds: bool) -> None:
        """Give out turns if the condition holds. Otherwise take them back."""
        has_held, self._has_held = self._has_held, holds
        if not holds:
            self._turns.clear()
            if has_held:
                self._width = max(1, self._width // 2)
            return
        for place in [each for each, end in self._turns.items() if end <= now]:
            self._end_turn(place)
        for place in self._places:
            if place not in self._turns and len(self._turns) >= self._width:
                break
            self._turns.setdefault(place, now + self._turn_time)
            self._wake(place, now)

    def record(self, session: int, now: float, *, was_applied: bool) -> None:
        """Take note of a conditional command in the log."""
        place = self._find_place(session)
        if was_applied:
            self._wake_overtaken(place, now)
            return self._end_turn(place)
        self._width = max(1, self._width - 1)
        if place != session:  # its next call cannot be recognised
            self._remove(place)
        elif len(self._places) - len(self._calls) < MAX_ABSENT:
            self._places[session] = None
        return None

    def _find_place(self, session: int) -> Hashable:
        """Return the place of a command's sender, who may have waited without naming a session."""
        if session not in self._places or session in self._calls:
            for place in self._places:
                if place in self._calls:
                    break
                if isinstance(place, tuple) and place[0] in (0, session):
                    return place
        return session

    def _end_turn(self, place: Hashable) -> None:
        if not self._calls:
            self._width = 1  # nobody reads the condition now, so nothing else would reduce it
        elif place in self._turns:
            self._width += 1
        self._remove(place)
        if place in self._calls:  # another caller of that process
            self._places[place] = None

    def _remove(self, place: Hashable) -> None:
        self._places.pop(place, None)
        self._turns.pop(place, None)

    def _wake_overtaken(self, winner: Hashable, now: float) -> None:
        """Wake the first call if it was ahead, so that its command tells other nodes of it.

        A follower may apply each change together with the command that uses it up. Then it never
        sees that the condition holds.
        """
        if now < self._quiet_until:
            return
        for place in self._places:
            if place == winner:
                return
            if place in self._calls:
                return self._wake(place, now)

    def _wake(self, place: Hashable, now: float) -> None:
        if place in self._calls and not self._calls[place].done():
            self._calls.pop(place).set_result(HOLDS)
            self._quiet_until = now + OVERTAKEN_TURNS * self._turn_time


class Lines:
    """The lines of one node; see `Line` for `turn_time`."""

    def __init__(self, handlers: Mapping[str, CommandHandler], turn_time: float) -> None:
        self._handlers = handlers
        self._turn_time = turn_time
        self._lines: dict[Hashable, Line] = {}
        self._idle: OrderedDict[Hashable, None] = OrderedDict()
        self._actions: dict[str, str] = {}  # those that ever had a line, by their conditional names
        self._rivals: dict[str, list[str]] = {}

    def _find_rivals(self, action: str) -> list[str]:
        """Return the commands that share their lines with this one, including itself."""
        if action not in self._rivals:
            own = self._handlers[action]
            self._rivals[action] = [
                name
                for name, each in self._handlers.items()
                if each.when is own.when and each.when_key is own.when_key
                if name == action or own.when_key is not None
            ]
        return self._rivals[action]

    def key_of(self, action: str, text: str) -> LineKey:
        """Return the key of the line for a command with these parameters."""
        if (when_key := self._handlers[action].when_key) is not None:
            with suppress(Exception):  # the user's function must not stop the node
                return self._find_rivals(action)[0], digest(when_key(text))
        return action, digest(text)

    def open(self, key: LineKey) -> Line:
        """Return a line, and keep it until `close`."""
        self._idle.pop(key, None)
        if key not in self._lines:
            self._lines[key] = Line(self._turn_time)
            self._actions.update({it + CONDITIONAL: it for it in self._find_rivals(key[0])})
        return self._lines[key]

    def close(self, key: Hashable) -> None:
        """Allow that a line is forgotten, because its last call has ended."""
        self._idle[key] = None
        if len(self._idle) > MAX_IDLE_LINES:
            del self._lines[self._idle.popitem(last=False)[0]]

    def record(self, applied: AppliedCommands, now: float) -> None:
        """Tell the lines of the conditional commands among these."""
        if not self._actions or self._actions.keys().isdisjoint(applied.actions):
            return
        commands = zip(applied.sequences, applied.actions, applied.texts, strict=True)
        for sequence, name, text in commands:
            if name not in self._actions:
                continue
            line = self._lines.get(self.key_of(self._actions[name], text))
            outcome = applied.outcomes.get(sequence)
            if line is not None and outcome is not None:
                was_applied = outcome.value is not None or outcome.error is not None
                line.record(applied.session, now, was_applied=was_applied)
