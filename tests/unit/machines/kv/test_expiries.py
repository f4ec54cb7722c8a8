"""`ExpiryTimes`: which keys have expired, in which order they are removed, and the cost."""

import tracemalloc
from itertools import pairwise, product

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from consensual.machines.expiry_times import ExpiryTimes

KEYS = st.sampled_from('abcdef')
INSTANTS = st.sampled_from([0.0, 1.0, 2.5, 7.0])
CHANGES = st.lists(
    st.tuples(st.just('put'), KEYS, INSTANTS)
    | st.tuples(st.just('discard'), KEYS, st.just(0.0))
    | st.tuples(st.just('take'), st.just(''), INSTANTS)
)


@settings(max_examples=3 * settings().max_examples)
@given(st.dictionaries(KEYS, INSTANTS), CHANGES, st.integers(1, 3), INSTANTS)
def test_expiry_times_behave_like_a_dict(
    initial: dict[str, float], changes: list[tuple[str, str, float]], limit: int, end: float
) -> None:
    """The changes are random.

    limit: how many keys one call of `pop_expired` may remove.
    """
    expiries, model = ExpiryTimes(dict(initial)), dict(initial)
    for change, key, instant in changes:
        match change:
            case 'put':
                expiries.put(key, instant)
                model[key] = instant
            case 'discard':
                expiries.discard(key)
                model.pop(key, None)
            case _:
                for taken in expiries.pop_expired(instant, limit):
                    assert model.pop(taken) <= instant
        assert expiries.instants == model
        assert sorted(expiries.expired_keys(instant)) == sorted(
            key for key, at in model.items() if at <= instant
        )
        assert {key for key in 'abcdef' if expiries.is_expired(key, instant)} == {
            *expiries.expired_keys(instant)
        }
    order = [model[key] for key in expiries.pop_expired(end, limit=1000)]
    assert all(earlier <= later for earlier, later in pairwise(order))
    assert len(order) == sum(at <= end for at in model.values())


def test_pop_expired_returns_as_many_keys_as_there_are_up_to_the_limit() -> None:
    """Keys that were discarded do not count. A node that has restored a snapshot lacks them."""
    expiries = ExpiryTimes({f'{number}': float(number) for number in range(10)})
    assert expiries.pop_expired(4.0, limit=3) == ['0', '1', '2']
    expiries.discard('3')
    assert expiries.pop_expired(4.0, 1) == ['4']
    assert expiries.pop_expired(4.0, 1) == []


@pytest.mark.more
def test_memory_that_a_change_needs_does_not_depend_on_the_number_of_keys() -> None:
    """So no command orders all keys again, however many of them were renewed or deleted."""
    keys = [f'{number}' for number in range(20_000)]
    expiries = ExpiryTimes(dict.fromkeys(keys, 1.0))
    assert expiries.earliest == 1.0
    most = 0
    tracemalloc.start()
    try:
        for instant, key in product((2.0, 3.0), keys):
            tracemalloc.reset_peak()
            before, _ = tracemalloc.get_traced_memory()
            expiries.put(key, instant)
            assert expiries.pop_expired(0.0) == []
            most = max(most, tracemalloc.get_traced_memory()[1] - before)
    finally:
        tracemalloc.stop()
    assert most < len(keys)
    assert expiries.earliest == 3.0
