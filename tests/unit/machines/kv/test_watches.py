"""`watch`: a watcher of keys misses no change, and sees none twice."""

import asyncio
from typing import Any

import pytest

from consensual.machines import KeyChange, KeyValueStore, watch
from consensual.machines.kv.watches import POLL_TIME
from consensual.raft.errors import HistoryCompacted, InvalidParameters
from consensual.testing import Simulation
from tests.support.driven import DrivenMachine, present_store
from tests.support.marks import seeds


async def collect(query: Any, prefix: str, count: int, **options: Any) -> list[KeyChange]:
    """Return the next changes."""
    changes: list[KeyChange] = []
    async for change in watch(query, prefix, **options):
        changes.append(change)
        if len(changes) == count:
            break
    return changes


@pytest.mark.more
def test_watcher_gets_the_changes_of_its_keys_as_they_happen() -> None:
    """On any node. Values are those of the key-value store; a deleted key has none."""
    with Simulation(KeyValueStore, seed=1) as simulation:
        nodes = simulation.start_cluster(3)
        watching = nodes[1].spawn('watch', collect(nodes[1].node.query, 'a', 3))
        simulation.run(2.5 * POLL_TIME)
        versions = [
            nodes[0].execute('put', {'key': key, 'value': [key]}).result()['version']
            for key in ('a', 'b', 'ab')
        ]
        nodes[2].execute('delete', {'key': 'a'}).result()
        simulation.run(1.0)
        assert watching.result() == [
            KeyChange('a', versions[0], ['a']),
            KeyChange('ab', versions[2], ['ab']),
            KeyChange('a', versions[2] + 1, None, is_deleted=True),
        ]


@pytest.mark.more
@pytest.mark.parametrize('seed', seeds(quick=1, total=10))
def test_watcher_goes_on_at_another_node_without_a_gap(seed: int) -> None:
    """It passes the version of the last change that it has seen, while the nodes crash in turn."""
    with Simulation(KeyValueStore, seed=seed) as simulation:
        nodes = simulation.start_cluster(3)
        written, seen, since = [], [], 0
        for number in range(6):
            writer, reader = nodes[number % 3], nodes[(number + 1) % 3]
            for key in 'a1', 'b', 'a2':
                result = writer.execute('put', {'key': key, 'value': number}).result()
                written += [(key, result['version'], number)] if key != 'b' else []
            reading = reader.spawn('watch', collect(reader.node.query, 'a', 1, since=since))
            seen += [(change.key, change.version, change.value) for change in reading.result()]
            since = reading.result()[-1]
            crashed = nodes[number % 3]
            crashed.crash()
            simulation.run(3.0)
            crashed.restart()
            simulation.run(3.0)
        rest = nodes[0].spawn('watch', collect(nodes[0].node.query, 'a', 6, since=since))
        seen += [(change.key, change.version, change.value) for change in rest.result()]
        assert seen == written


@pytest.mark.more
def test_watcher_is_told_that_changes_are_not_available_any_more() -> None:
    with Simulation(KeyValueStore, seed=1) as simulation:
        (node,) = simulation.start_cluster(1)
        for number in range(5):
            node.execute('put', {'key': 'a', 'value': number}).result()
        revision = node.spawn('read', node.node.query('range', {'prefix': ''})).result()['revision']
        node.execute('compact', {'revision': revision}).result()
        late = node.spawn('watch', collect(node.node.query, 'a', 1, since=revision - 2))
        with pytest.raises(HistoryCompacted, match='read the keys again'):
            late.result()
        in_time = node.spawn('watch', collect(node.node.query, 'a', 1, since=revision - 1))
        assert [change.value for change in in_time.result()] == [4]


def test_large_changes_come_in_parts_of_whole_revisions() -> None:
    """A part has about 1 MiB of values, so that an answer does not become too large."""
    store = DrivenMachine(KeyValueStore())
    store.expire()
    for number in range(6):
        steps = [{'op': 'put', 'key': key, 'value': 'x' * 300_000} for key in ('a', 'b')]
        store.transaction(success=steps if number % 2 else steps[:1])
    seen: list[list[int]] = []
    since = 0
    while since < 7:
        part = asyncio.run(store.machine.queries['changes']({'since': since}))
        since = part['revision']
        seen.append([change['version'] for change in part['changes']])
    assert seen == [[2, 3, 3], [4, 5, 5], [6, 7, 7]]


