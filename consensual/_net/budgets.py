"""Memory budgets for the requests that a node is reading or handling.

The node reserves memory for a large request before reading it. Until the memory is available, the
data stays with the sender (backpressure). Each kind of request has its own budget, so that large
writes cannot starve small requests or messages from other nodes. The memory for responses is
limited separately, in `route_limits`.
"""

from asyncio import Event, get_running_loop
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from typing import Self

from consensual._host.logs import describe_size
from consensual._host.timeouts import timeout as time_limit
from consensual._net.refusals import Refusals
from consensual.raft.errors import Overloaded

TINY = 1 << 10
"""Requests of up to this many bytes claim nothing, so renewals and health checks never wait. Such a
request needs less memory than its connection or call, and both of those are limited in number."""

SMALL = 1 << 16
"""Requests of up to this many bytes fit into the buffer of a connection or stream. So they are read
first, and claim their memory before they are decoded."""

BUFFERED = 1 << 18
"""Roughly how many bytes of an HTTP body arrive while the request waits for memory. This is the
size of one socket read by the event loop."""

COPIES = 6
"""Bytes of memory needed per byte of an HTTP or gRPC request. The request is held in its raw form,
as a decoded value, and as a command, partly in base64."""


class Budget:
    """A FIFO semaphore for bytes of memory. While it is unused, it grants a claim of any size.

    limit, used: in bytes.
    waiting: the claims that are not granted yet, the oldest first.
    buffered: the bytes already received for requests that are waiting in a `RequestMemory`.
    """

    __slots__ = 'buffered', 'limit', 'used', 'waiting'

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self.used = self.buffered = 0
        self.waiting: OrderedDict[Claim, None] = OrderedDict()

    def has_room(self, size: int) -> bool:
        """Return whether `size` bytes can be taken now, without overtaking a waiting claim."""
        return not self.waiting and self._fits(size)

    def _fits(self, size: int) -> bool:
        return self.used + size <= self.limit or not self.used

    def claim(self, size: int, on_grant: Callable[[], None] = lambda: None) -> 'Claim':
        """Take `size` bytes, or queue for them. The caller must release the claim in either case.

        on_grant: called when a queued claim is granted, but not for an immediate grant.
        """
        claim = Claim(self, size, on_grant, is_granted=self.has_room(size))
        if claim.is_granted:
            self.used += size
        else:
            self.waiting[claim] = None
        return claim

    def release(self, claim: 'Claim') -> None:
        """End a claim, and grant the waiting claims that now fit. This is idempotent."""
        if claim.is_granted:
            claim.is_granted = False
            self.used -= claim.size
        else:
            self.waiting.pop(claim, None)
        while self.waiting and self._fits(next(iter(self.waiting)).size):
            first, _ = self.waiting.popitem(last=False)
            self.used += first.size
            first.is_granted = True
            first.on_grant()


class Claim:
    """The bytes that a request has taken from a budget, or waits for; see `Budget.claim`."""

    __slots__ = '_budget', 'is_granted', 'on_grant', 'size'

    def __init__(
        self, budget: Budget, size: int, on_grant: Callable[[], None], *, is_granted: bool
    ) -> None:
        self._budget = budget
        self.size = size
        self.on_grant = on_grant
        self.is_granted = is_granted

    def release(self) -> None:
        """Give the bytes back, or stop waiting for them."""
        self._budget.release(self)


class Budgets:
    """A node's memory budgets, one for each kind of request.

    unit: the size of each budget in bytes, except for `large`, which is twice this size. See
        `MemoryPlan.request_unit`.

    small: for HTTP and gRPC requests of up to `SMALL` bytes.
    large: for HTTP and gRPC requests of more than `SMALL` bytes.
    values: for the extra memory needed when a JSON request expands to more than `COPIES` times its
        size during decoding. This budget is always claimed last, so a request that holds part of it
        never waits for another budget. That order prevents deadlocks.
    client_messages, peer_messages: for large `framing` messages from clients and from other nodes,
        while they are being received.
    small_calls, large_calls: for the parameters of `Client` calls in progress. If the budget is
        exhausted, a call is rejected, because waiting would block its whole connection. The
        `Client` then retries automatically.
    """

    def __init__(self, unit: int, refusals: Refusals) -> None:
        self._refusals = refusals
        self._all: list[Budget] = []
        self.small, self.large, self.values = map(self._add, (unit, 2 * unit, unit))
        self.client_messages, self.peer_messages = map(self._add, (unit, unit))
        self.small_calls, self.large_calls = map(self._add, (unit, unit))

    def _add(self, limit: int) -> Budget:
        self._all.append(budget := Budget(limit))
        return budget

    @property
    def used(self) -> int:
        """The bytes that all requests have taken."""
        return sum(budget.used for budget in self._all)

    @property
    def waiting(self) -> int:
        """The number of requests that are waiting for memory."""
        return sum(len(budget.waiting) for budget in self._all)

    def claim_call(self, size: int) -> Claim:
        """Take `size` bytes of memory for a call of a `Client`. Raises `Overloaded`."""
        budget = self.small_calls if size <= SMALL else self.large_calls
        if not budget.has_room(size):
            raise self.refuse(budget)
        return budget.claim(size)

    def refuse(self, budget: Budget) -> Overloaded:
        """Count a request for which a budget has no room, and return its error."""
        self._refusals.add('requests')
        return Overloaded(
            f'nothing was done, because other requests are using the {describe_size(budget.limit)} '
            'of memory that this node reserves for requests: retry later, and send fewer large '
            'requests at a time'
        )


