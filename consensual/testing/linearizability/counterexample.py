"""`explain`: the text of a counter-example, for a history that is not linearizable.

A checker can only say that a result is wrong. But a few mistakes in an application are typical, and
each of them leads to a certain wrong result. `probable_cause` tries three: a command that took
effect but was recorded as not done, a stale read, and a command that was executed too often.
"""

from collections.abc import Callable, Hashable, Sequence
from itertools import chain, pairwise
from math import inf
from string import ascii_uppercase
from typing import Any

from consensual.testing.linearizability.history import Operation, Unknown
from consensual.testing.models import Model

MOST_REPETITIONS = 5
"""Maximum number of extra executions of one command that are tried to explain a result."""


def probable_cause(
    model: Model[Any],
    order: Sequence[Operation],
    states: Sequence[Any],
    wrong: Operation,
    not_done: Sequence[Operation],
) -> str | None:
    """Return the mistake that explains the result of `wrong`; None if no typical one does.

    order: the valid order that gets furthest; see `Violation`.
    states: the model's states before, between and after the operations of `order`.
    wrong: the operation that cannot follow `order`, because the model does not allow its result.
    not_done: the operations that were recorded as not done.
    """

    def is_right_in(state: Any) -> bool:
        _, expected = model.step(state, wrong.request)
        return model.allows(wrong.request, expected, wrong.output)

    def call(operation: Operation) -> str:
        return f'{model.describe(operation.request)} of client {operation.client}'

    earlier = [operation for operation in not_done if operation.called < wrong.returned]
    if effective := _effective(model, earlier, states[-1], is_right_in):
        return (
            f'{" and ".join(map(call, effective))} took effect, but '
            f'{"was" if len(effective) == 1 else "were"} recorded as not done. Does the '
            'application treat OutcomeUnknown as a failure? Only ClusterError and CallerError mean '
            'that nothing was done, and only if no earlier attempt had an unknown outcome'
        )
    for operation, state in zip(reversed(order), reversed(states[:-1]), strict=True):
        is_read = model.step(state, wrong.request)[0] == state
        if operation.returned < wrong.called and is_read and is_right_in(state):
            return (
                f'a stale read: the result was correct until {call(operation)}, which had returned '
                'before this call began. Attributes of a replicated object, and queries with '
                "consistency='local', show the state of one node: await a query instead"
            )
    superfluous = _superfluous(model, order, states[-1], is_right_in)
    if superfluous is not None:
        request, number = superfluous
        return (
            f'{model.describe(request)} took effect too often ({number} extra). Does the '
            'application repeat a command after OutcomeUnknown? If so, give each command an id so '
            'that the object can detect duplicates'
        )
    return None


def _effective(
    model: Model[Any],
    not_done: Sequence[Operation],
    last: Any,
    is_right_in: Callable[[Any], bool],
) -> Sequence[Operation]:
    """Return one or two of the operations whose effects explain the wrong result; () if none do.

    One outage often leaves several calls without an outcome, so neighbours are tried together.

    last, is_right_in: see `_superfluous`.
    """
    singles = [(operation,) for operation in not_done]
    for operations in (*reversed(singles), *reversed([*pairwise(not_done)])):
        states = [last]
        for operation in operations:
            states.append(model.step(states[-1], operation.request)[0])
        all_change = all(before != after for before, after in pairwise(states))
        if all_change and is_right_in(states[-1]):
            return operations
    return ()


def _superfluous(
    model: Model[Any],
    order: Sequence[Operation],
    last: Any,
    is_right_in: Callable[[Any], bool],
) -> tuple[Any, int] | None:
    """Return a request whose extra executions explain the wrong result, and their number, or None.

    last: the state after the operations of `order`.
    is_right_in: returns whether the model allows the wrong result in a given state.
    """
    # Try each request once. The key is its text, because a request may not be hashable.
    requests = {repr(operation.request): operation.request for operation in reversed(order)}
    for request in requests.values():
        state = last
        for number in range(1, MOST_REPETITIONS + 1):
            previous, (state, _) = state, model.step(state, request)
            if state == previous:
                break
            if is_right_in(state):
                return request, number
    return None


MAX_SHOWN = 8
"""The maximum number of operations in each section of the text."""

MIN_COLUMN_WIDTH = 4
"""The minimum width, in characters, of the timeline's columns. There is one column per event."""


