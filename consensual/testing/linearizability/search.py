"""`Search`: finds an order of one partition's operations that the model allows.

The algorithm is a depth-first search by Wing & Gong ("Testing and verifying concurrent objects",
1993). Candidates for the next operation are those that were called before any remaining operation
returned. Take one whose output the model allows; if there is none, take the last one back and try
another. Lowe ("Testing for linearizability", 2017) added two improvements. Calls and returns are in
a doubly linked list, from which an operation can be removed and put back in constant time. And
configurations (the set of operations taken so far, and the model's state) are remembered, so that
none is searched twice.

This implementation adds two things. First, an operation that only reads is taken as soon as it is
possible, and no other order is tried (see `Model.is_reading`). Second, operations with an unknown
outcome are supported. They have no return, so they may take effect at any time after their call,
or never. In most histories, three rules avoid the exponential cost of trying them everywhere:

- They are not in the linked list. They are tried only as a *detour*: as few of them as possible,
  right before an operation that the model allows only after them.
- Of several with equal requests (*twins*), the one called first is taken first. Twins are
  interchangeable, because none of them has to end before another operation.
- A configuration is also skipped if it was seen before with only a subset of the unknown operations
  that are taken now. Everything that is possible now was also possible then.
"""

from bisect import bisect_left
from collections import deque
from collections.abc import Hashable, Iterator, Sequence
from typing import Any, NamedTuple

from consensual.testing.linearizability.history import Operation, Unknown
from consensual.testing.models import Model

Configuration = tuple[int, int, Hashable]
"""The operations with a known outcome that were taken so far, and the model's state (Lowe's term).

These operations are numbered in the order of their calls. The first item is the lowest number that
is not taken; the bits of the second item stand for the operations from there on. For example,
(2, 0b100, state) means that 0, 1 and 4 are taken.
"""


class Move(NamedTuple):
    """Operation that may come next, with the detour that makes it possible.

    entry: the index of the operation's call in the linked list of calls and returns.
    detour: the numbers of the operations with unknown outcome that come right before it.
    spent: all operations with unknown outcome that were taken so far, including the detour. Bit n
        stands for operation n.
    state: the model's state after the operation.
    """

    entry: int
    detour: tuple[int, ...]
    spent: int
    state: Any


class Frame(NamedTuple):
    """Configuration on the current path, and the moves that were not tried from it yet.

    moves: the untried moves. Between them it may yield None, so that `Search.run` can pause.
    lowest, window: the first two items of the `Configuration`.
    spent: see `Move`.
    """

    moves: Iterator[Move | None]
    lowest: int
    window: int
    spent: int


