"""Commands that follow a capture do not reach it, even if `snapshot()` returns live objects."""

import asyncio
import json
from collections import OrderedDict
from functools import wraps

import pytest
from hypothesis import given
from hypothesis import strategies as st

from consensual.machines import KeyValueStore, Lock
from consensual.raft import unshared
from consensual.raft.driver.apply.machine import GuardedMachine
from consensual.raft.driver.apply.snapshot_codec import encode_copy, freeze
from consensual.raft.errors import SnapshotFailed
from tests.support.cluster import NodeCluster
from tests.unit.raft.node.blockable import on_blockable_loop
from tests.unit.raft.node.snapshots.nested_values import surround
from tests.unit.raft.node.snapshotting_cluster import PausableExecutor


class Bank:
    def __init__(self, record=dict):
        self.processors = {'deposit': self.deposit}
        self.accounts = {str(number): record(balance=0) for number in range(1000)}

    def deposit(self, name):
        self.accounts[name]['balance'] += 1
        return self.accounts[name]['balance']

    def snapshot(self):
        return dict(self.accounts)

    def restore(self, value):
        self.accounts = value

    def reset(self):
        pass


@on_blockable_loop
async def test_command_during_a_shallow_snapshot_is_applied_once(monkeypatch):
    monkeypatch.setattr('consensual.raft.driver.apply.capture.SLICE_TIME', -1)  # a large state
    async with NodeCluster('a', state_machine=Bank()) as cluster:
        threads = PausableExecutor()
        threads.pause()
        taking = asyncio.create_task(cluster['a'].operations.take_snapshot())
        assert await cluster['a'].execute('deposit', '999') == 1
        threads.resume()
        await taking
        assert await cluster.recover('a', state_machine=Bank()).execute('deposit', '999') == 2


class Declaring(Bank):
    @unshared
    def snapshot(self):
        return {name: dict(account) for name, account in self.accounts.items()}


class Overriding(Declaring):
    @wraps(Declaring.snapshot)
    def snapshot(self):
        return dict(self.accounts)


@pytest.mark.parametrize('can_fork', [False, True])
@pytest.mark.parametrize('make', [Bank, lambda: Bank(OrderedDict), Overriding])
def test_changes_after_the_pause_are_not_captured(make, can_fork):
    bank = make()
    current, copied, _ = GuardedMachine(bank).read_state(can_fork=can_fork)
    lines = [line.strip(b'\0') for line in current]
    bank.deposit('999')
    assert json.loads(b''.join([*lines, *copied]))['999'] == {'balance': 0}


@pytest.mark.parametrize('make', [Declaring, KeyValueStore, Lock])
def test_unshared_snapshot_needs_no_pause(make):
    current, _, _ = GuardedMachine(make()).read_state(can_fork=False)
    assert [*current] == []


def lines_or_error(*iterators):
    try:
        return [[*each] for each in iterators][-1]
    except SnapshotFailed as error:
        return str(error)


VALUES = st.recursive(
    st.none() | st.integers() | st.floats() | st.text() | st.binary() | st.sets(st.booleans()),
    lambda inner: st.lists(inner) | st.tuples(inner) | st.dictionaries(st.text(), inner),
    max_leaves=5,
)


@given(VALUES, st.sampled_from([1, 300]))
def test_frozen_state_has_the_same_lines_and_errors(value, size):
    state = surround(value, size)
    assert lines_or_error(*freeze(state)) == lines_or_error(encode_copy(state))


@pytest.mark.parametrize('before', [0, 1000])
def test_large_value_among_small_ones_is_frozen_in_steps(before):
    steps, _ = freeze({'all': [*range(before), [0] * 256_000]})
    assert sum(1 for _ in steps) > 1000
