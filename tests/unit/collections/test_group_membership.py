"""The background task in docs/guides/collections.md keeps a web application in its group."""

import asyncio
from typing import Any

import pytest

from consensual.collections import Group
from tests.support.marks import in_virtual_time
from tests.support.objects.clusters import three_nodes
from tests.support.pages import ROOT, blocks
from tests.support.waiting import until

pytestmark = in_virtual_time

TTL = 10


def read_recipe() -> Any:
    page = (ROOT / 'docs/guides/collections.md').read_text(encoding='utf-8')
    [code] = [block for _, block in blocks(page) if block.startswith('# member.py')]
    names: dict[str, Any] = {}
    exec(code, names)  # noqa: S102 - our own page
    return names['membership']


@pytest.mark.more
async def test_member_rejoins_after_an_outage_and_leaves_with_the_lifespan() -> None:
    membership = read_recipe()
    async with three_nodes(Group[None], heartbeat=0.4) as (cluster, *others):
        group = cluster.state
        async with membership(group, 'web'):
            await until(lambda: group.values)
            await asyncio.gather(*(other.node.stop() for other in others))
            await asyncio.sleep(2 * TTL)
            await asyncio.gather(*(other.node.start() for other in others))
            await asyncio.sleep(3 * TTL)  # the first membership has expired by then
            assert await group.members() == {'web': None}
        assert await group.members() == {}
