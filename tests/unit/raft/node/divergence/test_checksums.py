"""What the checksums of outcomes contain, and what they cost."""

import json
from enum import Enum
from zlib import crc32

import pytest

from consensual.raft import RELEASE
from consensual.raft.commands.handlers import Outcome, failure_of
from consensual.raft.driver.apply.checksums import OutcomeChecksums


def sum_of(outcome, protocol=RELEASE):
    checksums = OutcomeChecksums()
    checksums.begin(1, protocol)
    checksums.add('go', outcome, 2)
    checksums.end_interval(2)
    return checksums.latest.sums['go']


@pytest.mark.parametrize('size', [3, 3000])
@pytest.mark.parametrize('key', [str, int])
def test_checksum_depends_on_the_items_of_a_dict_but_not_on_their_order(size, key):
    items = [(key(number), [number]) for number in range(size)]
    assert sum_of(Outcome(dict(items))) == sum_of(Outcome(dict(reversed(items))))
    assert sum_of(Outcome(dict(items))) != sum_of(Outcome(dict(items) | {key(1): [2]}))


def test_checksum_of_a_short_list_depends_on_its_order():
    assert sum_of(Outcome([1, 2])) != sum_of(Outcome([2, 1]))


def test_long_result_is_not_sorted():
    """Sorting takes many times as long as encoding."""
    comparisons = []

    class Item(int):
        def __lt__(self, other):
            comparisons.append(other)
            return super().__lt__(other)

    items = Enum('Items', {f'n{number}': number for number in range(1000)}, type=Item)
    sum_of(Outcome({*items}))
    assert not comparisons
    sum_of(Outcome({*items}), protocol=2)
    assert comparisons


def test_protocol_2_keeps_the_checksums_of_release_2():
    assert sum_of(failure_of('go', KeyError()), protocol=2) == crc32(b'"KeyError",')
    value = {str(number): number for number in range(1000)}
    text = json.dumps(value, sort_keys=True, separators=(',', ':')).encode()
    assert sum_of(Outcome(value), protocol=2) == crc32(b'%d,' % crc32(text))
