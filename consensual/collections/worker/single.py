"""`take_one`: holds one job for the body of `Queue.take` or `Queue.receive`."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from functools import partial
from math import inf
from typing import TYPE_CHECKING, TypeVar
from weakref import WeakKeyDictionary

from consensual import ConsensualError, Lease, cluster_of, retry_temporary, with_timeout
from consensual.collections.holding import hold
from consensual.collections.jobs import Delivery, Retry
from consensual.collections.worker.options import check_retry
from consensual.collections.worker.outcomes import outcome_of
from consensual.collections.worker.sources import release, try_briefly

if TYPE_CHECKING:
    from consensual.collections.queue import Queue

T = TypeVar('T')


@asynccontextmanager
async def take_one(
    queue: 'Queue[T]', timeout: float | None, ttl: float, retry: Retry | None
) -> AsyncIterator[Delivery[T]]:
    """Yield a job. If nothing is reported, the end of the lease fails it; see `Queue.take_back`."""
    if retry is not None:
        check_retry(retry)

    async def claim(lease: Lease, seconds: float | None) -> Delivery[T]:
        return await with_timeout(queue.claim, seconds)(lease)

    async with hold(queue, claim, timeout, ttl) as (lease, delivery):
        try:
            yield delivery
        except Exception as error:
            if retry is not None:
                await try_briefly(release(queue, lease, outcome_of(error, retry)), delivery.id)
            raise
        await retry_temporary(partial(queue.finish, lease, delivery.id))
        if await _is_plain(queue):
            cluster_of(queue).reuse_lease(lease)


_plain: WeakKeyDictionary[object, tuple[bool, float]] = WeakKeyDictionary()
"""For each proxy: the result of `consensual_is_plain`, and when to ask again."""


async def _is_plain(queue: 'Queue[T]') -> bool:
    """Return whether `finish` is known to give back all that `claim` has taken.

    The nodes are asked, because a client may name `Queue` where they have a subclass.
    """
    now = asyncio.get_running_loop().time()
    is_plain, until = _plain.get(queue, (False, -inf))
    if now >= until:
        _plain[queue] = is_plain, now + 10  # other blocks need not ask as well
        is_plain = False
        with suppress(ConsensualError):
            is_plain = await with_timeout(queue.consensual_is_plain, 0.5)()
        _plain[queue] = is_plain, now + 10
    return is_plain
