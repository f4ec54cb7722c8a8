"""Nodes, clients, files and backups of earlier releases find everything that they know.

`releases.toml` lists it. docs/internals/releases.md says what to do if one of these tests fails.
"""

from itertools import pairwise

import pytest

from consensual.raft.core.versions import RELEASE
from tests.integration.releases.inventory import (
    Inventory,
    find_needs_of_activation,
    subtract,
    sum_up,
    take_inventory,
)
from tests.support.history import read_releases

pytestmark = pytest.mark.every_turn

RELEASES = read_releases()
PRESENT = take_inventory()


def test_list_ends_with_the_release_in_development() -> None:
    *released, in_development = RELEASES.values()
    assert [*RELEASES] == [*range(len(RELEASES))]
    assert all({'commit', 'data'} <= release.keys() for release in released)
    assert in_development['protocol'] == RELEASE


def test_each_release_has_a_version_of_its_own() -> None:
    assert len({release['version'] for release in RELEASES.values()}) == len(RELEASES)


def test_release_keeps_the_protocol_version_or_has_the_next_one() -> None:
    protocols = [release['protocol'] for release in RELEASES.values()]
    assert {later - earlier for earlier, later in pairwise(protocols)} <= {0, 1}


def test_release_that_keeps_the_protocol_version_stores_nothing_new() -> None:
    """It is active at once, and the release before must still open its files."""
    for number, release in RELEASES.items():
        if number and release['protocol'] == RELEASES[number - 1]['protocol']:
            earlier = sum_up({it: RELEASES[it] for it in range(number)})
            assert find_needs_of_activation(sum_up({number: release}), earlier) == {}


@pytest.mark.parametrize(
    ('name', 'needs_activation'),
    [
        ('ReadIndex', False),
        ('NodeStatus', False),
        ('client Failure', False),
        ('Member', True),  # which is sent, too
        ('StoredOutcome', True),
        ('FailureRecord', True),
        ('file formats', True),
        ('commands of Lock', True),
        ('NewRequest', True),
    ],
)
def test_only_fields_that_are_never_stored_need_no_activation(
    name: str, needs_activation: bool
) -> None:
    added = {name: ['new: int = 0']}
    assert find_needs_of_activation(added, PRESENT) == (added if needs_activation else {})


def test_everything_in_the_code_belongs_to_a_release() -> None:
    assert subtract(PRESENT, sum_up(RELEASES)) == {}, 'run: python -m tests.integration.releases'


def test_code_has_everything_that_a_release_had() -> None:
    assert subtract(sum_up(RELEASES), PRESENT) == {}


def test_arrays_have_new_fields_at_the_end() -> None:
    """An array does not contain the names of its fields, so only their order identifies them."""
    listed = sum_up(RELEASES)
    arrays = {name: items for name, items in PRESENT.items() if items[0].startswith('array')}
    assert arrays
    assert arrays == {name: listed[name] for name in arrays}


def test_new_fields_of_earlier_records_have_defaults() -> None:
    """Earlier releases do not send them."""
    earlier: Inventory = {}
    for number, release in RELEASES.items():
        added = sum_up({number: release})
        fields = [it for name in added.keys() & earlier for it in added[name] if ': ' in it]
        assert [field for field in fields if ' = ' not in field] == []
        earlier = sum_up({0: earlier, 1: release})
