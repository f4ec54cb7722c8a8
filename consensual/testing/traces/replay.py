"""`replay`: feeds the inputs of a trace to new cores, and compares their effects.

A core is the deterministic part of a node. Its effects are its outputs. Each start of a node
creates a new core, and starts a new run, which the trace calls a *life*. See `codec` for the
records of a trace.
"""

from collections.abc import Iterable, Iterator
from copy import deepcopy
from typing import NamedTuple

from consensual.raft.errors import ConsensualError, InvariantViolated
from consensual.raft.sansio import Effects, Raft, State
from consensual.testing.traces.codec import (
    FIRST_LINE,
    Begin,
    EffectsTaken,
    InvalidTrace,
    Note,
    Record,
    Step,
    digest_of,
)


class Divergence(Exception):
    """A replayed core behaved differently from the recorded one.

    Either the code has changed since the recording, or the trace was changed.

    line: the line of the record in the trace.
    node, life: which core it is; see `Begin`.
    expected, found: the digests of the recorded effects and of the replayed ones; '' if there are
        none. See `digest_of`.
    effects: the effects of the replayed core; None if it raised an error instead.
    """

    def __init__(
        self,
        line: int,
        record: Begin | EffectsTaken,
        problem: str,
        *,
        found: str = '',
        effects: Effects | None = None,
    ) -> None:
        self.line = line
        self.node = record.node
        self.life = record.life
        self.expected = record.digest if isinstance(record, EffectsTaken) else ''
        self.found = found
        self.effects = effects
        super().__init__(
            f'line {line}: {self.node} (life {self.life}) {problem}; the trace was recorded by a '
            'different version of the code, or has been modified'
        )


class ReplayedRecord(NamedTuple):
    """One record after it was replayed.

    line: the line of the record in its file. The extra records at the end of a replay (see
        `Replay`) have the line of the core's last input.
    state: the state of the node's core; None for a note. Read only; it changes as the replay
        continues.
    error: the error that the replayed core raised, or None. It is not compared with the recorded
        run, because a trace does not contain errors.
    effects: the effects of the replayed core, for an `EffectsTaken`; otherwise None.
    """

    line: int
    record: Record
    state: State | None = None
    error: Exception | None = None
    effects: Effects | None = None


class Replay:
    """Replay of a trace. Iterate over it, once, to replay it record by record.

    records: a whole trace: a `Trace` or a `LoadedTrace`.
    cores: all cores so far, by the node's name and the number of its life; see `Begin`.
    inputs: how many inputs were replayed so far.

    Iterating raises `Divergence` when a core behaves differently from the recorded one, and
    `InvalidTrace` for a record of a life that never started. If a core raises an error at an input,
    the replay goes on: see `ReplayedRecord.error`.

    If the recorded core raised an error while the node took its effects, the trace has no record of
    this error. So at the end of the trace, the effects are taken from each core whose last input is
    not followed by an `EffectsTaken`. An error is then shown in one more `ReplayedRecord`, whose
    `EffectsTaken` has no digest.
    """

    def __init__(self, records: Iterable[Record]) -> None:
        self.cores: dict[tuple[str, int], Raft] = {}
        self.inputs = 0
        self._replayed = self._replay(records)
        # By life: the line and the record of its last input, until an `EffectsTaken` follows.
        self._last_inputs: dict[tuple[str, int], tuple[int, Step]] = {}

    def __repr__(self) -> str:
        return f'Replay({self.inputs} inputs, {len(self.cores)} lives)'

    def __iter__(self) -> Iterator[ReplayedRecord]:
        return self._replayed

    def _replay(self, records: Iterable[Record]) -> Iterator[ReplayedRecord]:
        for line, record in enumerate(records, FIRST_LINE):
            match record:
                case Note():
                    yield ReplayedRecord(line, record)
                case Begin():
                    yield self._begin(line, record)
                case Step():
                    yield self._step(line, record)
                case EffectsTaken():
                    yield self._take(line, record)
        # Show the errors that the trace has no record of: see the docstring of the class.
        for line, step in self._last_inputs.values():
            core = deepcopy(self.cores[step.node, step.life])  # `cores` stay as recorded
            try:
                core.take_effects(step.now)
            except Exception as error:  # noqa: BLE001 - the replay shows errors of the core
                yield ReplayedRecord(
                    line, EffectsTaken(step.node, step.life, step.now, ''), core.state, error
                )

    def _begin(self, line: int, record: Begin) -> ReplayedRecord:
        try:
            core = record.beginning.make()
        except Exception as error:
            raise Divergence(line, record, f'cannot start: {error!r}') from error
        self.cores[record.node, record.life] = core
        return ReplayedRecord(line, record, core.state)

    def _step(self, line: int, record: Step) -> ReplayedRecord:
        core = self._core(line, record)
        self.inputs += 1
        self._last_inputs[record.node, record.life] = line, record
        try:
            core.step(record.event, record.now)
        except Exception as error:  # noqa: BLE001 - the replay shows errors of the core
            if isinstance(error, InvariantViolated) or not isinstance(error, ConsensualError):
                del self._last_inputs[record.node, record.life]  # such an error stops the node
            return ReplayedRecord(line, record, core.state, error)
        return ReplayedRecord(line, record, core.state)

    def _take(self, line: int, record: EffectsTaken) -> ReplayedRecord:
        core = self._core(line, record)
        self._last_inputs.pop((record.node, record.life), None)
        try:
            effects = core.take_effects(record.now)
        except Exception as error:
            raise Divergence(
                line, record, f'raised {error!r} instead of producing effects'
            ) from error
        found = digest_of(effects)
        if found != record.digest:
            problem = (
                f'produced different effects: their digest is {found}, but the trace has '
                f'{record.digest}'
            )
            raise Divergence(line, record, problem, found=found, effects=effects)
        return ReplayedRecord(line, record, core.state, effects=effects)

    def _core(self, line: int, record: Step | EffectsTaken) -> Raft:
        try:
            return self.cores[record.node, record.life]
        except KeyError:
            raise InvalidTrace(
                '',
                line,
                f'life {record.life} of {record.node} never started: replay the whole trace',
            ) from None


def replay(records: Iterable[Record]) -> Replay:
    """Return a replay of a trace. Iterate over it to replay the records; see `Replay`.

    records: a whole trace: a `Trace` or a `LoadedTrace`.
    """
    return Replay(records)
