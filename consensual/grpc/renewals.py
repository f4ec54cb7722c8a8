"""`LeaseKeepAlive`: a client renews all its leases on one stream."""

from asyncio import Future, Queue, create_task, ensure_future, gather
from collections.abc import AsyncIterator
from typing import Any, Optional

from consensual.http.etcd import EtcdApi
from consensual.http.etcd.errors import EtcdError
from consensual.http.etcd.streams import Send

RENEWALS = 64
"""Number of leases that a stream renews at the same time. If they were renewed one after another,
some leases of a client that has many would expire."""


async def renew_leases(api: EtcdApi, requests: AsyncIterator[Any], send: Send) -> None:
    """Renew leases, and answer in the order of the requests; see `Stream`."""
    renewals: Queue[Optional[Future[dict[str, Any]]]] = Queue(RENEWALS)  # None is the end
    tasks: set[Future[Any]] = set()

    async def read() -> None:
        try:
            async for value in requests:
                renewal = ensure_future(api.calls['/lease/keepalive'](value))
                tasks.add(renewal)
                await renewals.put(renewal)
        except EtcdError:
            await renewals.put(None)
            raise
        await renewals.put(None)

    reading = create_task(read())
    tasks.add(reading)
    try:
        async with api.open_requests.until_closed():
            while (renewal := await renewals.get()) is not None:
                await send((await renewal)['result'])
                tasks.remove(renewal)
            await reading
    finally:
        for task in tasks:
            task.cancel()
        await gather(*tasks, return_exceptions=True)
