"""`--local` reads what a node has applied, which can be less than what it has stored."""

import pytest

from consensual.machines import KeyValueStore
from consensual.storage import MemoryStorage
from tests.support.cluster import NodeCluster
from tests.support.http.served_cluster import Output, consensual
from tests.support.http.serving import served

pytestmark = pytest.mark.asyncio
COMMANDS = (
    ['kv', 'get', 'colour'],
    ['kv', 'range'],
    ['call', 'get', '{"key": "colour"}'],
)


@pytest.mark.more
async def test_data_that_a_node_has_not_applied_are_not_reported_as_missing(
    capsys: Output,
) -> None:
    """A node that was restarted without a majority does not know which entries are committed.

    An operator who looks for a survivor must not take it for an empty one.
    """
    storage = MemoryStorage()
    async with NodeCluster('', election_timeout=5.0) as cluster:
        first = cluster.make('a', state_machine=KeyValueStore(), storage=storage)
        second = cluster.make('b', state_machine=KeyValueStore())
        assert await first.solo() is None
        assert await first.attach_nodes([second.url]) is None
        await first.execute('put', {'key': 'colour', 'value': 'red'})
        async with served(first) as client:
            for command in COMMANDS:
                assert await consensual(*command, '--local', '--node', client.make_url('/')) == 0
                assert 'red' in (output := capsys.readouterr()).out
                assert output.err == ''
        await second.stop()
        await first.stop()
        restarted = cluster.make('a', state_machine=KeyValueStore(), storage=storage)
        await restarted.start()
        async with served(restarted) as client:
            for command in COMMANDS:
                await consensual(*command, '--local', '--node', client.make_url('/'))
                assert 'red' not in (output := capsys.readouterr()).out
                assert 'has stored log entries that it has not applied yet' in output.err
                assert 'consensual storage export' in output.err
            assert await consensual(*COMMANDS[0], '--local', '--node', client.make_url('/')) == 1