def test_watcher_goes_on_in_the_middle_of_a_transaction() -> None:
    """All its changes have the same version: a watcher that passes only that misses the others."""
    with Simulation(KeyValueStore, seed=1) as simulation:
        (node,) = simulation.start_cluster(1)
        steps = [{'op': 'put', 'key': key, 'value': '1'} for key in ('a1', 'b', 'a2', 'a3')]
        node.execute('transaction', {'success': steps}).result()
        since: Any = 0
        seen = []
        for _ in range(3):
            reading = node.spawn('watch', collect(node.node.query, 'a', 1, since=since))
            (since,) = reading.result()
            seen.append((since.key, since.remaining))
        assert seen == [('a1', 2), ('a2', 1), ('a3', 0)]
        node.execute('put', {'key': 'a4', 'value': 1}).result()
        for version, key in (since.version - 1, 'a1'), (since.version, 'a4'):
            reading = node.spawn('watch', collect(node.node.query, 'a', 1, since=version))
            assert reading.result()[0].key == key


def test_query_for_events_with_wrong_types_is_refused_and_harms_no_command() -> None:
    """Such a watch would otherwise make the next write fail, on this node only."""
    with Simulation(KeyValueStore, seed=1) as simulation:
        (node,) = simulation.start_cluster(1)
        invalid = {'low': 5, 'high': None, 'since': 10**9, 'seconds': 3}
        watching = node.spawn('watch', node.node.query('events', invalid))
        simulation.run(1.0)
        assert node.execute('put', {'key': 'a', 'value': 1}).result()['version'] > 0
        assert watching.error is not None


@pytest.mark.asyncio
async def test_compaction_does_not_end_a_watch_that_has_missed_nothing() -> None:
    """The commands are applied together, so the watch has had no turn between them."""
    store = DrivenMachine(KeyValueStore())
    store.grant(ttl=100)
    parameters = {'prefix': 'a', 'since': 1, 'wait': 30}
    watching = asyncio.create_task(store.machine.queries['changes'](parameters))
    await asyncio.sleep(0)
    for value in range(3):
        store.put(key='b', value=value)
    store.compact(revision=4)
    await asyncio.sleep(0)
    store.put(key='a', value=1)
    assert [change['key'] for change in (await watching)['changes']] == ['a']


@pytest.mark.asyncio
@pytest.mark.parametrize('name', ['changes', 'events'])
async def test_query_that_waits_names_its_fields_if_it_gets_others(name: str) -> None:
    with pytest.raises(InvalidParameters, match=f'{name} takes .*since'):
        await KeyValueStore().queries[name]({'revision': 1})


@pytest.mark.asyncio
async def test_watch_gets_no_change_before_its_revision_from_a_node_that_catches_up() -> None:
    """The watcher has seen those changes at another node. This one applies one in each turn."""
    store = present_store()
    watching = asyncio.create_task(store.events(low='a', high='b', since=10, seconds=30))
    for value in range(10):
        await asyncio.sleep(0)
        store.put(key='a', value=value)
    changes, revision = await watching
    assert ([change.revision for change in changes], revision) == ([11], 11)


@pytest.mark.asyncio
async def test_watch_misses_no_change_after_the_store_was_restored_to_a_lower_revision() -> None:
    store = present_store()
    snapshot = store.machine.snapshot()
    watching = asyncio.create_task(store.changes(prefix='a', since=1, wait=30))
    for value in range(3):
        await asyncio.sleep(0)
        store.put(key='b', value=value)
    await asyncio.sleep(0)
    store.machine.restore(snapshot)
    for value in range(4):
        await asyncio.sleep(0)
        store.put(key='a', value=value)
    assert (await watching)['changes'][0] == {'key': 'a', 'version': 2, 'value': 0}
