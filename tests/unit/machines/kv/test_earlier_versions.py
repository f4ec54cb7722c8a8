"""`KeyValueStore` reads the data of earlier versions, and all nodes still get the same state.

Early development versions of 0.3.0 kept the data in a `Table`, and the version of a value was the
log index of its command. After an update, one node may apply the whole log again, while another
one has a snapshot of the old version, and applies only the rest of the log.
"""

import json
from random import Random
from typing import Any

import pytest

from consensual.machines import KeyValueStore
from consensual.raft import RELEASE
from tests.support.driven import DrivenMachine
from tests.support.marks import seeds

KEYS = 'a', 'b', 'é', 'key with spaces'
VALUES = 'red', 1.5, None, {'é': [1, 2]}, 'a "quoted" text, and a comma'


def random_commands(random: Random, count: int) -> list[tuple[float, str, Any]]:
    """Return times, actions and parameters."""
    commands = []
    time = 0.0
    for _ in range(count):
        time += random.choice([0.0, 0.1, 1.0, 5.0])
        key = random.choice(KEYS)
        if random.random() < 0.3:
            commands.append((time, 'delete', {'key': key}))
        else:
            ttl = {'ttl': random.choice([1, 7.5])} if random.random() < 0.5 else {}
            commands.append((time, 'put', {'key': key, 'value': random.choice(VALUES), **ttl}))
    return commands


def old_snapshot(commands: list[tuple[float, str, Any]]) -> Any:
    """Return the snapshot that an earlier version made after these commands."""
    records, expiries = {}, {}
    for index, (time, action, parameters) in enumerate(commands, 1):
        key = parameters['key']
        records.pop(key, None)
        expiries.pop(key, None)
        if action == 'put':
            records[key] = f'[{index},{json.dumps(parameters["value"], ensure_ascii=False)}]'
            if 'ttl' in parameters:
                expiries[key] = time + parameters['ttl']
    for key in [key for key, end in expiries.items() if end <= time]:
        del records[key], expiries[key]
    return {'time': time, 'records': records, 'expiries': expiries}


def apply_all(store: DrivenMachine, commands: list[tuple[float, str, Any]]) -> list[Any]:
    """Apply the commands; return their results."""
    results = []
    for time, action, parameters in commands:
        store.time = time
        results.append(store.apply(action, parameters))
    return results


@pytest.mark.parametrize('seed', seeds(quick=10, total=30))
def test_old_snapshot_and_old_log_lead_to_the_same_state(seed: int) -> None:
    """Also if the snapshot is older than the last commands of the earlier version."""
    random = Random(seed)
    old = random_commands(random, random.randrange(1, 40))
    covered = random.randrange(1, len(old) + 1)
    whole, restored = (DrivenMachine(KeyValueStore(), protocol=1) for _ in range(2))
    apply_all(whole, old[:covered])
    restored.machine.restore(old_snapshot(old[:covered]))
    restored.index = covered
    assert apply_all(restored, old[covered:]) == apply_all(whole, old[covered:])
    for store in whole, restored:
        store.time = old[-1][0]
    latest = [
        (whole.time, 'expire', None),
        (whole.time, 'put', {'key': 'a', 'value': 1}),
        (whole.time + 6, 'put', {'key': 'b', 'value': 1}),
        (whole.time + 6, 'transaction', {'success': [{'op': 'range', 'key': 'a', 'end': '\0'}]}),
    ]
    assert apply_all(restored, latest) == apply_all(whole, latest)
    assert restored.machine.snapshot() == whole.machine.snapshot()


def test_values_and_versions_of_an_old_snapshot_are_kept() -> None:
    store = DrivenMachine(KeyValueStore())
    values = dict(zip(KEYS, VALUES, strict=False))
    commands = [(1.0, 'put', {'key': key, 'value': value}) for key, value in values.items()]
    store.machine.restore(old_snapshot(commands))
    store.index = len(commands)
    for index, (key, value) in enumerate(values.items(), 1):
        assert store.get(key=key) == {'value': value, 'version': index}


@pytest.mark.parametrize('protocol', [1, RELEASE])
def test_versions_grow_after_an_update(protocol: int) -> None:
    """A version of the old data never means another value later."""
    store = DrivenMachine(KeyValueStore(), protocol=1)
    versions = [store.put(key='a', value=1)['version'] for _ in range(3)]
    store.delete(key='a')
    store.protocol = protocol
    store.expire()
    versions += [store.put(key='a', value=1)['version'] for _ in range(3)]
    assert versions == sorted(set(versions))


def test_version_after_a_disaster_recovery_is_an_index_only_in_protocol_1() -> None:
    """The log has only puts so far. From protocol 2 on, versions exceed those that were lost."""
    store = DrivenMachine(KeyValueStore(), protocol=1)
    store.wait(1)
    store.term = 1_000_000
    for index in 10, 20:
        store.index = index - 1
        assert store.put(key='a', value=1) == {'version': index}
    store.protocol = 2
    assert store.put(key='a', value=1)['version'] > 100_000_000_000
