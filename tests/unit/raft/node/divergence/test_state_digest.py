"""`compute_digest`: the same text for equal states, another one for states that differ."""

from random import Random
from typing import Any

import pytest

from consensual.raft.driver.apply.snapshot_codec import encode_in_batches
from consensual.raft.driver.checks.digest import SMALL
from consensual.raft.driver.checks.digest import compute_digest as compute_from_lines

LARGE = {f'key {number}': {'b': [number], 'a': None} for number in range(3 * SMALL)}


def compute_digest(state: Any) -> str:
    return compute_from_lines(encode_in_batches(state))


def shuffled(value: Any, random: Random) -> Any:
    """Return a copy whose dicts have another order."""
    if isinstance(value, dict):
        items = [(key, shuffled(item, random)) for key, item in value.items()]
        return dict(random.sample(items, len(items)))
    return [shuffled(item, random) for item in value] if isinstance(value, list) else value


@pytest.mark.parametrize('state', [{'b': 1, 'a': {'d': 2, 'c': 3}}, LARGE, [LARGE, {'x': [LARGE]}]])
def test_order_of_a_dict_does_not_count(state: Any) -> None:
    copies = [shuffled(state, Random(seed)) for seed in range(5)]
    assert len({str(copy) for copy in copies}) > 1
    assert {compute_digest(copy) for copy in copies} == {compute_digest(state)}


def test_every_other_difference_counts() -> None:
    numbers = [*range(2 * SMALL)]
    states = [
        None,
        0,
        0.0,
        False,
        '',
        '0',
        [],
        {},
        [1, 2],
        [2, 1],
        [[1], 2],
        {'a': 1},
        {'a': 2},
        {'b': 1},
        numbers,
        numbers[::-1],
        [*numbers, 1],
        [numbers],
        LARGE,
        LARGE | {'key 7': None},
        LARGE | {'key 7': {'b': [7], 'a': 0}},
        LARGE | {'key': {'b': [7], 'a': None}},
        {'a': LARGE, 'b': {}},
        {'b': LARGE, 'a': {}},
    ]
    assert len({compute_digest(state) for state in states}) == len(states)


def test_state_that_json_cannot_represent_is_refused() -> None:
    with pytest.raises(TypeError):
        compute_digest({'a': object()})
