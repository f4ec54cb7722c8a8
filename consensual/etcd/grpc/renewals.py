"""`LeaseKeepAlive` over gRPC. Unlike the JSON API, it renews several leases at a time."""

from asyncio import Future, Queue, create_task, ensure_future, gather
from collections.abc import AsyncIterator
from typing import Any

from consensual.etcd.api import EtcdApi
from consensual.etcd.errors import EtcdError
from consensual.etcd.streams import Send

MAX_CONCURRENT_RENEWALS = 64
"""Number of leases that a stream renews at the same time. If they were renewed one after another,
some leases of a client that has many would expire."""


async def renew_leases(api: EtcdApi, requests: AsyncIterator[Any], send: Send) -> None:
    """Serve `LeaseKeepAlive`, on which a client renews all its leases; see `Stream`.

    The responses are in the order of the requests.
    """
    # None marks the end of the requests.
    renewals: Queue[Future[dict[str, Any]] | None] = Queue(MAX_CONCURRENT_RENEWALS)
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
