"""etcd's JSON API accepts 1.5 MiB of any bytes, and they cost about their size in the log."""

import json
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, aclosing, asynccontextmanager
from pathlib import Path
from random import Random
from typing import Any

import pytest

from consensual.etcd.responses import base64
from consensual.http import Client, Receiver, Sender
from consensual.machines import KeyValueStore
from consensual.raft import Node
from consensual.raft import node as node_module
from consensual.raft.errors import TooLarge
from consensual.storage import SQLiteStorage
from consensual.testing.free_ports import free_url
from tests.support.etcd.requests import A, Stores, ask, error, served, served_store

pytestmark = pytest.mark.asyncio

LIMIT = 1_572_864
"""The default of etcd's `--max-request-bytes`."""

TOO_LARGE = 400, error(3, 'etcdserver: request is too large')

VALUES = {
    'zeros': '\0' * (LIMIT - 1),
    'random': Random(1).randbytes(LIMIT - 1).decode('latin-1'),
    'quotes': '"' * (LIMIT - 1),
    'letters': 'x' * (LIMIT - 1),
}
"""With a key of one byte, each has the largest size."""


def put(value: str, **fields: Any) -> dict[str, Any]:
    return {'key': A, 'value': base64(value), **fields}


@pytest.mark.more
@pytest.mark.parametrize(
    'kind', ['zeros', *(pytest.param(it, marks=pytest.mark.more) for it in [*VALUES][1:])]
)
async def test_largest_request_is_accepted_and_a_larger_one_is_refused(kind: str) -> None:
    value = VALUES[kind]
    async with served_store() as client:
        assert await ask(client, 'kv/put', put(value)) == (200, {})
        assert await ask(client, 'kv/put', put(value + 'x')) == TOO_LARGE
        assert await ask(client, 'kv/put', put(value * 2)) == TOO_LARGE
        _, answer = await ask(client, 'kv/deleterange', {'key': A, 'prev_kv': True})
        assert answer['prev_kvs'][0]['value'] == base64(value)


async def test_all_keys_and_values_of_a_transaction_count_for_the_limit() -> None:
    def request(size: int) -> dict[str, Any]:
        nested = {'request_txn': {'failure': [{'request_put': put('\0' * size)}]}}
        compare = {'key': A, 'target': 'VALUE', 'value': base64('\0' * 500_000)}
        return {'compare': [compare], 'success': [nested]}

    async with served_store() as client:
        assert await ask(client, 'kv/txn', request(LIMIT - 500_002)) == (200, {})
        assert await ask(client, 'kv/txn', request(LIMIT - 500_001)) == TOO_LARGE


@pytest.mark.parametrize(
    ('kind', 'factor'), [('zeros', 4 / 3), ('random', 4 / 3), ('quotes', 4 / 3), ('letters', 1)]
)
async def test_command_is_at_most_as_long_as_its_value_in_base64(
    monkeypatch: pytest.MonkeyPatch, kind: str, factor: float
) -> None:
    sizes = []
    execute = Node.execute

    async def measure(node: Node, action: str, parameters: Any) -> Any:
        sizes.append(len(parameters))
        return await execute(node, action, parameters)

    async with served_store() as client:
        monkeypatch.setattr(Node, 'execute', measure)
        assert await ask(client, 'kv/put', put(VALUES[kind][:30_000])) == (200, {})
    (size,) = sizes
    assert size < 30_000 * factor + 100


async def test_commands_of_release_1_are_sent_while_it_is_in_use(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Its nodes would stop at another command. So the limit is that of `transaction`."""
    monkeypatch.setattr(node_module, 'describe', lambda *_: None)
    async with Stores('a') as cluster, served(cluster['a']) as client:
        assert cluster['a'].status.in_use == 'consensual 1'
        assert await ask(client, 'kv/put', put('\0')) == (200, {})
        assert await ask(client, 'kv/put', put('\0' * 170_000)) == (200, {})
        assert await ask(client, 'kv/put', put('\0' * 180_000)) == TOO_LARGE


async def test_other_commands_of_the_store_have_the_usual_limit() -> None:
    async with Stores('a') as cluster:
        with pytest.raises(TooLarge):
            await cluster['a'].execute('put', {'key': 'a', 'value': 'x' * (1 << 20)})


@asynccontextmanager
async def running(nodes: list[Node]) -> AsyncIterator[None]:
    async with AsyncExitStack() as stack:
        for node in nodes:
            await stack.enter_async_context(Receiver(node))
        for node in nodes:
            await stack.enter_async_context(node)
        yield


@pytest.mark.more
async def test_largest_value_reaches_other_nodes_watchers_files_and_snapshots(
    tmp_path: Path,
) -> None:
    urls = [free_url() for _ in range(3)]

    def make_nodes() -> list[Node]:
        return [
            Node.from_url(
                url,
                sender=Sender(url),
                state_machine=KeyValueStore(),
                storage=SQLiteStorage(tmp_path / f'{number}.sqlite'),
                election_timeout=2,
                snapshot_every=1,
            )
            for number, url in enumerate(urls)
        ]

    value = VALUES['zeros']
    leader, follower, late = nodes = make_nodes()
    async with running(nodes), served(follower) as client:
        await leader.operations.solo()
        await leader.operations.attach_nodes([follower.url])
        for _ in range(2):
            assert await ask(client, 'kv/put', put(value)) == (200, {})
        await leader.operations.take_snapshot()
        await leader.operations.attach_nodes([late.url])
        assert await ask(client, 'kv/put', put(value)) == (200, {})
        watch = {'create_request': {'key': A, 'start_revision': 1}}
        async with client.post('/v3/watch', json=watch) as response:
            received = bytearray()
            while received.count(b'\n') < 2:
                received += await response.content.readany()
        events = json.loads(received.splitlines()[1])['result']['events']
        assert events[0]['kv']['value'] == base64(value)
        async with Client(urls) as own, aclosing(own.watch('a', since=1)) as changes:
            assert (await anext(changes)).value == value
    async with running(nodes := make_nodes()):
        for node in nodes:
            assert (await node.query('get', {'key': 'a'}, timeout=60))['value'] == value
