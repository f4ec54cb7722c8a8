"""A member has one id in all answers of etcd's API."""

import pytest
from yarl import URL

from consensual.etcd.responses import id_of, members_of, status_of
from consensual.raft import Node, communication
from tests.support.marks import in_virtual_time

pytestmark = in_virtual_time


@pytest.mark.parametrize('url', ['http://127.0.0.1:8000', 'http://127.0.0.1', 'http://[::1]:8000'])
async def test_leader_and_member_have_the_id_of_the_header(url: str) -> None:
    """Clients of etcd compare these ids to find out whether they are connected to the leader."""
    async with Node.from_url(url, sender=communication.Sender([URL(url)], {})) as node:
        assert await node.solo() is None
        (member,) = members_of(node)
        assert member['ID'] == status_of(node)['leader'] == id_of(node.status.id)