class RequestMemory:
    """The memory claims of one HTTP or gRPC request. Leaving the `with` block releases them.

    patience: seconds for which the request may wait for memory.
    waited: seconds for which it has waited so far.
    """

    __slots__ = '_budgets', '_claims', '_patience', 'waited'

    def __init__(self, budgets: Budgets, patience: float) -> None:
        self._budgets = budgets
        self._patience = patience
        self._claims: tuple[Claim, ...] = ()
        self.waited = 0.0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for claim in self._claims:
            claim.release()

    async def claim(self, size: int, buffered: int = BUFFERED) -> None:
        """Wait for the memory for a request of `size` bytes, unless it already has a claim.

        buffered: how many of these bytes can arrive meanwhile.

        Raises `Overloaded` after `patience`, or immediately if too many requests are waiting.
        """
        if size > TINY and not self._claims:
            await self._claim(self._budget_for(size), COPIES * size, min(size, buffered))

    async def wait_for_turn(
        self, turn: Callable[[], Awaitable[None]], size: int, buffered: int, *, grace: float
    ) -> None:
        """Wait, without claiming memory, while the connection is receiving earlier requests.

        A claim would deny other clients memory that this request cannot use yet. Only its
        `buffered` bytes are counted, just as for a request that is waiting for memory.

        grace: seconds that the request may wait in addition to `patience`.

        Raises `Overloaded` after that time, or immediately if too many requests are waiting.
        """
        budget = self._budget_for(size)
        if not await self._wait(budget, turn, buffered, self._patience + grace):
            raise self._budgets.refuse(budget)

    def _budget_for(self, size: int) -> Budget:
        return self._budgets.small if size <= SMALL else self._budgets.large

    async def claim_json(self, text: bytes) -> None:
        """Wait for the memory to decode and handle a JSON text. Raises `Overloaded`."""
        await self.claim(len(text))
        if (excess := estimate_memory(text) - COPIES * len(text)) > 0:
            await self._claim(self._budgets.values, excess, 0)

    async def _claim(self, budget: Budget, size: int, buffered: int) -> None:
        if budget.has_room(size):
            self._claims += (budget.claim(size),)
            return
        granted = Event()
        claim = budget.claim(size, granted.set)
        self._claims += (claim,)
        await self._wait(budget, granted.wait, buffered, self._patience - self.waited)
        if not claim.is_granted:
            raise self._budgets.refuse(budget)

    async def _wait(
        self, budget: Budget, event: Callable[[], Awaitable[object]], buffered: int, timeout: float
    ) -> bool:
        """Wait for `event`, and count the request's `buffered` bytes meanwhile.

        Returns False after the timeout, or immediately if the budget cannot buffer these bytes.
        """
        if budget.buffered + buffered > budget.limit:
            return False
        loop = get_running_loop()
        start = loop.time()
        budget.buffered += buffered
        try:
            async with time_limit(timeout):
                await event()
        except TimeoutError:
            return False
        finally:
            budget.buffered -= buffered
            self.waited = min(self.waited + loop.time() - start, self._patience)
        return True


ITEM_SIZE = 100
"""Bytes of memory for an item of a decoded list or dict, without its characters."""

_ITEM_STARTS = b',:[{'


def estimate_memory(text: bytes) -> int:
    """Return an upper bound in bytes for a JSON text, its decoded value, and its command."""
    # With one emoji, each character of a str takes four bytes, and CPython keeps its UTF-8, too.
    has_escapes = b'\\' in text and b'\\u' in text  # searching for one byte is much faster
    width = 1 if text.isascii() and not has_escapes else 5
    # `rfind` is faster than `count`, and mostly skips the one long string of a request.
    items = sum(text.count(byte, 0, text.rfind(byte) + 1) for byte in _ITEM_STARTS)
    return (1 + 2 * width) * len(text) + ITEM_SIZE * items
