"""`probable_cause`: names the mistake in a program that would explain a wrong result.

A checker can only say that a result is wrong. But a few mistakes are typical, and each of them
leads to a certain wrong result. This module tries three: a command that took effect but was
recorded as not done, a stale read, and a command that was executed too often.
"""

from collections.abc import Callable, Sequence
from typing import Any, Optional

from consensual.testing.linearizability.operation import Operation
from consensual.testing.models import Model

MOST_REPETITIONS = 5
"""Maximum number of extra executions of one command that are tried to explain a result."""


def probable_cause(
    model: Model[Any],
    order: Sequence[Operation],
    states: Sequence[Any],
    wrong: Operation,
    not_done: Sequence[Operation],
) -> Optional[str]:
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

    for operation in reversed(not_done):
        if operation.called < wrong.returned:
            state, _ = model.step(states[-1], operation.request)
            if state != states[-1] and is_right_in(state):
                return (
                    f'{call(operation)} took effect, but was recorded as not done. Does the '
                    'program take OutcomeUnknown for a failure? Only ClusterError and CallerError '
                    'mean that nothing was done, and only if no earlier attempt had an unknown '
                    'outcome'
                )
    for operation, state in zip(reversed(order), reversed(states[:-1]), strict=True):
        is_read = model.step(state, wrong.request)[0] == state
        if operation.returned < wrong.called and is_read and is_right_in(state):
            return (
                f'a stale read: the result was right until {call(operation)}, which had returned '
                'before this call began. Attributes of a replicated object, and queries with '
                "consistency='local', show the state of one node: await a query instead"
            )
    superfluous = _superfluous(model, order, states[-1], is_right_in)
    if superfluous is not None:
        request, number = superfluous
        return (
            f'{model.describe(request)} took effect too often, by {number}. Does the program '
            'repeat a command after OutcomeUnknown? Then give each command an id, by which the '
            'object recognises the repetition'
        )
    return None


def _superfluous(
    model: Model[Any],
    order: Sequence[Operation],
    last: Any,
    is_right_in: Callable[[Any], bool],
) -> Optional[tuple[Any, int]]:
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
