"""`KeyValueStore` gives the same results as a simple model, for random commands."""

import json
from math import inf
from typing import Any

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from consensual.machines import KeyValueStore
from consensual.raft import RELEASE
from tests.support.driven import DrivenMachine

pytestmark = pytest.mark.more

KEYS = st.sampled_from(['a', 'b', 'ba', 'bb', 'c', 'é'])
VALUES = st.sampled_from([0, 1, None, True, 'x', [1], {'y': [None]}])
TTLS = st.none() | st.sampled_from([1, 2.5, 10])


class Model:
    """A dict of values, versions and expiry times. Each read checks all expiry times."""

    def __init__(self) -> None:
        self.entries: dict[str, tuple[Any, int, float]] = {}

    def find(self, key: str, time: float) -> tuple[Any, int] | None:
        value, version, end = self.entries.get(key, (None, 0, -inf))
        return (value, version) if time < end else None

    def write(self, key: str, value: Any, version: int, end: float) -> None:
        self.entries[key] = value, version, end

    def all(self, time: float) -> list[Any]:
        return [
            {'key': key, 'value': value, 'version': version}
            for key, (value, version, end) in sorted(self.entries.items())
            if time < end
        ]


class Stores(RuleBasedStateMachine):
    """The store, a copy that is restored from snapshots of the store, and the model.

    read_time: the time of the latest command. Queries use this time.
    """

    protocol = RELEASE

    def __init__(self) -> None:
        super().__init__()
        self.store = DrivenMachine(KeyValueStore(), self.protocol)
        self.copy = DrivenMachine(KeyValueStore(), self.protocol)
        self.writes = self.created = 0
        self.model = Model()
        self.read_time = 0.0

    def apply_to_both(self, action: str, **parameters: Any) -> Any:
        result = self.store.apply(action, parameters)
        assert self.copy.apply(action, parameters) == result
        self.read_time = self.store.time
        return result

    def next_version(self) -> int:
        """Each write, deletion and expiry has a revision, and the empty store has revision 1."""
        alive = len(self.model.all(self.store.time))
        return 2 + self.writes + (self.created - alive)

    def write(self, key: str, value: Any, version: int, ttl: float | None) -> None:
        self.writes += 1
        self.created += self.model.find(key, self.store.time) is None
        self.model.write(key, value, version, self.end_of(ttl))

    def end_of(self, ttl: float | None) -> float:
        return inf if ttl is None else self.store.time + ttl

    @rule(key=KEYS, value=VALUES, ttl=TTLS)
    def put(self, key: str, value: Any, ttl: float | None) -> None:
        parameters = {} if ttl is None else {'ttl': ttl}
        version = self.next_version()
        assert self.apply_to_both('put', key=key, value=value, **parameters) == {'version': version}
        self.write(key, value, version, ttl)

    @rule(key=KEYS)
    def delete(self, key: str) -> None:
        was_there = self.model.find(key, self.store.time) is not None
        assert self.apply_to_both('delete', key=key) == {'deleted': was_there}
        self.model.entries.pop(key, None)

    @rule(key=KEYS, value=VALUES, expected=VALUES, ttl=TTLS)
    def cas_by_value(self, key: str, value: Any, expected: Any, ttl: float | None) -> None:
        found = self.model.find(key, self.store.time)
        if found is None or expected is None:
            is_match = found is None and expected is None
        else:
            is_match = json.dumps(found[0]) == json.dumps(expected)
        self.check_cas(key, value, ttl, found, is_match, {'expected': expected})

    @rule(key=KEYS, value=VALUES, back=st.integers(0, 3), ttl=TTLS)
    def cas_by_version(self, key: str, value: Any, back: int, ttl: float | None) -> None:
        """Expect the present version of the key, or one that is lower by `back`.

        If the key is missing, no version matches.
        """
        found = self.model.find(key, self.store.time)
        version = max(1, (self.store.index if found is None else found[1]) - back)
        is_match = found is not None and found[1] == version
        self.check_cas(key, value, ttl, found, is_match, {'version': version})

    def check_cas(
        self, key: str, value: Any, ttl: Any, found: Any, is_match: bool, condition: Any
    ) -> None:
        version = self.next_version()
        result = self.apply_to_both('cas', key=key, value=value, ttl=ttl, **condition)
        if is_match:
            assert result == {'succeeded': True, 'version': version}
            self.write(key, value, version, ttl)
        else:
            assert result == {'succeeded': False, 'version': found and found[1]}

    @rule(seconds=st.sampled_from([0.5, 1.0, 2.0, 9.5]))
    def wait(self, seconds: float) -> None:
        self.store.wait(seconds)
        self.copy.wait(seconds)

    @precondition(lambda self: self.store.index)
    @rule()
    def restore_the_copy(self) -> None:
        self.copy = self.store.copy(KeyValueStore())

    @precondition(lambda self: self.store.index)
    @rule()
    def swap_the_store_and_the_copy(self) -> None:
        self.store, self.copy = self.copy, self.store

    @rule(
        prefix=st.sampled_from(['', 'b', 'ba', 'x']),
        after=st.just('') | KEYS,
        limit=st.integers(1, 4),
    )
    def range(self, prefix: str, after: str, limit: int) -> None:
        expected_items = [
            item
            for item in self.model.all(self.read_time)
            if item['key'].startswith(prefix) and item['key'] > after
        ]
        for store in self.store, self.copy:
            assert store.range(prefix=prefix, after=after, limit=limit) == {
                'items': expected_items[:limit],
                'more': len(expected_items) > limit,
                'revision': store.machine.snapshot()['revision'],
            }

    @invariant()
    def reads_match_the_model(self) -> None:
        for key in 'a', 'b', 'é':
            found = self.model.find(key, self.read_time)
            answer = found and {'value': found[0], 'version': found[1]}
            assert repr(self.store.get(key=key)) == repr(answer)

    @invariant()
    def snapshots_match_the_model(self) -> None:
        snapshot = self.store.machine.snapshot()
        assert snapshot == self.copy.machine.snapshot()
        assert len(snapshot['records']) == len(self.model.all(self.read_time))


class StoresOfProtocol1(Stores):
    """A version is the index of its command."""

    protocol = 1

    def next_version(self) -> int:
        return self.store.index + 1


TestStores, TestStoresOfProtocol1 = Stores.TestCase, StoresOfProtocol1.TestCase
TestStores.settings = settings(max_examples=150, stateful_step_count=40)
TestStoresOfProtocol1.settings = settings(max_examples=50, stateful_step_count=40)
