"""A processor cannot `enqueue` a follow-up command. Its caller learns that, and a timer works."""

import asyncio

import pytest

from consensual.raft import RELEASE
from consensual.raft.errors import ProcessorFailed
from tests.support.cluster import NodeCluster
from tests.support.ledger import probe
from tests.support.marks import in_virtual_time
from tests.support.objects.clusters import use_protocol

pytestmark = in_virtual_time


@pytest.mark.parametrize('wrap', [lambda call: call, asyncio.create_task], ids=['direct', 'task'])
async def test_refused_enqueue_fails_the_command(wrap):
    async def order(item):
        await wrap(cluster['a'].enqueue('ship', item))

    async with NodeCluster('a', processors={'order': order, 'ship': str}) as cluster:
        with pytest.raises(ProcessorFailed, match=r'call context\.call_later'):
            await cluster['a'].execute('order', 'tea')


async def test_earlier_protocol_returns_the_refusal_as_text(monkeypatch):
    """Its logs were written by processors that continued after the refusal."""

    async def order(item):
        return await cluster['a'].enqueue('ship', item)

    use_protocol(monkeypatch, 9)
    async with NodeCluster('a', processors={'order': order, 'ship': str}) as cluster:
        assert (await cluster['a'].execute('order', 'tea')).startswith('execute inside a processor')


async def test_follow_up_by_timer_runs_once_on_each_node():
    shipped = []

    def order(item, *, context):
        context.call_later(0, 'ship', item)

    async with NodeCluster(processors={'order': order, 'ship': probe(shipped)}) as cluster:
        await cluster['b'].execute('order', 'tea')
        await asyncio.sleep(2)
    assert shipped == ['tea'] * 3


async def test_follow_up_behind_a_flag_does_not_run_for_replayed_commands(monkeypatch):
    shipped = []

    async def old_order(item):
        await cluster['a'].enqueue('ship', item)

    def order(item, *, context):
        if 'follow-up' in context.changes:
            context.call_later(0, 'ship', item)

    use_protocol(monkeypatch, 9)
    async with NodeCluster('a', processors={'order': old_order, 'ship': probe(shipped)}) as cluster:
        await cluster['a'].execute('order', 'tea')
        await cluster['a'].stop()
        use_protocol(monkeypatch, RELEASE)
        processors = {'order': order, 'ship': probe(shipped)}
        node = cluster.recover('a', processors=processors, changes=['follow-up'])
        await node.operations.upgrade()
        await node.execute('order', 'milk')
        await asyncio.sleep(2)
    assert shipped == ['milk']
