"""A node retransmits nothing that is merely late, if its sender promises to report losses."""

import asyncio
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from consensual import http
from consensual.raft import MessageKind, communication
from consensual.raft.driver.runtime.peers import has_reliable_links
from consensual.raft.errors import LeadershipLost
from tests.support.cluster import (
    ELECTION_TIMEOUT,
    FaultySender,
    NodeCluster,
    cut,
    delay,
    hang,
    urls_of,
)
from tests.support.marks import in_virtual_time, needs_virtual_time

pytestmark = [*in_virtual_time, needs_virtual_time]

LATE = delay(6 * ELECTION_TIMEOUT)


@pytest.fixture(autouse=True)
def promise_reliable_links(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(FaultySender, 'has_reliable_links', True)


async def test_only_a_sender_that_says_so_has_reliable_links() -> None:
    class Wrapper:
        def __getattr__(self, name: str) -> Any:
            return getattr(built_in, name)

    built_in = http.Sender('http://127.0.0.1:1')
    assert has_reliable_links(built_in)
    assert has_reliable_links(SimpleNamespace(has_reliable_links=True))
    others = communication.Sender([], {}), SimpleNamespace(), Mock(http.Sender), Wrapper()
    assert not any(map(has_reliable_links, others))


async def test_late_proposal_is_sent_once() -> None:
    async with NodeCluster('abc') as cluster:
        await cluster['b'].execute('add', 'opens the session')
        cluster.network.sent.clear()
        cluster.network.add(LATE, kinds=[MessageKind.PROPOSE])
        assert await cluster['b'].execute('add', 'x') == 2
        assert cluster.network.sent['b', 'a', MessageKind.PROPOSE] == 1


async def test_late_read_is_sent_once() -> None:
    async with NodeCluster('abc') as cluster:
        cluster.network.add(LATE, kinds=[MessageKind.READ_INDEX])
        await cluster['b'].ensure_linearizable()
        assert cluster.network.sent['b', 'a', MessageKind.READ_INDEX] == 1


async def test_late_chunk_is_sent_once() -> None:
    async with NodeCluster('a', idle='b', snapshot_every=2) as cluster:
        for number in range(10):
            await cluster['a'].execute('add', number)
        await cluster['a'].take_snapshot()
        cluster.network.add(LATE, kinds=[MessageKind.INSTALL_SNAPSHOT])
        await cluster['a'].operations.attach_nodes(urls_of('b'))
        assert cluster.network.sent['a', 'b', MessageKind.INSTALL_SNAPSHOT] == 1


@pytest.mark.parametrize(
    ('is_reliable', 'fault', 'timeouts'), [(True, cut, 1), (True, hang, 10), (False, hang, 2)]
)
async def test_lost_proposal_is_retransmitted(
    monkeypatch: pytest.MonkeyPatch, fault: Any, timeouts: int, *, is_reliable: bool
) -> None:
    """Only a sender that breaks its promise causes a long wait."""
    monkeypatch.setattr(FaultySender, 'has_reliable_links', is_reliable)
    async with NodeCluster('abc') as cluster:
        cluster.network.add(fault, kinds=[MessageKind.PROPOSE])
        asyncio.get_running_loop().call_later(ELECTION_TIMEOUT / 2, cluster.network.heal)
        assert await cluster['b'].execute('add', 'x', timeout=timeouts * ELECTION_TIMEOUT) == 1


async def test_error_names_a_message_that_is_still_awaited() -> None:
    async with NodeCluster('abc') as cluster:
        cluster.network.add(hang, kinds=[MessageKind.READ_INDEX])
        with pytest.raises(LeadershipLost, match='no reply in time'):
            await cluster['b'].ensure_linearizable(timeout=2 * ELECTION_TIMEOUT)
