"""Options of processors are explicit, so the names on a user's object remain the user's."""

from functools import partial, wraps
from typing import Any

import pytest

from consensual.machines import KeyValueStore
from consensual.raft import CommandHandler
from consensual.raft.errors import InvalidParameters, NotInUse, TooLarge, UnknownAction
from tests.support.cluster import NodeCluster, join
from tests.support.marks import in_virtual_time

pytestmark = in_virtual_time


def refuse(*_: Any) -> None:
    raise PermissionError


@pytest.mark.parametrize('name', ['complete', 'empty', 'narrow', 'release', 'size_limit'])
async def test_method_of_a_callable_object_is_not_an_option(name):
    processor = type('Job', (), {'__call__': lambda _, value: [value], name: refuse})()
    async with NodeCluster('ab', processors={'go': processor}) as cluster:
        assert await cluster['b'].execute('go') == [None]


async def test_callable_object_with_a_check_method_must_be_wrapped():
    job = type('Job', (), {'__call__': lambda _, value: [value], 'check': refuse})()
    with pytest.raises(InvalidParameters, match=r'Pass CommandHandler\(handler\)'):
        NodeCluster().make('a', processors={'go': job})
    processors = {'go': CommandHandler(job), 'stop': CommandHandler(job, check=job.check)}
    async with NodeCluster('a', processors=processors) as cluster:
        assert await cluster['a'].execute('go') == [None]
        with pytest.raises(PermissionError):
            await cluster['a'].execute('stop')


@pytest.mark.parametrize('shape', [(3, 3), 'round', property(refuse)])
@pytest.mark.parametrize('base', [object, KeyValueStore])
async def test_attributes_of_a_state_machine_are_not_hooks(shape, base):
    own = {'shape': shape, 'use': refuse, 'view': refuse}
    if base is object:
        methods = dict.fromkeys(['reset', 'snapshot', 'restore'], lambda *_: None)
        own |= {'processors': {'put': len}, **methods}
    async with NodeCluster('a', state_machine=type('Grid', (base,), own)()) as cluster:
        assert await cluster['a'].execute('put', {'key': 'k', 'value': 1})
        await cluster['a'].take_snapshot()


def with_attributes(function, **options):
    vars(function).update(options)
    return function


@pytest.mark.parametrize(
    'make',
    [
        lambda **options: CommandHandler(repr, **options),
        lambda **options: with_attributes(lambda value: repr(value), **options),  # noqa: PLW0108
        lambda **options: with_attributes(partial(repr), **options),
        lambda **options: wraps(CommandHandler(repr, **options))(lambda value: f'{value!r}'),
    ],
    ids=['record', 'function', 'partial', 'wrapped record'],
)
async def test_options_are_obeyed(make):
    processors = {'go': make(empty='7', decode=float, size_limit=300), 'stop': make(check=refuse)}
    async with NodeCluster('a', processors=processors) as cluster:
        assert await cluster['a'].execute('go') == '7.0'
        with pytest.raises(TooLarge):
            await cluster['a'].execute('go', 'x' * 400)
        with pytest.raises(PermissionError):
            await cluster['a'].execute('stop')


async def test_wrapper_of_a_built_in_command_gets_the_context():
    store = KeyValueStore()
    put = store.processors['put']
    logged = wraps(put)(lambda *arguments, **keywords: [put(*arguments, **keywords)])
    async with NodeCluster('a', processors={'put': logged}) as cluster:
        [result] = await cluster['a'].execute('put', {'key': 'k', 'value': 1})
        assert result.keys() == {'version'}


async def test_nodes_may_have_commands_that_the_others_lack():
    """Such a command would stop the others, so it is refused."""
    async with NodeCluster('') as cluster:
        for name in 'abc':
            peers = [f'memory://{each}' for each in 'abc']
            processors = {'go': len, f'debug {name}': repr}
            await cluster.make(name, processors=processors, peers=peers).start()
        assert await cluster['b'].execute('go', 'ab') == 2
        with pytest.raises(NotInUse, match='start the newest version on a, c'):
            await cluster['b'].execute('debug b')


async def test_node_without_a_command_stops_only_when_the_log_has_it(caplog):
    async with NodeCluster('') as cluster:
        for name in 'ab':
            cluster.make(name, processors={'go': len, 'rare': len})
        cluster.make('c', processors={'go': len})
        await join(cluster, 'abc')
        assert await cluster['c'].execute('go', 'ab') == 2
        warning = "c is missing commands that its cluster has: 'rare'"
        await cluster.until(lambda: warning in caplog.text)
        await cluster['a'].execute('rare', '')
        await cluster.until(lambda: cluster['c'].status.failure)
        with pytest.raises(UnknownAction, match="no handler for the command 'rare'"):
            await cluster['c'].execute('go', '')
