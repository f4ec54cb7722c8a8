"""Records every input and output of the Raft core, so that a run can be replayed.

See `consensual.testing.TraceRecorder` for a recorder that writes them to a file.
"""

import _random
from typing import Protocol, Self

from msgspec import Struct

from consensual.raft.core.configuration import Address
from consensual.raft.core.effects import Effects, Stored
from consensual.raft.core.events import Event
from consensual.raft.core.raft import Raft
from consensual.raft.core.state import Settings, State


class _SeededRandom(_random.Random):
    """Draws the numbers of `random.Random`, but a test's mock of that cannot fix an incarnation.

    Unlike its base class, it can be copied, which the replay of a trace needs.
    """

    def __reduce__(self) -> tuple[type[Self], tuple[int], tuple[int, ...]]:
        return type(self), (0,), self.getstate()

    def __setstate__(self, state: tuple[int, ...]) -> None:
        self.setstate(state)


class InitialState(Struct, frozen=True):
    """Everything that a core is created from.

    The core is deterministic: the same initial state and events produce the same effects.

    seed: the seed of the core's random numbers.
    stored: the data that was loaded from the storage; None for a new node.
    now: the time of the node's event loop, in seconds.
    """

    address: Address
    settings: Settings
    seed: int
    stored: Stored | None
    now: float

    def make(self) -> Raft:
        """Create the core."""
        return Raft(
            self.address,
            settings=self.settings,
            random=_SeededRandom(self.seed),
            stored=self.stored,
            now=self.now,
        )


class Recorder(Protocol):
    """Receives the inputs and outputs of a node's core, in order. It must not change them."""

    def begin(self, initial: InitialState, state: State, /) -> None:
        """Record that the node starts. `state` is the core's own object: do not modify it."""

    def step(self, event: Event, now: float, /) -> None:
        """Record an event, before the core processes it."""

    def take(self, effects: Effects, now: float, /) -> None:
        """Record effects that the core returned, before they are carried out."""


class StreamingRecorder(Recorder):
    """Base class for recorders that can handle streamed snapshots (`SnapshotData`, `UnreadChunk`).

    A node with any other recorder keeps its snapshots in memory.
    """


def needs_whole_snapshots(recorder: Recorder | None) -> bool:
    """Return whether a node with this recorder must not stream its snapshots."""
    return recorder is not None and not isinstance(recorder, StreamingRecorder)


class RecordedRaft:
    """A core that reports to a recorder. It has the same interface as `Raft`."""

    def __init__(self, initial: InitialState, recorder: Recorder) -> None:
        self._raft = initial.make()
        self._recorder = recorder
        self.state = self._raft.state
        recorder.begin(initial, self.state)

    def __repr__(self) -> str:
        return repr(self._raft)

    def step(self, event: Event, now: float) -> None:
        """Record an event, then pass it to the core."""
        self._recorder.step(event, now)
        self._raft.step(event, now)

    def take_effects(self, now: float) -> Effects:
        """Take the core's effects, record them, and return them."""
        effects = self._raft.take_effects(now)
        self._recorder.take(effects, now)
        return effects
