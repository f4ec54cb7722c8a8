"""A program with storage that calls `solo` at every start is told to pass `peers` instead."""

from tests.support.cluster import NodeCluster, urls_of
from tests.support.marks import in_virtual_time

pytestmark = in_virtual_time


async def test_warning_and_error_after_a_second_solo_name_peers(caplog):
    async with NodeCluster('ab') as cluster:
        assert await cluster['a'].solo() is None
        assert 'pass peers=' in caplog.text
        assert 'pass peers=' in await cluster['a'].attach_nodes(urls_of('b'))
