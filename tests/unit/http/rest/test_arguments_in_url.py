"""A call whose argument is in the URL is refused, instead of running with the default."""

import pytest

from consensual import Cluster, command, query
from consensual.machines import KeyValueStore
from consensual.raft import Node
from tests.support.http.serving import ask, served

pytestmark = pytest.mark.asyncio


class Carts:
    users: list[str]

    def __init__(self) -> None:
        self.users = ['ada', 'bob']

    @command
    def clear(self, user: str | None = None, is_quiet: bool = False) -> list[str]:
        self.users = [each for each in self.users if user not in (None, each)]
        return [] if is_quiet else self.users

    @query
    def count(self, prefix: str = '') -> int:
        return sum(each.startswith(prefix) for each in self.users)


def cluster_with_carts() -> Cluster[Carts]:
    return Cluster('memory://a', peers=['memory://a'], state=Carts(), data=None)


@pytest.mark.parametrize(
    ('path', 'body'),
    [('/clear?user=bob', None), ('/clear?user=bob', {'is_quiet': True}), ('/count?prefix=a', None)],
)
async def test_argument_in_the_url_is_refused(path: str, body: object) -> None:
    async with cluster_with_carts() as cluster, served(cluster.node) as client:
        answer = await ask(client, 'POST', path, body)
        assert (answer.status, cluster.state.users) == (400, ['ada', 'bob'])


@pytest.mark.parametrize(
    'parameters', ['api_key=sesame', 'user=bob', 'timeout=3&str=1', 'operation=checkout']
)
async def test_url_may_have_parameters_for_a_proxy(parameters: str) -> None:
    async with cluster_with_carts() as cluster, served(cluster.node) as client:
        answer = await ask(client, 'POST', f'/clear?{parameters}', {'user': 'bob'})
    assert answer[:3] == (200, None, ['ada'])


async def test_key_with_a_ttl_in_the_url_is_not_stored_for_ever() -> None:
    async with (
        Node.from_url('memory://a', state_machine=KeyValueStore()) as node,
        served(node) as client,
    ):
        await node.solo()
        answer = await ask(client, 'POST', '/put?ttl=60', {'key': 'session', 'value': 1})
        assert (answer.status, await node.query('get', {'key': 'session'})) == (400, None)


async def test_plain_processor_may_get_a_url_parameter_of_the_store() -> None:
    async with Node.from_url('memory://a', processors={'say': str}) as node, served(node) as client:
        await node.solo()
        answer = await ask(client, 'POST', '/say?start=1', 'hello')
    assert answer[:3] == (200, None, 'hello')
