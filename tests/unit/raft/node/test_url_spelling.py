"""A node spells every URL like its own one, whatever the other members have stored or sent."""

from contextlib import AsyncExitStack

import pytest

from consensual.raft import Node, communication
from tests.support.ledger import Ledger
from tests.support.marks import in_virtual_time

pytestmark = in_virtual_time


@pytest.mark.parametrize(('own_end', 'other_end'), [('', ''), ('', '/'), ('/', ''), ('/', '/')])
async def test_node_has_one_spelling_in_statuses_reports_and_metrics(own_end, other_end):
    network = {}
    async with AsyncExitStack() as stack:
        a, b, c = nodes = [
            Node.from_url(url, sender=communication.Sender([], network), state_machine=Ledger())
            for url in (f'memory://a{own_end}', f'memory://b{other_end}', f'memory://c{own_end}')
        ]
        for node in nodes:
            await stack.enter_async_context(communication.Receiver(node, network))
            await stack.enter_async_context(node)
        await a.operations.solo()
        await a.operations.attach_nodes([b.url])
        await a.operations.attach_nodes([c.url], voter=False)
        await b.ensure_linearizable()
        await c.ensure_linearizable()

        reports = await a.operations.report_members()
        seen = {
            'status': [c.status.leader, *c.status.voters, *c.status.replicas],
            'metrics': [a.url, *(peer.url for peer in a.metrics().peers)],
            'verification': (await a.verify()).agreeing,
            'keys of reports': reports,
            'urls in reports': [report.status['url'] for report in reports.values()],
            'voters in a report': [*reports[b.url].status['voters'], c.url],
        }

    expected = {f'memory://{name}{own_end}' for name in 'abc'}
    assert {name: set(map(str, urls)) for name, urls in seen.items()} == dict.fromkeys(
        seen, expected
    )
