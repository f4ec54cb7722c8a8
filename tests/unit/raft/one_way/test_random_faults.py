"""No fault of the channel makes a cluster on `OneWayTransport` give a wrong answer."""

import asyncio
from random import Random

import pytest

from consensual.raft import ConsensualError, Node
from consensual.testing import History, check
from consensual.testing.linearizability.history import Returned, outcome_of
from consensual.testing.models import Register
from tests.support.marks import in_virtual_time, seeds
from tests.support.packets import Network, Wire
from tests.unit.raft.one_way.fuzz import fuzz

pytestmark = in_virtual_time

URLS = [f'test://{name}' for name in 'abcde']


async def record_history(seed, *, reads_are_local=False):
    history = History(asyncio.get_running_loop().time)
    network = Network(seed)
    random = network.random
    network.jitter = 0.02
    for fault in 'loss', 'duplication', 'damage', 'lateness':
        setattr(network, fault, random.uniform(0.01, 0.06))

    async def perform(node, values, request):
        if request[0] == 'write':
            return await node.execute('write', request[1])
        if not reads_are_local:
            await node.ensure_linearizable()
        return values[-1]

    async def run_client(node, values):
        for step in range(20):
            value = f'{node.url.host}{step} ' * random.choice([1, 1000])
            request = random.choice([('read',), ('write', value)])
            number = history.begin(node.url.host, request)
            try:
                history.end(number, Returned(await perform(node, values, request)))
            except ConsensualError as error:
                history.end(number, outcome_of(error))
            await asyncio.sleep(random.uniform(0, 0.2))

    async def depose_leader(nodes):
        await asyncio.sleep(3)
        network.deaf = {node.url for node in nodes if node.status.role == 'leader'}
        await asyncio.sleep(2)
        network.deaf = set()

    async with network:
        nodes = {}
        for url in URLS:
            values = [None]
            node = Node.from_url(
                url,
                peers=URLS,
                sender=Wire(network),
                processors={'write': values.append},
                random=Random(random.random()),
            )
            nodes[node] = values
            await network.enter_async_context(node.sender.receiver_for(node))
            await network.enter_async_context(node)
        await asyncio.gather(depose_leader(nodes), *map(run_client, nodes, nodes.values()))
    return history


@pytest.mark.parametrize('seed', seeds(quick=0, more=4, total=100))
async def test_history_is_linearizable_on_a_faulty_channel(seed):
    history = await record_history(seed)
    result = check(history, Register())
    assert result.is_linearizable, result
    assert sum(isinstance(it.outcome, Returned) for it in history) >= 80


@pytest.mark.more
async def test_stale_reads_would_be_noticed():
    assert not check(await record_history(0, reads_are_local=True), Register()).is_linearizable


async def test_mutated_packets_do_no_harm():
    await fuzz(lambda count: count >= 2000)
