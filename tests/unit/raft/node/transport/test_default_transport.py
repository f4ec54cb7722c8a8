"""A `memory://` node without a sender runs its own receiver, for as long as it runs itself."""

import pytest

from consensual import Cluster
from consensual.raft import Node, communication
from tests.support.marks import in_virtual_time

pytestmark = in_virtual_time


async def test_nodes_without_a_sender_replicate_also_after_a_restart():
    words = []
    a = Node.from_url('memory://a', processors={'say': [].append})
    b = Node.from_url('memory://b', processors={'say': words.append})
    async with a, b:
        await a.operations.solo()
        await a.operations.attach_nodes([b.url])
        await b.execute('say', 'before')
        await b.stop()
        await b.start()
        await b.execute('say', 'after', timeout=20)
    assert words == ['before', 'after']


async def test_address_is_taken_only_while_its_node_runs():
    first, second = Node.from_url('memory://a'), Node.from_url('memory://a')
    async with first:
        with pytest.raises(OSError, match='in use'):
            await second.start()
        with pytest.raises(OSError, match='in use'):
            await Cluster('memory://a', peers=['memory://a'], data=None).start()
    async with second:
        assert await second.solo() is None


async def test_urls_that_differ_only_in_their_path_are_named_as_one_node():
    async with Node.from_url('memory://a/1'):
        with pytest.raises(OSError, match='are the same node'):
            await Node.from_url('memory://a/2').start()


async def test_swapped_arguments_of_a_sender_are_refused():
    with pytest.raises(TypeError, match='shared dict last'):
        communication.Sender({}, [])


async def test_reset_returns_the_refusals_of_its_operation_as_text():
    async with Node.from_url('memory://a', processors={'say': [].append}) as node:
        await node.operations.solo()
        await node.execute('say', 'hello')
        assert 'member' in await node.reset(cleared=True)
        await node.operations.leave()
        assert 'cleared=True' in await node.reset()
        assert node.status.last_index > 0

        assert await node.reset(cleared=True) is None
        assert node.status.last_index == 0
