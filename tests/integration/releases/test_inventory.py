"""Nodes, clients, files and backups of earlier releases find everything that they know.

`releases.toml` lists it. CONTRIBUTING.md says what to do if one of these tests fails.
"""

from consensual.raft.core.versions import RELEASE
from tests.integration.releases.inventory import (
    Inventory,
    read_releases,
    subtract,
    sum_up,
    take_inventory,
)

RELEASES = read_releases()
PRESENT = take_inventory()


def test_list_ends_with_the_release_in_development() -> None:
    assert [*RELEASES] == [*range(RELEASE + 1)]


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
