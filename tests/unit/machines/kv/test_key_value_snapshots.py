"""Snapshots of `KeyValueStore`: a restored store continues like the original one."""

import json
import tracemalloc
from random import Random
from typing import Any

import pytest

from consensual.machines import KeyValueStore
from consensual.raft.errors import InvalidParameters
from tests.support.driven import DrivenMachine
from tests.support.marks import seeds

EMPTY = KeyValueStore().snapshot()


def apply_random_commands(store: DrivenMachine, random: Random, commands: int = 200) -> list[Any]:
    """Apply random commands; return their results."""
    results = []
    for _ in range(commands):
        store.wait(random.choice([0.0, 0.1, 1.0, 5.0]))
        parameters: dict[str, Any] = {'key': f'k{random.randrange(20):02}'}
        action = random.choice(['put', 'put', 'put', 'delete', 'cas'])
        if action != 'delete':
            parameters['value'] = random.choice([random.randrange(3), [{'x': 1}], None])
            if random.random() < 0.7:
                parameters['ttl'] = random.choice([0.5, 2, 2.0, 30])
        if action == 'cas':
            parameters |= random.choice([{'expected': random.choice([0, None])}, {'version': 1}])
        results.append(store.apply(action, parameters))
    return results


def content_of(store: DrivenMachine) -> Any:
    """Return all that reads and snapshots show."""
    return store.range(prefix='', limit=10_000), store.machine.snapshot()


@pytest.mark.parametrize('seed', seeds(quick=3, total=20))
def test_restored_store_continues_like_the_original(seed: int) -> None:
    """The same commands have the same results and lead to the same state, also if keys expire."""
    random = Random(seed)
    first = DrivenMachine(KeyValueStore())
    apply_random_commands(first, random)
    second = first.copy(KeyValueStore())
    assert content_of(second) == content_of(first)
    assert apply_random_commands(second, Random(seed)) == apply_random_commands(first, Random(seed))
    assert content_of(second) == content_of(first)


def test_snapshot_is_not_changed_by_later_commands() -> None:
    """A node writes the snapshot while it applies further commands."""
    store = DrivenMachine(KeyValueStore())
    apply_random_commands(store, Random(1))
    snapshot = store.machine.snapshot()
    text = json.dumps(snapshot)
    apply_random_commands(store, Random(2))
    assert json.dumps(snapshot) == text


def test_restored_store_shares_no_data_with_the_snapshot() -> None:
    """Commands do not change the snapshot, and changes of the snapshot do not change the store."""
    store = DrivenMachine(KeyValueStore())
    store.put(key='a', value=[1], ttl=5)
    value = json.loads(json.dumps(store.machine.snapshot()))
    text = json.dumps(value)
    other = DrivenMachine(KeyValueStore())
    other.machine.restore(value)
    other.put(key='b', value=2, ttl=5)
    other.delete(key='a')
    assert json.dumps(value) == text
    other.machine.restore(value)
    for container in value.values():
        if isinstance(container, dict):
            container.clear()
    assert other.get(key='a') == {'value': [1], 'version': 2}


def test_restore_replaces_all_keys_and_the_time() -> None:
    store = DrivenMachine(KeyValueStore())
    apply_random_commands(store, Random(1))
    store.range(prefix='')  # creates an index of the keys, which must be replaced, too
    store.machine.restore(KeyValueStore().snapshot())
    assert content_of(store) == content_of(DrivenMachine(KeyValueStore()))


@pytest.mark.parametrize(
    'value',
    [
        None,
        [],
        {},
        {'time': 1.0, 'records': {}},
        {'time': 1.0, 'records': {}, 'expiries': {}, 'more': 1},
        {'time': 1.0, 'records': {'a': 1}, 'expiries': {}},
        {'time': 1.0, 'records': {}, 'expiries': {'a': 'soon'}},
        {'time': None, 'records': {}, 'expiries': {}},
        EMPTY | {'format': EMPTY['format'] + 1},
        EMPTY | {'records': {'a': 1}},
        EMPTY | {'key_ends': {'a': 'soon'}},
        EMPTY | {'history': [0, [2], [], []]},
        EMPTY | {'history': [0, [], [], [], 'soon', []]},
        EMPTY | {'quota': 'large'},
    ],
)
def test_invalid_snapshot_is_rejected_and_changes_nothing(value: Any) -> None:
    """A snapshot may be invalid because it is from another state machine."""
    store = DrivenMachine(KeyValueStore())
    store.put(key='a', value=1)
    before = store.machine.snapshot()
    with pytest.raises(InvalidParameters, match='invalid snapshot'):
        store.machine.restore(value)
    assert store.machine.snapshot() == before


def test_first_command_after_a_restore_does_no_work_for_each_key_that_expires() -> None:
    """Restoring has pauses for heartbeats, and a command has none. Memory stands for the work."""
    store, keys = DrivenMachine(KeyValueStore()), 5000
    for number in range(keys):
        store.put(key=f'{number}', value=1, ttl=60)
    restored = store.copy(KeyValueStore())
    tracemalloc.start()
    try:
        restored.delete(key='missing')
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 8 * keys


def test_empty_store_can_tell_a_node_that_may_fork_how_to_take_its_snapshot() -> None:
    assert KeyValueStore().consensual_hooks.prefers_copy() in (False, True)
