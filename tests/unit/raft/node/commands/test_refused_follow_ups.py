"""A processor may ignore the error text of a refused call, so the node logs the refusal."""

import asyncio

import pytest

from tests.support.cluster import NodeCluster
from tests.support.marks import in_virtual_time

pytestmark = in_virtual_time


def refusals_in(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [text for text in caplog.messages if 'running processor' in text]


@pytest.mark.parametrize('wrap', [lambda call: call, asyncio.create_task], ids=['direct', 'task'])
async def test_refused_enqueue_returns_text_and_is_logged_once(wrap, caplog):
    async def order(item):
        return await wrap(cluster['a'].enqueue('ship', item))

    async with NodeCluster('a', processors={'order': order, 'ship': str}) as cluster:
        for item in 'tea', 'milk':
            assert 'inside a processor' in await cluster['a'].execute('order', item)
    (warning,) = refusals_in(caplog)
    assert 'context.call_later(0, action, parameters)' in warning


async def test_refused_membership_change_is_logged_and_works_outside(caplog):
    async def invite(url):
        await cluster['a'].attach_nodes([url])

    async with NodeCluster('a', idle='b', processors={'invite': invite}) as cluster:
        await cluster['a'].execute('invite', 'memory://b')
        assert await cluster['a'].attach_nodes(['memory://b']) is None
    (warning,) = refusals_in(caplog)
    assert 'attach_nodes()' in warning


async def test_follow_up_by_timer_runs_once_on_each_node(caplog):
    shipped = []

    def order(item, *, context):
        context.call_later(0, 'ship', item)

    async with NodeCluster(processors={'order': order, 'ship': shipped.append}) as cluster:
        await cluster['b'].execute('order', 'tea')
        await asyncio.sleep(2)
    assert (shipped, refusals_in(caplog)) == (['tea'] * 3, [])


async def test_other_errors_of_enqueue_are_not_logged(caplog):
    async with NodeCluster('a') as cluster:
        assert await cluster['a'].enqueue('unknown') is not None
    assert refusals_in(caplog) == []


async def test_follow_up_behind_a_flag_does_not_run_for_replayed_commands():
    shipped = []

    async def old_order(item):
        await cluster['a'].enqueue('ship', item)

    def order(item, *, context):
        if 'follow-up' in context.changes:
            context.call_later(0, 'ship', item)

    async with NodeCluster('a', processors={'order': old_order, 'ship': shipped.append}) as cluster:
        await cluster['a'].execute('order', 'tea')
        await cluster['a'].stop()
        processors = {'order': order, 'ship': shipped.append}
        node = cluster.recover('a', processors=processors, changes=['follow-up'])
        await node.operations.upgrade()
        await node.execute('order', 'milk')
        await asyncio.sleep(2)
    assert shipped == ['milk']
