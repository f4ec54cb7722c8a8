"""The transport of examples/udp/udp_transport.py passes the suite, and serves a `Cluster`."""

import asyncio

import pytest

from consensual import BlockingCluster, Cluster
from consensual.collections import Counter
from consensual.raft import Node
from consensual.testing.conformance import TransportConformance
from consensual.testing.free_ports import free_url
from examples.udp.udp_transport import UdpTransport


class TestUdpTransport(TransportConformance):
    def make_sender(self, url):  # noqa: ARG002
        return UdpTransport()


@pytest.mark.asyncio
async def test_cluster_and_blocking_cluster_run_the_transport():
    urls = [free_url().with_scheme('udp') for _ in range(2)]
    transports = [UdpTransport(), UdpTransport()]
    cluster, blocking = (
        type_(url, peers=urls, state=Counter(), data=None, sender=udp, receiver=udp.receiver_for)
        for type_, url, udp in zip([Cluster, BlockingCluster], urls, transports, strict=True)
    )
    await asyncio.to_thread(blocking.start)
    try:
        async with cluster:
            assert await cluster.state.add(1) == 1
            assert await asyncio.to_thread(blocking.object().add, 1) == 2
    finally:
        await asyncio.to_thread(blocking.stop)
    assert not any(udp.is_running for udp in transports)


@pytest.mark.asyncio
async def test_url_without_a_port_does_not_close_the_socket():
    urls = [free_url().with_scheme('udp') for _ in range(2)]
    a, b = (Node.from_url(url, sender=UdpTransport(), processors={'add': len}) for url in urls)
    async with a.sender.receiver_for(a), a, b.sender.receiver_for(b), b:
        await a.operations.solo()
        with pytest.raises(ValueError, match='has no port'):
            await a.sender.write(urls[1].with_port(None), b'packet')
        await a.operations.attach_nodes([b.url])
        assert await b.execute('add', 'abc', timeout=30) == 3
