"""`Cluster.start` restarts a node in place after its disk was full."""

import asyncio
import errno
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from functools import partial

import pytest

from consensual import Cluster, storage
from consensual.collections import Counter, Queue
from tests.support.marks import in_virtual_time
from tests.support.objects.clusters import PEERS
from tests.support.storages import Gate
from tests.support.waiting import until

pytestmark = in_virtual_time


@dataclass
class Shop:
    sold: Counter = field(default_factory=Counter)
    mails: Queue[str] = field(default_factory=Queue[str])


@pytest.mark.parametrize('has_snapshot', [False, True])
async def test_node_restarts_although_it_has_applied_more_than_it_stored(
    has_snapshot: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    gate = Gate()
    others = [Cluster(url, peers=PEERS, state=Shop(), data=None) for url in PEERS[1:]]
    monkeypatch.setattr(
        storage, 'MemoryStorage', partial(storage.MemoryStorage, durable_after=gate)
    )
    own = Cluster(PEERS[0], peers=PEERS, state=Shop(), data=None)
    sold = own.state.sold  # a reference to a part must survive
    async with AsyncExitStack() as stack:
        await asyncio.gather(*map(stack.enter_async_context, [own, *others]))
        await own.node.operations.transfer_leadership(PEERS[0])
        await sold.add(1)
        if has_snapshot:
            await own.node.take_snapshot()
        gate.open.clear()
        await own.state.mails.put('hello')
        assert await sold.add(1) == 2
        gate.error = OSError(errno.ENOSPC, 'No space left on device')
        gate.open.set()
        await until(lambda: own.node.status.failure is not None)
        gate.error = None
        await own.start()
        await own.ready()
        assert await sold.add(1) == 3
        assert len((await own.verify()).agreeing) == 3
