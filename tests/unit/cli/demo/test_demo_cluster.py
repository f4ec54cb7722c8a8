"""The toy cluster of both demos: nodes that are killed, cut off, detached and attached."""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from random import Random
from typing import Any

import pytest

from consensual.cli.demo.network import Network, WireReceiver, WireSender, url_of
from consensual.cli.demo.web.controls import (
    CALL_LIMIT,
    NODE_LIMIT,
    Controls,
    OrderRejected,
    decode_order,
)
from consensual.cli.demo.web.picture import picture
from consensual.raft import MessageKind, ReceiverUnavailable
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.looptime(idle_timeout=2, noop_cycles=0)]


@asynccontextmanager
async def started_demo(size: int = 3) -> AsyncIterator[Controls]:
    """Yield the controls of a cluster without latency, led by S1."""
    controls = Controls(size, heartbeat=0.05)
    await controls.start()
    controls.cluster.network.latency = 0.0
    yield controls
    await controls.close()


async def order(controls: Controls, do: str, **fields: Any) -> None:
    """Carry out an order, as a button of the page does."""
    await controls.carry_out(decode_order(json.dumps({'do': do, **fields}).encode()))


def commands(controls: Controls, name: str) -> list[str]:
    """Return the commands in the log of a node."""
    log = next(node['log'] for node in picture(controls)['nodes'] if node['name'] == name)
    return [json.loads(entry.text) for entry in log if entry.kind == 'command']


def events_of(controls: Controls) -> str:
    """Return the texts of all events, one per line."""
    return '\n'.join(event.text for event in controls.events.since(0))


async def test_killed_leader_is_replaced_and_catches_up_after_its_restart() -> None:
    """It applies the commands in its log again, and receives the others from the new leader."""
    async with started_demo() as controls:
        cluster, killed = controls.cluster, controls.cluster.nodes['S1']
        await order(controls, 'enqueue', text='before')
        await until(lambda: all(commands(controls, it) == ['before'] for it in cluster.nodes))
        await order(controls, 'kill', node='S1')
        assert killed.status is None
        assert killed in cluster.members()
        await cluster.next_leader(killed)
        await order(controls, 'enqueue', text='meanwhile')
        await until(lambda: commands(controls, 'S2') == ['before', 'meanwhile'])
        assert commands(controls, 'S1') == ['before']
        await order(controls, 'restart', node='S1')
        assert killed.journal.commands == []
        await killed.node.ensure_linearizable()
        assert killed.journal.commands == commands(controls, 'S1') == ['before', 'meanwhile']


async def test_uncommitted_entry_of_an_isolated_leader_is_overwritten() -> None:
    """The isolated leader is a minority, so it cannot commit the entry (§5.3)."""
    async with started_demo() as controls:
        await order(controls, 'cut', node='S1')
        await order(controls, 'enqueue', text='lost', node='S1')
        await until(lambda: picture(controls)['leader'] not in (None, 'S1'))
        await order(controls, 'enqueue', text='kept')
        await until(lambda: commands(controls, 'S2') == ['kept'])
        await order(controls, 'heal')
        # S1 sends 'lost' to the new leader if its call has not timed out, so 'lost' may follow.
        await until(lambda: commands(controls, 'S1')[:1] == ['kept'])
        await until(lambda: picture(controls)['calls'] == 0)
        await until(lambda: commands(controls, 'S1') == commands(controls, 'S2'))


async def test_detached_node_is_reset_and_can_be_attached_again() -> None:
    """Without the reset, it could not be attached, because it would not be empty."""
    async with started_demo() as controls:
        await order(controls, 'detach', node='S3')
        await until(lambda: 'detaching S3: it is no longer a member' in events_of(controls))
        await until(lambda: picture(controls)['nodes'][2]['role'] == 'detached')
        assert picture(controls)['nodes'][2]['membership'] == ''
        with pytest.raises(OrderRejected, match='S3 is not a member'):
            await order(controls, 'detach', node='S3')
        await order(controls, 'attach', node='S3')
        await until(lambda: 'attaching S3: it is now a voter' in events_of(controls))
        assert picture(controls)['nodes'][2]['membership'] == 'voter'


async def test_killed_node_keeps_its_last_commit_index() -> None:
    async with started_demo() as controls:
        await order(controls, 'enqueue', text='kept')
        await until(lambda: picture(controls)['calls'] == 0)
        await order(controls, 'cut', node='S1')
        await order(controls, 'enqueue', text='lost', node='S1')
        await until(lambda: commands(controls, 'S1') == ['kept', 'lost'])
        await order(controls, 'kill', node='S1')
        node = picture(controls)['nodes'][0]
        committed = [entry.text for entry in node['log'] if entry.index <= node['commit_index']]
        assert (node['role'], [text for text in committed if text]) == ('down', ['"kept"'])


async def test_number_of_nodes_and_of_calls_is_limited() -> None:
    async with started_demo(NODE_LIMIT - 1) as controls:
        await order(controls, 'attach')
        await until(lambda: f'attaching S{NODE_LIMIT}: it is now a voter' in events_of(controls))
        with pytest.raises(OrderRejected, match=f'there are {NODE_LIMIT} nodes already, which is'):
            await order(controls, 'attach')
        await order(controls, 'cut', node='S1')
        # An isolated node cannot complete a call, so all of these are in progress.
        for _ in range(CALL_LIMIT):
            await order(controls, 'enqueue', node='S1')
        with pytest.raises(OrderRejected, match=f'{CALL_LIMIT} calls are in progress: wait until'):
            await order(controls, 'enqueue', node='S1')


async def test_node_that_is_killed_while_it_handles_a_request_does_not_reply() -> None:
    """The reply could acknowledge an entry that was written after the crash, and so is lost."""
    network = Network(Random(1))

    class Endpoint:
        url = url_of('S2')

        async def receive(self, **_: Any) -> Any:
            receiver.stop()
            return {'success': True}

    receiver = WireReceiver('S2', Endpoint(), network)
    receiver.start()
    sender = WireSender('S1', network)
    sender.urls = [Endpoint.url]
    with pytest.raises(ReceiverUnavailable, match='S2 stopped before it replied'):
        await sender.send(kind=MessageKind.APPEND_ENTRIES, message={}, url=Endpoint.url)
