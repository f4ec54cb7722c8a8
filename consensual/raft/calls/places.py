"""The limits for calls that wait on a node for a change. Nodes and clients both count them.

Each kind has places of its own, so none can keep out the calls that would end its wait:

    watch      waits for another result of a query
    condition  waits until the `when` of a command holds
    extra      waits for a `when` for which its process has a place already, but with other
               arguments for `unless`, as a `put` with another key does

A call that only asks for the present result needs no place. An extra call that finds none does not
fail: it queues in its own process; see `Siblings`.
"""

from asyncio import Future, get_running_loop
from collections import Counter, OrderedDict
from typing import Literal

WaitKind = Literal['watch', 'condition', 'extra']

EXTRA_SIZE = 1 << 22
"""Characters that the parameters of all extra calls may have together. They use the same memory as
the commands that they wait for, so they must not fill it."""


class Places:
    """The places that are taken on one node or client. A size is that of a call's parameters."""

    def __init__(self) -> None:
        self._counts = Counter[WaitKind]()
        self._sizes = Counter[WaitKind]()

    def take(self, kind: WaitKind, size: int, limit: int) -> bool:
        """Take one of the `limit` places of a kind. Return False if none is free."""
        is_too_large = kind == 'extra' and self._sizes[kind] + size > EXTRA_SIZE
        if is_too_large or self._counts[kind] >= limit:
            return False
        self._counts[kind] += 1
        self._sizes[kind] += size
        return True

    def free(self, kind: WaitKind, size: int) -> None:
        """Give a place back."""
        self._counts[kind] -= 1
        self._sizes[kind] -= size


class Siblings:
    """Shares the places of a node among calls of one process that wait for the same `when`.

    Example: a process calls `put` with the keys a, b and c on a full queue. All three wait for the
    same `when`: the queue has space. But each could also go on by its own `unless`: a job with its
    key exists. So the node has to watch for each call separately, which takes a place for each.

        a   has a place of the kind 'condition', as any waiting call does
        b   has an 'extra' place
        c   has found no 'extra' place free, and queues here. Nothing watches its key meanwhile

    When a or b has sent its command or given up, c asks for a place again. The next call that asks
    after a has left gets a place of a's kind, so the calls go on even if no 'extra' place is free.

    An `attempt` is any object that stands for one call.
    """

    def __init__(self) -> None:
        self._condition_holder: object = None  # the attempt with the place of that kind
        self._placed: set[object] = set()  # those that have a place, or may ask for one
        self._queued: OrderedDict[object, Future[None]] = OrderedDict()

    def __len__(self) -> int:
        return len(self._placed) + len(self._queued)

    async def choose_place(self, attempt: object) -> WaitKind:
        """Return the kind of place to ask for. The attempt must call `leave` at its end."""
        if self._queued and attempt not in self._placed:
            await self._queue(attempt)
        self._placed.add(attempt)
        if self._condition_holder is None:
            self._condition_holder = attempt
        return 'condition' if self._condition_holder is attempt else 'extra'

    async def wait_after_refusal(self, attempt: object) -> None:
        """Wait until it is worth asking for a place again."""
        if self._condition_holder is not None:  # otherwise that place has become free meanwhile
            self._placed.remove(attempt)
            await self._queue(attempt)

    def _queue(self, attempt: object) -> Future[None]:
        self._queued[attempt] = get_running_loop().create_future()
        return self._queued[attempt]

    def leave(self, attempt: object) -> None:
        """Remove an attempt. If it had a place, wake the next one."""
        self._queued.pop(attempt, None)
        if attempt not in self._placed:
            return
        self._placed.remove(attempt)
        if self._condition_holder is attempt:
            self._condition_holder = None
        if self._queued:
            successor, turn = self._queued.popitem(last=False)
            self._placed.add(successor)  # if it was cancelled, it passes the place on as it leaves
            if not turn.done() and not turn.get_loop().is_closed():
                turn.set_result(None)
