"""Rules of `KeyValueStore` that hold at every point of a random log, in every protocol version."""

import json
from collections.abc import Iterator
from contextlib import suppress
from math import inf
from random import Random
from typing import Any
from zlib import crc32

import pytest

from consensual.machines import KeyValueStore, parse_record
from consensual.raft import RELEASE
from consensual.raft.errors import ConsensualError
from tests.support.driven import DrivenMachine
from tests.support.marks import seeds
from tests.unit.machines.kv.random_logs import draw_log, draw_transaction, outcome_of, shrink_limits

CHECKSUMS = {
    1: [1883783500, 3224687136],  # release 0.3
    2: [3847226091, 4181336613, 1464630684],  # release 0.5
    3: [2611855325, 2091382670, 95535469, 1199347177, 4087745131],  # release 0.6
    4: [3640213301, 503720371, 1178916431, 1525207457, 136884612],  # release 0.7
    9: [2023831803, 1409359539],  # release 0.19
    10: [2692863006, 2121446382],  # release 0.24
}
"""By protocol version and seed, as computed by the first release with that protocol version.

After a change of `random_logs`, compute them again with the package of those commits.
"""


def start_log(
    monkeypatch: pytest.MonkeyPatch, protocol: int, seed: int, length: int
) -> tuple[DrivenMachine, Iterator[tuple[str, Any]]]:
    """Return an empty store with tiny limits, and the commands to apply to it."""
    random, store = Random(f'{protocol} {seed}'), DrivenMachine(KeyValueStore())
    shrink_limits(monkeypatch.setattr, random)
    return store, draw_log(random, store, protocol, length)


@pytest.mark.parametrize(
    ('protocol', 'seed'),
    [(protocol, seed) for protocol in CHECKSUMS for seed in range(len(CHECKSUMS[protocol]))],
)
def test_log_has_the_outcomes_and_states_that_it_had_in_the_release_that_wrote_it(
    monkeypatch: pytest.MonkeyPatch, protocol: int, seed: int
) -> None:
    """Otherwise nodes of different releases diverge. A new meaning needs a protocol version."""
    store, log = start_log(monkeypatch, protocol, seed, 500)
    checksum = 0
    for command in log:
        values = [outcome_of(store, *command), store.machine.snapshot()]
        checksum = crc32(json.dumps(values).encode(), checksum)
    assert checksum == CHECKSUMS[protocol][seed]


@pytest.mark.parametrize('seed', seeds(quick=1, total=5))
@pytest.mark.parametrize('protocol', [2, 4, RELEASE])
def test_store_restored_before_any_command_goes_on_like_the_original(
    monkeypatch: pytest.MonkeyPatch, protocol: int, seed: int
) -> None:
    store, log = start_log(monkeypatch, protocol, seed, 300)
    for command in log:
        restored = store.copy(KeyValueStore())
        restored.term = store.term
        assert outcome_of(restored, *command) == outcome_of(store, *command)
        assert restored.machine.snapshot() == store.machine.snapshot()
        assert restored.machine.next_expiry == store.machine.next_expiry
        assert restored.quota() == store.quota()
        assert all(restored.lease(id=lease) == store.lease(id=lease) for lease in range(3))


@pytest.mark.parametrize('seed', seeds(quick=1, total=5))
def test_query_read_changes_nothing_whatever_transaction_it_gets(
    monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    """A query runs on one node, so that node would diverge."""
    store, log = start_log(monkeypatch, RELEASE, seed, 300)
    random = Random(seed)
    for command in log:
        outcome_of(store, *command)
        before = store.machine.snapshot()
        transaction = draw_transaction(random, before['revision'])
        nested = {'success': [{'op': 'transaction', **transaction}]}
        with suppress(ConsensualError):
            store.read(**random.choice([transaction, nested]))
        assert store.machine.snapshot() == before


@pytest.mark.parametrize('seed', seeds(quick=1, total=5))
def test_key_never_expires_early_and_the_leader_knows_when_the_next_one_does(
    monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    store, log = start_log(monkeypatch, RELEASE, seed, 300)
    for command in log:
        outcome_of(store, *command)
        state = store.machine.snapshot()
        ends = {**state['key_ends']}
        for key, text in state['records'].items():
            if (lease := parse_record(text).lease) != '0':
                ends[key] = state['lease_ends'][lease] + store.downtime
        assert all(store.machine.next_expiry <= end for end in ends.values())
        store.wait(0.5)
        store.expire()
        deleted = state['records'].keys() - store.machine.snapshot()['records'].keys()
        assert [key for key in deleted if ends.get(key, inf) > store.time] == []
