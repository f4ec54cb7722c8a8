"""`History`: records the calls of all clients, as input for `check`.

An `Operation` is one call, with its request, its outcome, and when it started and ended.
"""

import json
from asyncio import Future
from collections.abc import Awaitable, Callable, Hashable, Iterator, Mapping
from dataclasses import dataclass
from math import inf, nextafter
from os import PathLike
from pathlib import Path
from time import monotonic
from typing import Any, TypeVar

from consensual.raft.errors import ConsensualError, LeaseLost, OutcomeUnknown, ProcessorFailed


class FrozenDict(dict[str, Any]):
    """Hashable dict, so that it can be part of a model's state. Must not be changed."""

    def __hash__(self) -> int:  # type: ignore[override]  # dict is unhashable
        return hash(frozenset(self.items()))


def frozen(value: Any) -> Any:
    """Return a hashable copy of a JSON value: lists become tuples, dicts become `FrozenDict`."""
    if isinstance(value, (list, tuple)):
        return tuple(map(frozen, value))
    if isinstance(value, dict):
        return FrozenDict({key: frozen(item) for key, item in value.items()})
    return value


@dataclass(frozen=True, slots=True)
class Returned:
    """The operation took effect and returned `value` to the client."""

    value: Any = None

    def __post_init__(self) -> None:
        object.__setattr__(self, 'value', frozen(self.value))


@dataclass(frozen=True, slots=True)
class Raised:
    """The operation was applied, but its processor raised an error with the message `text`.

    A model whose operations can raise returns a `Raised` as the output of a step.
    """

    text: str


@dataclass(frozen=True, slots=True)
class NotDone:
    """The operation did not take effect and never will. It does not change `check`'s verdict."""

    reason: str = ''


@dataclass(frozen=True, slots=True)
class Unknown:
    """The outcome is unknown: the operation may have taken effect, may do so later, or never."""

    reason: str = ''


Outcome = Returned | Raised | NotDone | Unknown


@dataclass(frozen=True, slots=True)
class Operation:
    """A single call made by a client.

    client: the client's number or name.
    request: the request in the form that the model understands, such as ('put', 'key', 'value').
    outcome: the result of the call.
    called, returned: when the call started and ended, in seconds on a clock that all clients share.
        If one operation ends at the same instant at which another starts, they are concurrent. For
        an operation with an `Unknown` outcome, `returned` is infinite.

    Raises `ValueError` when `returned` is before `called`.
    """

    client: int | str
    request: Any
    outcome: Outcome
    called: float
    returned: float = inf

    def __post_init__(self) -> None:
        object.__setattr__(self, 'request', frozen(self.request))
        if isinstance(self.outcome, Unknown):
            object.__setattr__(self, 'returned', inf)
        if not self.called <= self.returned:  # also if one of them is not a number
            raise ValueError(
                f'{self.request!r} of client {self.client!r} started at {self.called} but ended at '
                f'{self.returned}: all clients must share one clock'
            )

    @property
    def output(self) -> Hashable:
        """The returned value or the `Raised` outcome, for comparison with `Model.step`.

        This is meaningless for an operation that was not done, or whose outcome is unknown.
        """
        return self.outcome.value if isinstance(self.outcome, Returned) else self.outcome


Result = TypeVar('Result')

NOT_ENDED = Unknown('the call had not returned when the history was read')
"""The outcome of an operation between `History.begin` and `History.end`."""


def outcome_of(error: BaseException) -> Outcome:
    """Return the outcome of an operation that raised `error`, according to the error's type.

    `ProcessorFailed`, `LeaseLost`: the command was applied, and that is its result: `Raised`.
    `OutcomeUnknown`: `Unknown`.
    Any other error of this library means that nothing was done: `NotDone`.
    Any other exception, such as a timeout, a cancellation or an error of an HTTP client, does not
    say whether the command was applied: `Unknown`.
    """
    text = str(error) or type(error).__name__
    if isinstance(error, ProcessorFailed | LeaseLost):
        return Raised(text)
    if isinstance(error, ConsensualError) and not isinstance(error, OutcomeUnknown):
        return NotDone(text)
    return Unknown(text)


