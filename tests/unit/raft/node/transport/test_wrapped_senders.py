"""A sender that wraps another one must forward `urls`, and the error says so."""

from random import Random

import pytest
from yarl import URL

from consensual import http, raft
from consensual.raft import Node, communication
from tests.support.marks import in_virtual_time
from tests.support.pages import ROOT, blocks

pytestmark = in_virtual_time

A, B = URL('http://127.0.0.1:1'), URL('http://127.0.0.1:2')


class ForwardsOnlySend(raft.Sender):
    def __init__(self, inner):
        self.inner = inner

    async def send(self, **arguments):
        return await self.inner.send(**arguments)


@pytest.mark.parametrize('transport', ['memory', 'http'])
async def test_error_names_urls_before_any_other_advice(transport):
    inner = http.Sender(A) if transport == 'http' else communication.Sender([A], {})
    async with Node.from_url(A, sender=ForwardsOnlySend(inner), processors={'count': len}) as node:
        assert await node.solo() is None
        error = await node.attach_nodes([B])
    assert error.index('forward `urls`') < error.index('Check that each node')


async def test_lossy_wrapper_of_the_guide_replicates_each_command_once():
    guide = (ROOT / 'docs' / 'guides' / 'transport.md').read_text(encoding='utf-8')
    (program,) = (text for _, text in blocks(guide) if text.startswith('# lossy.py'))
    names, network, applied = {}, {}, {A: [], B: []}
    exec(program, names)  # noqa: S102 - the guide's own program
    names['random'] = Random(1).random

    def create_node(url):
        sender = names['LossySender'](communication.Sender([url], network))
        processors = {'add': applied[url].append}
        node = Node.from_url(url, sender=sender, processors=processors, random=Random(url.port))
        communication.Receiver(node, network).start()
        return node

    async with create_node(A) as a, create_node(B) as b:
        assert await a.solo() is None
        assert await a.attach_nodes([B]) is None
        for number in range(20):
            assert await b.enqueue('add', number) is None
    assert applied[B] == [*range(20)]
