"""Bugs of consensual 0.2.3 that this version does not have, if no other test shows that."""

import asyncio
import socket

import pytest
from yarl import URL

from consensual.raft import MessageKind
from tests.support.cluster import HEARTBEAT, NodeCluster, hang, make_nodes, names_of, urls_of
from tests.support.marks import in_virtual_time

pytestmark = in_virtual_time


async def test_node_attached_to_a_long_log_catches_up_with_few_messages() -> None:
    """In 0.2.3, 500 entries caused a `RecursionError`, and the node remained a candidate."""
    async with NodeCluster('a', idle='b') as cluster:
        for number in range(500):
            assert await cluster['a'].enqueue('add', number) is None
        before = cluster.network.sent.total()
        assert await cluster['a'].attach_nodes(urls_of('b')) is None
        assert cluster.network.sent.total() - before < 100, 'there was about one message per entry'
        await cluster.until_equal()
        assert cluster.ledgers['b'].entries == [*range(500)]


async def test_leader_computes_the_new_configuration_for_an_outdated_follower() -> None:
    """In 0.2.3, the follower computed it from its own configuration, which lacks node d here."""
    async with NodeCluster('abc', idle='de') as cluster:
        leader = cluster.leader
        outdated = cluster.name_of(cluster.followers[0])
        rule = cluster.network.add(
            hang,
            sender=cluster.name_of(leader),
            receiver=outdated,
            kinds=[MessageKind.APPEND_ENTRIES],
        )
        assert await leader.attach_nodes(urls_of('d')) is None
        assert names_of(cluster[outdated].status.voters) == 'abc'
        call = asyncio.create_task(cluster[outdated].attach_nodes(urls_of('e')))
        await asyncio.sleep(HEARTBEAT / 2)
        cluster.network.remove(rule)
        assert await call is None
        await cluster.until_equal()
        assert names_of(cluster[outdated].status.voters) == 'abcde'


async def test_host_names_are_never_resolved(monkeypatch: pytest.MonkeyPatch) -> None:
    """In 0.2.3, `from_url` called `gethostbyname`, which blocks and does not support IPv6."""

    def refuse(*_: object, **__: object) -> None:
        raise AssertionError('a host name was resolved')

    for name in ('gethostbyname', 'gethostbyname_ex', 'getaddrinfo', 'gethostbyaddr'):
        monkeypatch.setattr(socket, name, refuse)
    urls = [URL('http://[2001:db8::1]:8000'), URL('http://no.such.host:1'), URL('http://localhost')]
    made = make_nodes(urls, processors={'same': str})
    assert await made[0].solo() is None
    assert await made[0].attach_nodes(urls[1:]) is None
    assert await made[2].execute('same', 1) == '1'
    assert set(made[1].status.voters) == set(urls)
    await asyncio.gather(*(node.stop() for node in made))
