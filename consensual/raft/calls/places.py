"""Limits how many calls may wait on a node for a change. Nodes and clients both enforce this.

Each waiting call takes a slot. Each kind of call has its own pool of slots, so that one kind cannot
lock out the calls that would end its wait:

    watch      waits until the result of a query changes
    condition  waits until a command's `when` condition holds
    extra      waits for a `when` for which its process already has a slot, but with different
               arguments for `unless`; for example, a `put` with a different key

A call that only asks for the current result needs no slot. An 'extra' call that finds no free slot
does not fail, but queues in its own process (`Siblings`).
"""

from asyncio import Future, get_running_loop
from collections import Counter, OrderedDict
from typing import Literal

WaitKind = Literal['watch', 'condition', 'extra']

EXTRA_SIZE = 1 << 22
"""Limit on the total length of the parameters of all 'extra' calls, in characters.

These calls share a memory budget with the commands that would unblock them, so they must not
exhaust it.
"""


class Places:
    """Counts the slots that waiting calls occupy on one node or client, for each kind of call."""

    def __init__(self) -> None:
        self._counts = Counter[WaitKind]()
        self._sizes = Counter[WaitKind]()

    def take(self, kind: WaitKind, size: int, limit: int) -> bool:
        """Take one of the `limit` slots of a kind. Return False if none is free.

        size: the length of the call's parameters.
        """
        is_too_large = kind == 'extra' and self._sizes[kind] + size > EXTRA_SIZE
        if is_too_large or self._counts[kind] >= limit:
            return False
        self._counts[kind] += 1
        self._sizes[kind] += size
        return True

    def free(self, kind: WaitKind, size: int) -> None:
        """Release a slot. Pass the same `kind` and `size` as to `take`."""
        self._counts[kind] -= 1
        self._sizes[kind] -= size


class Siblings:
    """Shares a node's waiting slots among the calls of one process that wait for the same `when`.

    Example: a process calls `put` with the keys a, b and c on a full queue. All three wait for the
    same `when`: the queue has space. But each call can also be unblocked by its own `unless`: a job
    with its key exists. So the node has to watch each call separately, in a slot of its own.

        a   holds a 'condition' slot, like any waiting call
        b   holds an 'extra' slot
        c   found no free 'extra' slot, and queues here; nothing watches its key in the meantime

    When a or b has sent its command or given up, c asks for a slot again. Once a has left, the next
    call to ask gets the 'condition' slot, so the calls make progress even without 'extra' slots.

    An `attempt` is any object that identifies one call.
    """

    def __init__(self) -> None:
        self._condition_holder: object = None  # the attempt that holds the 'condition' slot
        self._placed: set[object] = set()  # the attempts that hold a slot, or may request one
        self._queued: OrderedDict[object, Future[None]] = OrderedDict()

    def __len__(self) -> int:
        return len(self._placed) + len(self._queued)

    async def choose_place(self, attempt: object) -> WaitKind:
        """Wait behind any queued attempts, then return the kind of slot to request from the node.

        The attempt must call `leave` when it ends.
        """
        if self._queued and attempt not in self._placed:
            await self._queue(attempt)
        self._placed.add(attempt)
        if self._condition_holder is None:
            self._condition_holder = attempt
        return 'condition' if self._condition_holder is attempt else 'extra'

    async def wait_after_refusal(self, attempt: object) -> None:
        """After an 'extra' slot was refused, wait until another attempt releases its slot."""
        if self._condition_holder is not None:  # otherwise the 'condition' slot is free now
            self._placed.remove(attempt)
            await self._queue(attempt)

    def _queue(self, attempt: object) -> Future[None]:
        self._queued[attempt] = get_running_loop().create_future()
        return self._queued[attempt]

    def leave(self, attempt: object) -> None:
        """Remove an attempt. If it held a slot, wake the first queued attempt."""
        self._queued.pop(attempt, None)
        if attempt not in self._placed:
            return
        self._placed.remove(attempt)
        if self._condition_holder is attempt:
            self._condition_holder = None
        if self._queued:
            successor, turn = self._queued.popitem(last=False)
            # Hand over the slot even if the successor was just cancelled. A cancelled attempt still
            # calls `leave`, which passes the slot on to the next attempt in the queue.
            self._placed.add(successor)
            if not turn.done() and not turn.get_loop().is_closed():
                turn.set_result(None)
