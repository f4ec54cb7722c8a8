"""A skipped check is reported, and a cancelled stop frees its address."""

import asyncio

from tests.support.marks import in_virtual_time
from tests.support.objects.clusters import one_node

pytestmark = in_virtual_time


async def test_address_is_free_when_a_cancelled_stop_has_ended() -> None:
    async with one_node() as cluster:
        stopping = asyncio.create_task(cluster.stop())
        await asyncio.sleep(0)
        stopping.cancel()
        await asyncio.wait([stopping])
        assert stopping.cancelled()
        async with one_node() as other:
            assert await other.state.take('apple')
