"""Models for `consensual.testing.check`, which tests whether a history is linearizable.

A *history* records concurrent operations, each with its request and its output. A model is a
sequential specification: it defines the correct outputs when operations do not overlap. Write the
requests of a history in these forms:

==========  ==========================================  ===================================
model       request                                     output
==========  ==========================================  ===================================
Register    ('read',)                                   the value
Register    ('write', value)                            None
KeyValue    ('get', key)                                the value, None if the key has none
KeyValue    ('put', key, value)                         None
KeyValue    ('delete', key)                             whether the key had a value
KeyValue    ('cas', key, expected, value)               whether the key had the expected value
Counter     ('get',)                                    the total
Counter     ('add', amount)                             the new total, or None
Queue       ('enqueue', item)                           None
Queue       ('dequeue',)                                the oldest item, None if empty
Lock        ('acquire', lock, owner)                    whether the lock was free
Lock        ('release', lock, owner)                    whether the owner held the lock
==========  ==========================================  ===================================
"""

from abc import ABC, abstractmethod
from collections.abc import Hashable
from dataclasses import dataclass
from typing import Any, Generic, NoReturn, TypeVar

from consensual.testing.linearizability.history import Raised, frozen

State = TypeVar('State', bound=Hashable)


class Model(ABC, Generic[State]):
    """Base class for models. Subclasses must define `init` and `step`; the rest is optional.

    States must be hashable, and `step` must return a new state instead of changing the old one. In
    the requests that a model receives, lists are replaced by tuples, and dicts by hashable dicts.
    """

    @abstractmethod
    def init(self) -> State:
        """Return the state before the first operation. Each `partition` starts with this state."""

    @abstractmethod
    def step(self, state: State, request: Any) -> tuple[State, Any]:
        """Return the state after an operation, and the operation's output.

        Must be deterministic and without side effects. For an operation that raises, return a
        `Raised` as the output. Call `refuse` for an unknown request.
        """

    def allows(self, request: Any, expected: Any, output: Any) -> bool:  # noqa: ARG002
        """Return whether the recorded `output` is correct, given the `expected` one from `step`.

        By default they must be equal. Override this method to be less strict, for example if the
        text of an error does not matter, or if clients did not record the output.
        """
        # Recorded outputs contain tuples instead of lists, but `step` may return lists.
        return bool(expected == output or frozen(expected) == output)

    def partition(self, request: Any) -> Hashable:  # noqa: ARG002
        """Return the partition of an operation, such as its key; by default there is only one.

        A partition is a part of the state that is independent of all others: no operation may
        depend on two of them. Partitions are checked separately, which is much faster
        (P-compositionality: Horn & Kroening, "Faster linearizability checking via
        P-compositionality", 2015, §3).
        """
        return None

    def is_reading(self, request: Any, output: Any) -> bool:  # noqa: ARG002
        """Return whether an operation with this output never changes the state.

        This makes checks faster. Return True for reads, and for operations whose output says that
        they changed nothing, such as a failed compare-and-set. False is always correct.
        """
        return False

    def describe(self, request: Any) -> str:
        """Format a request for display in counter-examples, such as `put('a', 1)`."""
        match request:
            case (str(name), *parameters):
                return f'{name}({", ".join(map(repr, parameters))})'
        return repr(request)

    def describe_output(self, output: Any) -> str:
        """Format an output for display in counter-examples."""
        return f'an error: {output.text}' if isinstance(output, Raised) else repr(output)

    def describe_state(self, state: State) -> str:
        """Format a state for display in counter-examples."""
        return repr(state)

    def refuse(self, request: Any) -> NoReturn:
        """Raise `ValueError` to reject a request that the model does not support."""
        raise ValueError(
            f'{type(self).__name__} has no operation {request!r}; '
            'see the documentation of the model for valid requests'
        )


