"""`KeyValueStore` does what release 1 did until `consensual 2` is in use, byte for byte.

Nodes of both releases can apply the same log. The checksums are those of the results and snapshots
of release 0.3.
"""

import json
from random import Random
from typing import Any
from zlib import crc32

import pytest

from consensual.machines import KeyValueStore
from tests.support.driven import DrivenMachine

CHECKSUMS = {1: 1025322336, 2: 545662433, 3: 2387976470, 4: 847054837}


def draw_command(random: Random) -> tuple[str, Any]:
    """Return a random action and its parameters. Many keys and leases end at the same time."""
    key, lease = f'{random.randrange(300):03}', random.randrange(1, 6)
    ttl = random.choice([1, 5, 20])
    put = {'op': 'put', 'key': key, 'value': '1', 'lease': lease}
    return random.choice(
        [
            ('put', {'key': key, 'value': ttl, 'ttl': ttl}),
            ('put', {'key': key, 'value': ttl, 'ttl': ttl}),
            ('put', {'key': key, 'value': None}),
            ('delete', {'key': key}),
            ('cas', {'key': key, 'value': 2, 'expected': None, 'ttl': ttl}),
            ('grant', {'id': lease, 'ttl': ttl}),
            ('keep_alive', {'id': lease}),
            ('transaction', {'success': [put, {**put, 'key': f'{key}/'}]}),
            ('transaction', {'compare': [{'key': key}], 'failure': [{'op': 'range', 'key': key}]}),
            ('expire', None),
        ]
    )


def checksum(store: DrivenMachine, seed: int) -> int:
    """Apply random commands. Return the checksum of what they returned, and of some snapshots."""
    random = Random(seed)
    result = 0
    for number in range(3000):
        # First many commands at the same time, then a pause in which much expires.
        store.wait(30.0 if number % 500 == 499 else 0.0)
        values = [store.apply(*draw_command(random))]
        if number % 100 == 0:
            values.append(store.machine.snapshot())
        result = crc32(json.dumps(values).encode(), result)
    return result


@pytest.mark.parametrize(
    'seed', [1, *(pytest.param(it, marks=pytest.mark.more) for it in (2, 3, 4))]
)
def test_log_of_release_1_leads_to_the_same_state(seed: int) -> None:
    assert checksum(DrivenMachine(KeyValueStore(), protocol=1), seed) == CHECKSUMS[seed]


def test_consensual_2_has_another_meaning() -> None:
    """Otherwise the checksums would show nothing about expiries."""
    store = DrivenMachine(KeyValueStore(), protocol=2)
    assert checksum(store, 1) != CHECKSUMS[1]
