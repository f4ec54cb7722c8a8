"""`check`: tells whether a history of concurrent calls is linearizable.

A history is linearizable if each operation can be placed at one instant between its call and its
return so that the model, which executes the operations in that order, returns the same outputs
(Herlihy & Wing, "Linearizability: a correctness condition for concurrent objects", 1990).

A *partition* is an independent part of the model's state, such as one key; see `Model.partition`.
See `search` for the algorithm and `counterexample` for the text of a violation.
"""

from collections import deque
from collections.abc import Hashable, Iterable
from dataclasses import dataclass, field
from time import monotonic
from typing import Any, ClassVar, Self

from consensual.testing.linearizability.counterexample import explain
from consensual.testing.linearizability.history import NotDone, Operation, Unknown
from consensual.testing.linearizability.search import Search
from consensual.testing.models import Model

MAX_STEPS = 2_000_000
"""Default limit on the calls of `Model.step`. They take some seconds and up to 500 MB of memory."""

SLICE = 10_000
"""The search of a partition pauses after this many steps, so that other partitions get a turn."""


@dataclass(frozen=True, slots=True)
class Linearizable:
    """The history is linearizable.

    steps: how many times `Model.step` was called.
    """

    steps: int

    is_linearizable: ClassVar[bool] = True

    def __str__(self) -> str:
        return f'linearizable ({self.steps} steps)'


@dataclass(frozen=True, slots=True, repr=False)
class Violation(str):
    """The history is not linearizable. The string value is a readable counter-example.

    This is a subclass of `str`, because pytest truncates any other kind of assertion message.

    model: the model that the history was compared with.
    partition: the part of the model's state in which the violation occurred. The check stops at the
        first violation, so other partitions may not have been checked.
    operations: the operations of that partition that may have taken effect, ordered by call.
    order: a subset of `operations`, in the valid order that reaches furthest in time. It contains
        all operations that returned before `stuck[0]`. No valid order contains `stuck[0]` as well.
    stuck: the operations that may follow `order` according to their times, ordered by return. One
        of them must be next, but the model rejects all of their outputs.
    steps: how many times `Model.step` was called.
    not_done: the operations of that partition that were recorded as not done.
    """

    model: Model[Any]
    partition: Hashable = field()  # type: ignore[assignment]  # replaces `str.partition`
    operations: tuple[Operation, ...]
    order: tuple[Operation, ...]
    stuck: tuple[Operation, ...]
    steps: int
    not_done: tuple[Operation, ...] = ()

    is_linearizable: ClassVar[bool] = False

    def __new__(
        cls,
        model: Model[Any],
        partition: Hashable,
        operations: tuple[Operation, ...],
        order: tuple[Operation, ...],
        stuck: tuple[Operation, ...],
        steps: int,  # noqa: ARG004 - `__init__` keeps it
        not_done: tuple[Operation, ...] = (),
    ) -> Self:
        """Return a text that explains the violation."""
        return str.__new__(cls, explain(model, partition, operations, order, stuck, not_done))

    def __getnewargs__(self) -> tuple[Any, ...]:  # for copy and pickle
        known = self.operations, self.order, self.stuck, self.steps, self.not_done
        return self.model, self.partition, *known


@dataclass(frozen=True, slots=True, repr=False)
class Undecided:
    """The check hit its step or time limit before reaching a verdict.

    Use a higher limit, a shorter history, fewer concurrent clients, or more partitions.

    partitions: the parts of the model's state that were not fully checked. All other partitions are
        linearizable.
    steps: how many times `Model.step` was called.
    """

    partitions: tuple[Hashable, ...]
    steps: int

    is_linearizable: ClassVar[bool] = False  # not known, but a test must not pass

    def __repr__(self) -> str:
        return (
            f'undecided after {self.steps} steps: {len(self.partitions)} partitions have not been '
            f'checked, including {self.partitions[0]!r}; allow more steps or record shorter '
            'histories'
        )


Result = Linearizable | Violation | Undecided


def check(
    history: Iterable[Operation],
    model: Model[Any],
    *,
    max_steps: int | None = MAX_STEPS,
    timeout: float | None = None,
) -> Result:
    """Return whether the history is linearizable with respect to the model.

    history: a `History`, or operations in any order.
    model: the correct behaviour of the system when operations run sequentially.
    max_steps: roughly how many times `Model.step` may be called; None for no limit.
    timeout: the maximum duration of the check in seconds; None for no limit. With a timeout, the
        result may depend on the speed of the machine.

    Returns `Linearizable`, `Violation` or `Undecided`. Use
    `assert result.is_linearizable, result` to show the counter-example.

    Raises `ValueError` for a request that the model does not know, and `TypeError` when the
    model's states are not hashable.
    """
    # By partition: the operations that may have taken effect, and those that were not done.
    partitions: dict[Hashable, list[Operation]] = {}
    not_done: dict[Hashable, list[Operation]] = {}
    for operation in sorted(history, key=lambda operation: operation.called):
        groups = not_done if isinstance(operation.outcome, NotDone) else partitions
        groups.setdefault(model.partition(operation.request), []).append(operation)
    searches = deque((key, Search(part, model)) for key, part in partitions.items())
    deadline = None if timeout is None else monotonic() + timeout
    steps = 0
    # Search the partitions in turn, `SLICE` steps at a time. Otherwise a partition that takes long
    # could use up all steps before a violation in another one is found.
    while searches:
        budget = SLICE if max_steps is None else min(SLICE, max_steps - steps)
        if budget <= 0 or (deadline is not None and monotonic() >= deadline):
            return Undecided(tuple(key for key, _ in searches), steps)
        key, search = searches.popleft()
        before = search.steps
        has_valid_order = search.run(budget)
        steps += search.steps - before
        if has_valid_order is None:  # the search has not ended: continue it after the others
            searches.append((key, search))
        elif not has_valid_order:
            return _make_violation(
                model, key, partitions[key], search.furthest(), steps, not_done.get(key, [])
            )
    return Linearizable(steps)


def _make_violation(
    model: Model[Any],
    partition: Hashable,
    operations: list[Operation],
    order: list[Operation],
    steps: int,
    not_done: list[Operation],
) -> Violation:
    """Return the violation, and find out which operations are `stuck`.

    order: the valid order that gets furthest.

    Of the operations that are not in `order`, let r be the one that returned first. Operations
    that were called after r returned must follow r. So only those that were called by then,
    including r, can come next.
    """
    placed = set(map(id, order))  # by identity, because two operations may be equal
    remaining = [
        operation
        for operation in operations
        if id(operation) not in placed and not isinstance(operation.outcome, Unknown)
    ]
    remaining.sort(key=lambda operation: operation.returned)
    stuck = tuple(operation for operation in remaining if operation.called <= remaining[0].returned)
    known = tuple(operations), tuple(order), stuck, steps, tuple(not_done)
    return Violation(model, partition, *known)