def explain(
    model: Model[Any],
    partition: Hashable,
    operations: Sequence[Operation],
    order: Sequence[Operation],
    stuck: Sequence[Operation],
    not_done: Sequence[Operation],
) -> str:
    """Return a text that shows why the operations have no valid order.

    The parameters are those of `Violation`.

    In the text, each operation has a label: its number in `order`, a letter if it is stuck, or a
    question mark and a number if its outcome is unknown and it is not in `order`.
    """
    states = [model.init()]  # before, between and after the operations of `order`
    for operation in order:
        states.append(model.step(states[-1], operation.request)[0])
    cause = probable_cause(model, order, states, stuck[0], not_done)
    placed = set(map(id, order))
    unknown = [
        operation
        for operation in operations
        if isinstance(operation.outcome, Unknown)
        and id(operation) not in placed
        and operation.called <= stuck[0].returned
    ]
    start = max(0, len(order) - MAX_SHOWN)
    shown = [
        (str(number), operation, f'then {model.describe_state(states[number])}')
        for number, operation in enumerate(order[start:], start + 1)
    ]
    candidates = []
    for label, operation in zip(ascii_uppercase, stuck[:MAX_SHOWN], strict=False):
        _, expected = model.step(states[-1], operation.request)
        note = f'but the model allows {model.describe_output(expected)}'
        candidates.append((label, operation, note))
    unplaced = [
        (f'?{number}', operation, 'may have taken effect, but that would not help')
        for number, operation in enumerate(unknown[-MAX_SHOWN:], 1)
    ]
    of = '' if partition is None else f', partition {partition!r}'
    headline = [
        f'Not linearizable ({type(model).__name__}{of}, {len(operations)} operations).',
        f'No order of the operations explains the result that client {stuck[0].client} got at '
        f'{stuck[0].returned:.6f} s: {_call_text(model, stuck[0])}',
    ]
    return '\n'.join(
        chain(
            headline,
            [f'Probable cause: {cause}.'] if cause else [],
            [
                '',
                f'The last steps of the valid order that gets furthest ({len(order)} operations):',
            ],
            [f'  before  {model.describe_state(states[start])}'],
            _table(model, shown),
            ['', f'In state {model.describe_state(states[-1])}, one of these must come next:'],
            _table(model, candidates),
            _table(model, unplaced),
            ['', 'Timeline (one column per event; > marks a call that has not returned):'],
            _timeline(
                [(label, operation) for label, operation, _ in shown + candidates + unplaced]
            ),
        )
    )


def _call_text(model: Model[Any], operation: Operation) -> str:
    request = model.describe(operation.request)
    if isinstance(operation.outcome, Unknown):
        return f'{request} -> ?'
    return f'{request} -> {model.describe_output(operation.output)}'


def _table(model: Model[Any], labelled: Sequence[tuple[str, Operation, str]]) -> list[str]:
    """Return aligned lines, one for each operation: label, client, call, times and note.

    labelled: for each line, the label (see `explain`), the operation, and the note.
    """
    rows = [
        (
            f'{label:>6}  client {operation.client}',
            _call_text(model, operation),
            _times(operation),
            note,
        )
        for label, operation, note in labelled
    ]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return [
        '  '.join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip()
        for row in rows
    ]


def _times(operation: Operation) -> str:
    if operation.returned == inf:
        return f'[{operation.called:.6f}, ...'
    return f'[{operation.called:.6f}, {operation.returned:.6f}]'


def _timeline(labelled: Sequence[tuple[str, Operation]]) -> list[str]:
    """Return the lines of the timeline, in which each operation is a bar from call to return.

    A client has one line, or several if its operations overlap.

    labelled: pairs of a label (see `explain`) and an operation.
    """
    instants = sorted(
        {instant for _, each in labelled for instant in (each.called, each.returned)} - {inf}
    )
    column = max(MIN_COLUMN_WIDTH, *(len(label) + 1 for label, _ in labelled))
    columns = {instant: column * rank for rank, instant in enumerate(instants)}
    rows: dict[str, list[str]] = {}
    for label, operation in sorted(labelled, key=lambda pair: pair[1].called):
        start = columns[operation.called]
        end = columns.get(operation.returned, column * len(columns))
        bar = f'|{label}'.ljust(end - start, '-') + ('>' if operation.returned == inf else '|')
        # A lane is one line of a client. Use the first lane that ends before the bar, or a new one.
        lanes = rows.setdefault(str(operation.client), [])
        # `free` is the index of that lane. The slice replaces the lane, or adds it at the end.
        free = next((lane for lane, text in enumerate(lanes) if len(text) <= start), len(lanes))
        lanes[free : free + 1] = [(lanes[free] if free < len(lanes) else '').ljust(start) + bar]
    width = max(map(len, rows))
    return [
        f'  client {client:{width}}  {lane}' for client in sorted(rows) for lane in rows[client]
    ]
