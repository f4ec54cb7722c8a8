"""`SortedKeys`: a sorted set of strings, which is stored in blocks."""

from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from consensual.raft.large_state.sorted_keys import SPLIT, SortedKeys
from tests.support.marks import seeds

KEYS = st.text(alphabet='ab\0é', max_size=3)


@settings(max_examples=2 * settings().max_examples)
@given(st.sets(KEYS), st.lists(KEYS), KEYS, KEYS)
def test_sorted_keys_behave_like_a_sorted_set(
    initial: set[str], changes: list[str], low: str, high: str
) -> None:
    """Each change adds a missing key, or removes an existing one."""
    keys = SortedKeys(initial)
    model = set(initial)
    for key in changes:
        if key in model:
            keys.remove(key)
        else:
            keys.add(key)
        model ^= {key}
        assert [*keys.between('')] == sorted(model)
    assert [*keys.between(low)] == sorted(key for key in model if key >= low)
    assert [*keys.between(low, high)] == sorted(key for key in model if low <= key < high)


@pytest.mark.parametrize('seed', seeds(quick=2, total=4))
def test_blocks_are_split_and_removed(seed: int) -> None:
    """A block is split when it is too large, and removed when it is empty."""
    random = Random(seed)
    numbers = [f'{number:05}' for number in range(5 * SPLIT)]
    initial = numbers[:: random.choice([1, 2, 7])] if seed % 2 else []
    keys, model = SortedKeys(initial), set(initial)
    for order in range(4):  # add all, remove all, and both again in random order
        changed = sorted(numbers, reverse=order == 1)
        if order > 1:
            random.shuffle(changed)
        for key in changed:
            if (key in model) is (order % 2 == 1):
                (keys.remove if order % 2 else keys.add)(key)
                model ^= {key}
        low, high = random.choices(numbers, k=2)
        assert [*keys.between('')] == sorted(model)
        assert [*keys.between(low)] == [key for key in sorted(model) if key >= low]
        assert [*keys.between(low, high)] == [key for key in sorted(model) if low <= key < high]
    assert not model
    assert repr(keys) == 'SortedKeys(0 in 1 blocks)'


def test_size_of_a_block_is_limited() -> None:
    """The order in which the keys are added does not matter."""
    keys = SortedKeys()
    for number in range(10 * SPLIT):  # 7919 is a prime number, so each key is added once
        keys.add(f'{number * 7919 % (10 * SPLIT):06}')
    total, blocks = map(int, repr(keys).removesuffix(' blocks)').split('(')[1].split(' in '))
    assert total == 10 * SPLIT
    assert blocks > 10
