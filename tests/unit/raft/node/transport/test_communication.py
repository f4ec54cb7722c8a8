"""The in-memory `Sender` and `Receiver`, and how a node assigns `Sender.urls` (design §2)."""

import asyncio
import logging
import warnings
from typing import Any

import pytest
from yarl import URL

from consensual.raft import MessageKind, Node, Receiver, ReceiverUnavailable, Sender, communication
from consensual.raft.core.state import Settings
from consensual.raft.driver.runtime.peers import PeerClient
from consensual.raft.errors import ConsensualError
from tests.support.cluster import (
    ELECTION_TIMEOUT,
    HEARTBEAT,
    NodeCluster,
    hang,
    make_nodes,
    url_of,
    urls_of,
)
from tests.support.marks import in_virtual_time


def make(name: str, registry: dict[str, Any]) -> tuple[Node, communication.Receiver]:
    node = Node.from_url(url_of(name), sender=communication.Sender([], registry))
    return node, communication.Receiver(node, registry)


def test_sender_and_receiver_are_abstract() -> None:
    """Transports implement them."""
    for abstract in (Sender, Receiver):
        with pytest.raises(TypeError):
            abstract()  # type: ignore[abstract]
    assert issubclass(communication.Sender, Sender)
    assert issubclass(communication.Receiver, Receiver)


def test_receiver_can_be_started_and_stopped() -> None:
    """While it is running, its node is in the shared dict. A second `stop` does nothing."""
    registry: dict[str, Any] = {}
    node, receiver = make('a', registry)
    assert not receiver.is_running
    receiver.start()
    assert receiver.is_running
    assert registry == {'a': node}
    receiver.stop()
    receiver.stop()
    assert not receiver.is_running
    assert registry == {}
    receiver.start()
    assert registry == {'a': node}


def test_running_receiver_cannot_be_started_again() -> None:
    _, receiver = make('a', {})
    receiver.start()
    with pytest.raises(RuntimeError, match='memory://a is already running'):
        receiver.start()
    assert receiver.is_running


def test_receiver_cannot_start_at_an_address_in_use() -> None:
    """The first receiver keeps the address until it is stopped."""
    registry: dict[str, Any] = {}
    first, receiver = make('a', registry)
    _, other = make('a', registry)
    receiver.start()
    with pytest.raises(OSError, match='memory://a is in use'):
        other.start()
    assert not other.is_running
    other.stop()
    assert registry == {'a': first}
    receiver.stop()
    other.start()
    assert other.is_running


def test_second_receiver_of_the_same_node_cannot_start() -> None:
    """With two receivers, stopping one would make the node unreachable, although the other runs."""
    registry: dict[str, Any] = {}
    node, receiver = make('a', registry)
    other = communication.Receiver(node, registry)
    receiver.start()
    with pytest.raises(OSError, match='in use'):
        other.start()


def test_address_of_a_node_whose_event_loop_was_closed_is_free() -> None:
    """The node does not answer any more. A warning says so, because its program did not stop it."""
    registry: dict[str, Any] = {}
    forgotten, receiver = make('a', registry)
    receiver.start()
    asyncio.run(forgotten.start())
    later, other = make('a', registry)
    with pytest.warns(ResourceWarning, match='memory://a was not stopped before its event loop'):
        other.start()
    assert registry == {'a': later}
    receiver.stop()
    assert registry == {'a': later}, 'the late stop removed the other node'


def test_address_of_a_forgotten_node_is_free_after_the_warning_was_raised() -> None:
    """With `python -W error`, only the first test after the one that forgot the node fails."""
    registry: dict[str, Any] = {}
    forgotten, receiver = make('a', registry)
    receiver.start()
    asyncio.run(forgotten.start())
    later, other = make('a', registry)
    with warnings.catch_warnings():
        warnings.simplefilter('error')
        with pytest.raises(ResourceWarning):
            other.start()
        assert not other.is_running
        other.start()
    assert registry == {'a': later}


def test_sender_and_receiver_have_a_readable_repr() -> None:
    node, receiver = make('a', {})
    assert 'a' in repr(receiver)
    assert 'Sender' in repr(node.sender)


@pytest.mark.asyncio
async def test_sending_to_an_address_without_a_receiver_raises_an_error() -> None:
    """The error names the address, and says if it is not in `Sender.urls`."""
    registry: dict[str, Any] = {}
    sender = communication.Sender([url_of('a')], registry)
    with pytest.raises(ReceiverUnavailable, match='no receiver is running at memory://a') as raised:
        await sender.send(kind=MessageKind.INQUIRE, message={}, url=url_of('a'))
    assert isinstance(raised.value, ConsensualError)
    with pytest.raises(ReceiverUnavailable, match='memory://b is not a known peer'):
        await sender.send(kind=MessageKind.INQUIRE, message={}, url=url_of('b'))


@pytest.mark.asyncio
async def test_sending_to_a_stopped_node_raises_an_error() -> None:
    registry: dict[str, Any] = {}
    node, receiver = make('a', registry)
    receiver.start()
    await node.stop()
    sender = communication.Sender([url_of('a')], registry)
    with pytest.raises(ReceiverUnavailable, match='memory://a is stopped'):
        await sender.send(kind=MessageKind.INQUIRE, message={}, url=url_of('a'))