class History:
    """An iterable record of operations, ordered by start time.

    All clients must share one history, because their times are compared. Not thread-safe.

    clock: returns the time in seconds. With virtual time, use `loop.time`. If the clock does not
        advance between two calls of `begin` or `end`, the second call is given the next larger
        float as its time, which preserves their order.
    outcome_of: maps an exception raised by a call to an outcome. Replace it if your clients raise
        errors that do not come from this library.
    """

    def __init__(
        self,
        clock: Callable[[], float] = monotonic,
        *,
        outcome_of: Callable[[BaseException], Outcome] = outcome_of,
    ) -> None:
        self._clock = clock
        self._outcome_of = outcome_of
        self._latest = -inf  # the time of the last `begin` or `end`
        self._operations: list[Operation] = []
        self._open: dict[int, Operation] = {}  # operations that have not ended, by number

    def __repr__(self) -> str:
        return f'History({len(self)} operations, {len(self._open)} in progress)'

    def __len__(self) -> int:
        return len(self._operations)

    def __iter__(self) -> Iterator[Operation]:
        """Yield all operations. Those that have not ended have an `Unknown` outcome."""
        return iter(tuple(self._operations))

    def begin(self, client: int | str, request: Any) -> int:
        """Record the start of a call, and return a number to pass to `end`.

        client: the client's number or name. A client may have several calls in progress.
        request: the request in the form that the model understands. A copy is recorded.
        """
        number = len(self._operations)
        operation = Operation(client, request, NOT_ENDED, self._now())
        self._operations.append(operation)
        self._open[number] = operation
        return number

    def end(self, number: int, outcome: Outcome) -> None:
        """Record the end of a call.

        number: the number that `begin` returned.
        outcome: `Returned`, `Raised`, `NotDone` or `Unknown`.

        Raises `ValueError` when the call has already ended, or the number is unknown.
        """
        started = self._open.pop(number, None)
        if started is None:
            raise ValueError(f'operation {number} has already ended, or never started')
        self._operations[number] = Operation(
            started.client, started.request, outcome, started.called, self._now()
        )

    async def record(
        self,
        client: int | str,
        request: Any,
        call: Awaitable[Result],
        *,
        output: Callable[[Result], Any] | None = None,
    ) -> Result:
        """Await a call, and record its start time, end time and outcome.

        client, request: see `begin`.
        call: a coroutine that has not started, such as `node.execute(...)` or `node.query(...)`.
            Do not use `node.enqueue(...)`: its error text does not tell whether the command may
            have been applied.
        output: converts the result to the output of the model; by default they are the same.

        Returns the call's result, or raises its exception. Raises `TypeError` for a task or future,
        which may have started earlier.
        """
        if isinstance(call, Future):
            raise TypeError(
                'record() needs a coroutine, not a task, which may have started already; '
                'to run it as a task, create the task from record(...)'
            )
        number = self.begin(client, request)
        try:
            result = await call
        except BaseException as error:
            self.end(number, self._outcome_of(error))
            raise
        self.end(number, Returned(output(result) if output else result))
        return result

    def save(self, path: str | PathLike[str]) -> None:
        """Write the operations to a file, one JSON object per line.

        Raises `ValueError` when a request or an output does not consist of JSON types.
        """
        lines = [json.dumps(_to_json(operation), allow_nan=False) for operation in self]
        Path(path).write_text(''.join(f'{line}\n' for line in lines), encoding='utf-8')

    @classmethod
    def load(cls, path: str | PathLike[str]) -> 'History':
        """Read a file that `save` wrote.

        Raises `ValueError`, with the line number, for an invalid line.
        """
        history = cls()
        for number, line in enumerate(Path(path).read_text(encoding='utf-8').splitlines(), 1):
            try:
                operation = _from_json(json.loads(line))
            except (ValueError, LookupError, TypeError) as error:
                raise ValueError(f'{path}, line {number}: invalid operation: {error!r}') from error
            history._operations.append(operation)
            ended = operation.returned if operation.returned < inf else operation.called
            history._latest = max(history._latest, ended)  # so that new operations are later
        return history

    def _now(self) -> float:
        """Return the clock's time, or the next greater float if the clock has not advanced."""
        self._latest = max(self._clock(), nextafter(self._latest, inf))
        return self._latest


def _to_json(operation: Operation) -> dict[str, Any]:
    record: dict[str, Any] = {
        'client': operation.client,
        'request': operation.request,
        'called': operation.called,
    }
    if operation.returned < inf:
        record['returned'] = operation.returned
    match operation.outcome:
        case Returned(value):
            record |= {'outcome': 'returned', 'value': value}
        case Raised(text):
            record |= {'outcome': 'raised', 'text': text}
        case NotDone(reason):
            record |= {'outcome': 'not done', 'reason': reason}
        case Unknown(reason):
            record |= {'outcome': 'unknown', 'reason': reason}
    # Reject a record that JSON would change. For example, the key 1 of a dict would become '1'.
    try:
        is_equal = frozen(json.loads(json.dumps(record, allow_nan=False))) == frozen(record)
    except (TypeError, ValueError):
        is_equal = False
    if not is_equal:
        raise ValueError(
            f'{record} cannot be saved as JSON: use JSON types in requests and outputs'
        )
    return record


def _from_json(record: Mapping[str, Any]) -> Operation:
    outcome: Outcome
    match record['outcome']:
        case 'returned':
            outcome = Returned(record['value'])
        case 'raised':
            outcome = Raised(record['text'])
        case 'not done':
            outcome = NotDone(record['reason'])
        case 'unknown':
            outcome = Unknown(record['reason'])
        case other:
            raise ValueError(f'unknown outcome {other!r}')
    returned = record.get('returned', inf)
    return Operation(record['client'], record['request'], outcome, record['called'], returned)