@dataclass(frozen=True)
class Register(Model[Hashable]):
    """A single value that can be read and written.

    initial: the value before the first write.
    """

    initial: Hashable = None

    def init(self) -> Hashable:
        """Return the initial value."""
        return self.initial

    def step(self, state: Hashable, request: Any) -> tuple[Hashable, Any]:
        """Read or write the value."""
        match request:
            case ('read',):
                return state, state
            case ('write', value):
                return value, None
        self.refuse(request)

    def is_reading(self, request: Any, output: Any) -> bool:  # noqa: ARG002
        """Return True for reads."""
        return bool(request == ('read',))


class KeyValue(Model[Hashable]):
    """A key-value store with compare-and-set. None means no value. Each key is a partition."""

    def init(self) -> Hashable:
        """Return None, because keys initially have no value."""
        return None

    def step(self, state: Hashable, request: Any) -> tuple[Hashable, Any]:
        """Get, put, delete or compare-and-set the value of the partition's key."""
        match request:
            case ('get', _):
                return state, state
            case ('put', _, value):
                return value, None
            case ('cas', _, expected, value):
                return (value, True) if state == expected else (state, False)
            case ('delete', _):
                return None, state is not None
        self.refuse(request)

    def partition(self, request: Any) -> Hashable:
        """Return the key."""
        match request:
            case (_, str() | int() as key, *_):
                return key
        self.refuse(request)

    def is_reading(self, request: Any, output: Any) -> bool:
        """Return True for `get`, and for `cas` and `delete` that changed nothing."""
        return request[0] == 'get' or (output is False and request[0] in {'cas', 'delete'})


@dataclass(frozen=True)
class Counter(Model[int]):
    """A counter that keeps a running total.

    initial: the total before the first addition.
    """

    initial: int = 0

    def init(self) -> int:
        """Return the initial total."""
        return self.initial

    def step(self, state: int, request: Any) -> tuple[int, Any]:
        """Add an amount, or get the total."""
        match request:
            case ('get',):
                return state, state
            case ('add', amount):
                return state + amount, state + amount
        self.refuse(request)

    def allows(self, request: Any, expected: Any, output: Any) -> bool:
        """Also allow None as the output of `add`, for systems that do not return the new total."""
        return expected == output or (output is None and request[0] == 'add')

    def is_reading(self, request: Any, output: Any) -> bool:  # noqa: ARG002
        """Return True for `get`."""
        return bool(request == ('get',))


class Queue(Model[tuple[Any, ...]]):
    """A FIFO queue. Items must not be None, because None stands for an empty queue."""

    def init(self) -> tuple[Any, ...]:
        """Return the empty queue."""
        return ()

    def step(self, state: tuple[Any, ...], request: Any) -> tuple[tuple[Any, ...], Any]:
        """Enqueue at the end, or dequeue from the front."""
        match request:
            case ('enqueue', item) if item is not None:
                return (*state, item), None
            case ('dequeue',):
                return (state[1:], state[0]) if state else (state, None)
        self.refuse(request)

    def is_reading(self, request: Any, output: Any) -> bool:
        """Return True for `dequeue` from an empty queue."""
        return output is None and request == ('dequeue',)


class Lock(Model[Hashable]):
    """Named locks, which are not reentrant. Each lock is a partition.

    An `acquire` that waits until the lock is free has the output True. Owners must not be None,
    because None stands for a free lock.
    """

    def init(self) -> Hashable:
        """Return None, because the lock is initially free."""
        return None

    def step(self, state: Hashable, request: Any) -> tuple[Hashable, Any]:
        """Acquire the lock if it is free, or release it if `owner` holds it."""
        match request:
            case ('acquire', _, owner) if owner is not None:
                return (owner, True) if state is None else (state, False)
            case ('release', _, owner) if owner is not None:
                return (None, True) if state == owner else (state, False)
        self.refuse(request)

    def partition(self, request: Any) -> Hashable:
        """Return the lock's name."""
        match request:
            case (_, str() | int() as lock, *_):
                return lock
        self.refuse(request)

    def describe_state(self, state: Hashable) -> str:
        """Describe who holds the lock, or say that it is free."""
        return 'free' if state is None else f'held by {state!r}'

    def is_reading(self, request: Any, output: Any) -> bool:  # noqa: ARG002
        """Return True for an `acquire` or `release` that failed."""
        return output is False
