"""`Operation`: one call of a client, with its request, its outcome, and when it began and ended."""

from collections.abc import Hashable
from dataclasses import dataclass
from math import inf
from typing import Any, Union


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
    """The operation took effect and raised an error with `text`, as the code of a command can.

    A model whose operations can raise returns a `Raised` as the output of a step.
    """

    text: str


@dataclass(frozen=True, slots=True)
class NotDone:
    """The operation did not take effect and never will. It does not change `check`'s verdict."""

    reason: str = ''


@dataclass(frozen=True, slots=True)
class Unknown:
    """It is not known whether the operation has taken effect, will do so later, or never will."""

    reason: str = ''


Outcome = Union[Returned, Raised, NotDone, Unknown]


@dataclass(frozen=True, slots=True)
class Operation:
    """One call of a client.

    client: the client's number or name.
    request: the request in the form that the model understands, such as ('put', 'key', 'value').
    outcome: the result of the call.
    called, returned: when the call began and ended, in seconds of a clock that all clients share.
        If one operation ends at the same instant at which another begins, they are concurrent.
        For an operation with an `Unknown` outcome, `returned` is infinite.

    Raises `ValueError` when `returned` is before `called`.
    """

    client: Union[int, str]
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
                f'{self.request!r} of client {self.client!r} began at {self.called} but ended at '
                f'{self.returned}: all clients must share one clock'
            )

    @property
    def output(self) -> Hashable:
        """The output to compare with that of `Model.step`: the returned value, or the `Raised`.

        Has no meaning for an operation that was not done, or whose outcome is unknown.
        """
        return self.outcome.value if isinstance(self.outcome, Returned) else self.outcome