class TestUrls:
    """A node assigns `Sender.urls` whenever the nodes that it may contact change (design §2)."""

    pytestmark = in_virtual_time

    async def test_urls_contain_all_other_members(self) -> None:
        async with NodeCluster('abc') as cluster:
            await cluster.until_equal()
            for name in 'abc':
                assert set(cluster[name].sender.urls) - {url_of(name)} == {
                    url for url in urls_of('abc') if url != url_of(name)
                }

    async def test_urls_contain_a_new_node_while_it_is_being_attached(self) -> None:
        async with NodeCluster('ab', idle='c', heartbeat=0.5) as cluster:
            cluster.network.add(hang, receiver='c')
            call = asyncio.create_task(cluster['a'].attach_nodes(urls_of('c')))
            await asyncio.sleep(HEARTBEAT)
            assert url_of('c') in cluster['a'].sender.urls
            assert await call is not None
            await asyncio.sleep(60)
            assert url_of('c') not in cluster['a'].sender.urls, 'the leader still contacts the node'

    async def test_urls_contain_a_removed_node_until_it_knows_of_its_removal(self) -> None:
        async with NodeCluster('abc') as cluster:
            cluster.network.cut_off('c')
            assert await cluster['a'].detach_nodes(urls_of('c')) is None
            assert url_of('c') in cluster['a'].sender.urls
            cluster.network.heal()
            await cluster.until(
                lambda: cluster['c'].status.role == 'detached', seconds=20 * ELECTION_TIMEOUT
            )

    async def test_urls_of_a_reset_node_contain_no_old_members(self) -> None:
        async with NodeCluster('ab') as cluster:
            assert await cluster['b'].detach() is None
            await cluster['b'].operations.reset()
            assert url_of('a') not in cluster['b'].sender.urls

    async def test_urls_after_solo_contain_no_old_members(self) -> None:
        async with NodeCluster('ab') as cluster:
            assert await cluster['a'].solo() is None
            assert url_of('b') not in cluster['a'].sender.urls

    async def test_nodes_of_several_clusters_can_share_one_dict(self) -> None:
        """The URLs of the nodes differ only in the port."""
        urls = [URL(f'http://host:{port}/path') for port in (1, 2, 3, 4)]
        nodes = make_nodes(urls, processors={'same': lambda value: value})
        for first, second in ((0, 1), (2, 3)):
            assert await nodes[first].solo() is None
            assert await nodes[first].attach_nodes([urls[second]]) is None
        assert await nodes[1].execute('same', 1) == 1
        assert await nodes[3].execute('same', 2) == 2
        assert nodes[0].status.cluster_id != nodes[2].status.cluster_id
        await asyncio.gather(*(node.stop() for node in nodes))


@pytest.mark.asyncio
async def test_new_url_of_a_node_replaces_its_old_one() -> None:
    """The id of a node is the host and port of its URL. Only the scheme changes here."""
    sender = communication.Sender([], {})
    client = PeerClient(
        sender,
        URL('http://host:2'),
        Settings(heartbeat=0.1, election_timeout=0.5),
        loop=asyncio.get_running_loop(),
        logger=logging.getLogger(__name__),
    )
    for url in ('http://host:1', 'https://host:1'):
        client.set_urls({'host:1': url})
        assert [*sender.urls] == [URL(url)]


@pytest.mark.parametrize('end', ['', '/'])
@pytest.mark.asyncio
async def test_sender_gets_urls_in_the_form_of_the_url_of_the_node(end: str) -> None:
    """Transports use the text of a URL as a key: http://host:1, or http://host:1/."""
    urls = [URL(f'http://host:{port}{end}') for port in (1, 2)]
    nodes = make_nodes(urls)
    assert await nodes[0].solo() is None
    assert await nodes[0].attach_nodes([urls[1]]) is None
    for node, other in (nodes, nodes[::-1]):
        assert str(other.url) in map(str, node.sender.urls)
    await asyncio.gather(*(node.stop() for node in nodes))


@pytest.mark.asyncio
async def test_error_says_that_a_stopped_node_keeps_its_address_until_its_receiver_stops() -> None:
    registry: dict[str, Any] = {}
    node, receiver = make('a', registry)
    receiver.start()
    await node.start()
    await node.stop()
    later, other = make('a', registry)
    with pytest.raises(OSError, match='stop that receiver'):
        other.start()
    receiver.stop()
    other.start()
    assert registry == {'a': later}


@pytest.mark.asyncio
async def test_error_says_that_nodes_cannot_share_a_sender() -> None:
    sender = communication.Sender([], {})
    a, b = (Node.from_url(url_of(name), sender=sender) for name in 'ab')
    async with a, b:
        await a.operations.solo()
        await b.operations.solo()
        with pytest.raises(ReceiverUnavailable, match='its own sender'):
            await sender.send(kind=MessageKind.INQUIRE, message={}, url=a.url)
