"""A node refuses a reply that its sender has mixed up with the reply to another message."""

import asyncio
from contextlib import asynccontextmanager
from random import Random

import pytest

from consensual.raft import ConsensualError, MessageKind, Node, Sender
from tests.support.marks import in_virtual_time

pytestmark = in_virtual_time


class Tampering(Sender):
    """Passes each reply through `change`."""

    def __init__(self, nodes, change):
        self.nodes, self.change = nodes, change

    async def send(self, *, kind, message, url):
        await asyncio.sleep(0.001)
        return self.change(kind, await self.nodes[url.host].receive(kind=kind, message=message))


def repeating_first(repeated_kind):
    first = {}
    return lambda kind, reply: first.setdefault(kind, reply) if kind is repeated_kind else reply


@asynccontextmanager
async def follower_with(change):
    nodes = {}
    for name in 'ab':
        sender = Tampering(nodes, change)
        nodes[name] = Node.from_url(
            f'test://{name}', sender=sender, processors={'count': len}, random=Random(name)
        )
    async with nodes['a'] as leader, nodes['b'] as follower:
        await leader.operations.solo()
        await leader.operations.attach_nodes([follower.url])
        yield follower


async def test_reply_to_an_earlier_read_is_refused_with_cause_and_cure(caplog):
    async with follower_with(repeating_first(MessageKind.READ_INDEX)) as node:
        await node.ensure_linearizable()
        with pytest.raises(ConsensualError):
            await node.ensure_linearizable(timeout=1)
    (warning,) = (text for text in caplog.messages if text.startswith('invalid reply'))
    assert 'another message' in warning
    assert 'OneWayTransport' in warning


async def test_refusal_of_an_earlier_change_is_not_reported_for_a_later_one():
    async with follower_with(repeating_first(MessageKind.TRANSFER_LEADERSHIP)) as node:
        assert 'stranger' in await node.transfer_leadership('test://stranger')
        assert 'stranger' not in (await node.transfer_leadership(node.url) or '')


async def test_acceptance_of_another_proposal_passes(caplog):
    async with follower_with(repeating_first(MessageKind.PROPOSE)) as node:
        assert [await node.execute('count', 'x' * size) for size in range(3)] == [0, 1, 2]
    assert 'invalid reply' not in caplog.text


@pytest.mark.parametrize('fields', [{}, {'reply_check': None}, {'reply_check': ''}])
async def test_reply_without_a_tag_passes(fields):
    def remove_tag(_, reply):
        del reply['reply_check']
        return reply | fields

    async with follower_with(remove_tag) as node:
        await node.ensure_linearizable()
