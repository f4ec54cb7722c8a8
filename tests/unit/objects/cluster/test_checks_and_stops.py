"""A skipped check is reported, and a cancelled stop frees its address."""

import asyncio

import pytest
from yarl import URL

from consensual import Node
from consensual.raft import communication
from tests.support.marks import in_virtual_time
from tests.support.objects.clusters import one_node

pytestmark = in_virtual_time


async def test_check_of_a_callable_object_is_not_skipped_in_silence(
    caplog: pytest.LogCaptureFixture,
) -> None:
    class Sell:
        def check(self) -> None: ...

        def __call__(self, _: object) -> None: ...

    processors = {'sell': Sell(), 'show': repr}
    Node.from_url(URL('memory://a'), sender=communication.Sender([], {}), processors=processors)
    (warning,) = caplog.messages
    assert "'sell'" in warning


async def test_address_is_free_when_a_cancelled_stop_has_ended() -> None:
    async with one_node() as cluster:
        stopping = asyncio.create_task(cluster.stop())
        await asyncio.sleep(0)
        stopping.cancel()
        await asyncio.wait([stopping])
        assert stopping.cancelled()
        async with one_node() as other:
            assert await other.state.take('apple')