class Search:
    """Search for a valid order, which can be interrupted and resumed.

    steps: how many times `Model.step` was called.
    """

    def __init__(self, operations: Sequence[Operation], model: Model[Any]) -> None:
        in_order = sorted(operations, key=lambda operation: operation.called)
        self._known = [each for each in in_order if not isinstance(each.outcome, Unknown)]
        self._unknown = [each for each in in_order if isinstance(each.outcome, Unknown)]
        self.steps = 0
        self._model = model
        self._step = model.step
        self._allows = model.allows
        self._link_events()
        self._bits = [1 << number for number in range(len(self._unknown))]
        self._twins = _find_twins(self._unknown)
        self._path: list[Move] = []  # the moves taken so far
        # The path that got furthest: the entry of its first missing return, its length, its moves.
        self._furthest: tuple[int, int, list[Move]] = (-1, -1, [])
        state = model.init()
        # The values of `spent` with which each configuration was seen.
        self._seen: dict[Configuration, tuple[int, ...]] = {(0, 0, state): (0,)}
        self._stack = [Frame(self._moves(state, 0), lowest=0, window=0, spent=0)]

    def _link_events(self) -> None:
        """Create the linked list of calls and returns, ordered by time.

        At the same instant, calls come before returns, so that these operations are concurrent.
        Entry 0 is both the head and the tail. `_return_of` maps the entry of a call to that of its
        return, and all other entries to 0. `_number_of` maps an entry to its index in `_known`.
        """
        # Each event is a time, 0 for a call or 1 for a return, and the operation's number.
        events = sorted(
            event
            for number, operation in enumerate(self._known)
            for event in ((operation.called, 0, number), (operation.returned, 1, number))
        )
        size = len(events) + 1
        self._next: list[int] = [*range(1, size), 0]
        self._previous = [size - 1, *range(size - 1)]
        self._number_of = [-1] + [number for _, _, number in events]
        self._return_of = [0] * size
        call_of: dict[int, int] = {}
        for entry, (_, is_return, number) in enumerate(events, 1):
            if is_return:
                self._return_of[call_of[number]] = entry
            else:
                call_of[number] = entry
        self._requests = [operation.request for operation in self._known]
        self._outputs = [operation.output for operation in self._known]
        self._is_reading = list(map(self._model.is_reading, self._requests, self._outputs))
        # For each operation with an unknown outcome, the last entry before its call.
        self._called_after: list[int] = [
            bisect_left(events, (operation.called, 1, -1)) for operation in self._unknown
        ]

    def run(self, steps: int) -> bool | None:
        """Continue the search for about `steps` steps.

        Returns True if there is a valid order, False if there is none, None if undecided so far.
        """
        limit = self.steps + steps
        while len(self._path) < len(self._known):
            if self.steps >= limit:
                return None
            try:
                move = next(self._stack[-1].moves)
            except StopIteration:
                if not self._take_back():
                    return False
            else:
                if move is not None:
                    self._take(move)
        return True

    def furthest(self) -> list[Operation]:
        """Return the order that gets furthest, after `run` has returned False.

        Of the operations that this order lacks, take the one that returned first: no valid order
        gets past that return. Of the orders that get up to it, this is one of the longest.
        """
        operations: list[Operation] = []
        for move in self._furthest[2]:
            operations.extend(self._unknown[number] for number in move.detour)
            operations.append(self._known[self._number_of[move.entry]])
        return operations

    def _moves(self, state: Any, spent: int) -> Iterator[Move | None]:
        """Yield the moves that are possible now, those without a detour first; see `Frame`."""
        direct, is_forced = self._direct_moves(state, spent, ())
        yield from direct
        if self._unknown and not is_forced:
            yield from self._detours(state, spent)

    def _direct_moves(
        self, state: Any, spent: int, detour: tuple[int, ...]
    ) -> tuple[list[Move], bool]:
        """Return the moves that can follow `detour` directly, and whether the move is forced.

        Candidates are the operations that were called before any remaining one returned. The
        moves are ordered by return. If a possible operation only reads, it is forced: no other move
        is tried, because in any valid order the read could be moved here from its later place.
        """
        moves = []
        entry = self._next[0]
        while self._return_of[entry]:  # until the first entry that is not a call
            number = self._number_of[entry]
            self.steps += 1
            after, expected = self._step(state, self._requests[number])
            if self._allows(self._requests[number], expected, self._outputs[number]):
                moves.append(Move(entry, detour, spent, after))
                if self._is_reading[number]:
                    self._check_unchanged(number, state, after)
                    return moves[-1:], True
            entry = self._next[entry]
        if len(moves) > 1:
            moves.sort(key=lambda move: self._return_of[move.entry])
        return moves, False

    def _detours(self, state: Any, spent: int) -> Iterator[Move | None]:
        """Yield the moves that become possible after operations with unknown outcome.

        A breadth-first search, so that detours with few operations come first. Also yields None
        before each step, so that `run` can interrupt the search.
        """
        # Only operations that were called before the first remaining return can come before it.
        # These are the first `eligible` ones in `_unknown`, which is ordered by call.
        eligible: int = bisect_left(self._called_after, self._first_return())
        # Like `_seen`, but for the states during this detour.
        reached: dict[Any, tuple[int, ...]] = {state: (spent,)}
        frontier: deque[tuple[Any, int, tuple[int, ...]]] = deque([(state, spent, ())])
        while frontier:
            state, spent, detour = frontier.popleft()
            for number in range(eligible):
                bit = self._bits[number]
                twin = self._twins[number]
                if spent & (bit | twin) != twin:
                    continue  # already taken, or its earlier twin is not taken yet
                yield None
                self.steps += 1
                after, _ = self._step(state, self._unknown[number].request)
                if _remember(reached, after, spent | bit):
                    longer = (*detour, number)
                    moves, is_forced = self._direct_moves(after, spent | bit, longer)
                    yield from moves
                    if not is_forced:
                        frontier.append((after, spent | bit, longer))

    def _check_unchanged(self, number: int, state: Any, after: Any) -> None:
        if after != state:
            raise ValueError(
                f'is_reading() returns True for {self._known[number].request!r}, but step() '
                f'changes the state from {state!r} to {after!r}: fix one of these methods'
            )

    def _first_return(self) -> int:
        """Return the entry of the first return that is still in the list."""
        entry = self._next[0]
        while self._return_of[entry]:
            entry = self._next[entry]
        return entry

    def _take(self, move: Move) -> None:
        """Take the operation, unless that leads to a configuration that was searched before."""
        _, lowest, window, _ = self._stack[-1]
        window |= 1 << (self._number_of[move.entry] - lowest)
        if window & 1:
            # Operation `lowest` is taken now. Advance `lowest` to the next operation that is not
            # taken, by shifting out the trailing 1 bits of the window. 0b1011 has 2 of them.
            ones = (~window & (window + 1)).bit_length() - 1
            window >>= ones
            lowest += ones
        if _remember(self._seen, (lowest, window, move.state), move.spent):
            self._unlink(move.entry)
            self._path.append(move)
            moves = self._moves(move.state, move.spent)
            self._stack.append(Frame(moves, lowest, window, move.spent))

    def _take_back(self) -> bool:
        """Take the last operation back; return False if there is nothing left to try."""
        # A path gets further if its first missing return is later, then if it is longer.
        reach = self._first_return(), len(self._path)
        if reach > self._furthest[:2]:
            self._furthest = *reach, self._path.copy()
        self._stack.pop()
        if self._path:
            self._relink(self._path.pop().entry)
        return bool(self._stack)

    def _unlink(self, call: int) -> None:
        """Remove the operation's call and return from the list. They keep their own links."""
        for entry in (call, self._return_of[call]):
            before, after = self._previous[entry], self._next[entry]
            self._next[before] = after
            self._previous[after] = before

    def _relink(self, call: int) -> None:
        """Undo the last `_unlink`, by the links that the two entries have kept."""
        for entry in (self._return_of[call], call):
            self._next[self._previous[entry]] = entry
            self._previous[self._next[entry]] = entry


def _remember(seen: dict[Any, tuple[int, ...]], key: Any, spent: int) -> bool:
    """Add a key with `spent` (see `Move`) to `seen`; return whether the pair is new.

    The pair is not new if the key was seen with a subset of `spent`. Then nothing is added.
    """
    known = seen.get(key, ())
    for other in known:
        if other & ~spent == 0:
            return False
    seen[key] = (*known, spent)
    return True


def _find_twins(operations: Sequence[Operation]) -> list[int]:
    """Return, for each operation, the bit of the last earlier one with an equal request, or 0."""
    last: dict[str, int] = {}
    twins = []
    for number, operation in enumerate(operations):
        text = repr(operation.request)  # the request itself may not be hashable
        twin = last.get(text)
        is_twin = twin is not None and operations[twin].request == operation.request
        twins.append(1 << twin if twin is not None and is_twin else 0)
        last[text] = number
    return twins
